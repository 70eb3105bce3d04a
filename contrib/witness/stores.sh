#!/usr/bin/env bash
# Tests witnesses and mirrors with real stores: ./contrib/witness/stores.sh [minio] [seaweedfs] [kubernetes]
# It takes these programs on PATH: minio; weed; etcd, kube-apiserver, openssl and curl. All are in conda-forge: minio-server, seaweedfs,
# etcd, kubernetes-server. SQL databases are tested by: go -C examples/sql test -v -run 'TestSQLWitnessPassesConformance$' .
# and by: go -C internal/test/databases test -v -run '^TestMirror' . -long
# MinIO before RELEASE.2025-09-06T17-38-46Z fails the test: it accepts If-Match for a missing object.
# A later MinIO passes, but a distributed one is still unsafe as a witness; see docs/witness.md.
set -euo pipefail
cd "$(dirname "$0")/../.."
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
port=$((10000 + RANDOM % 10000)) # each store has ten ports from here on, and SeaweedFS those that are 10,000 higher
start() { command "$@" >"$dir/$1.log" 2>&1 & }
await() { # repeats a command until it succeeds
	for _ in $(seq 300); do if "$@" >/dev/null 2>&1; then return; fi; sleep 0.2; done
	tail -n 20 "$dir"/*.log
	return 1
}
run() { "$dir/witness.test" -test.v -test.run "$@" || { tail -n 20 "$dir"/*.log; return 1; }; }
longest=$(printf 'a%.0s' {1..244}) # the longest name of a mirror
check() { # takes the URL of a witness, that of a place for mirrors, and the settings of both
	run 'TestReal(Store|Mirror)PassesConformance$|TestLargeCell' -store "$1?$3" -mirror "$2/$longest?$3" -cell "$2/large?$3"
}
go test -c -o "$dir/witness.test" ./contrib/witness
export AWS_ACCESS_KEY_ID=chubby AWS_SECRET_ACCESS_KEY=chubby-test

minio() {
	mkdir -p "$dir/minio/cells" # a directory is a bucket
	MINIO_BROWSER=off MINIO_ROOT_USER=chubby MINIO_ROOT_PASSWORD=chubby-test start minio server --address 127.0.0.1:$port "$dir/minio"
	await curl -fs http://127.0.0.1:$port/minio/health/cluster
	check s3://cells/orders s3://cells "endpoint=http://127.0.0.1:$port"
}

seaweedfs() {
	mkdir "$dir/weed"
	cat >"$dir/s3.json" <<-END
		{"identities": [
		{"name": "chubby", "credentials": [{"accessKey": "chubby", "secretKey": "chubby-test"}], "actions": ["Admin"]},
		{"name": "narrow", "credentials": [{"accessKey": "narrow", "secretKey": "chubby-test"}],
		"actions": [$(printf '"%s*", ' {Read,Write}:cells/orders.{head,copy,changes}) "List:cells"]}]}
	END
	start weed server -dir "$dir/weed" -ip 127.0.0.1 -ip.bind 127.0.0.1 -master.port $port -volume.port $((port + 1)) -filer.port $((port + 2)) \
		-s3 -s3.port $((port + 3)) -s3.config "$dir/s3.json"
	await sh -c "echo s3.bucket.create -name cells | timeout 5 weed shell -master 127.0.0.1:$port | grep created"
	await curl -s http://127.0.0.1:$((port + 3))
	local settings="endpoint=http://127.0.0.1:$((port + 3))"
	check s3://cells/orders s3://cells "$settings"
	AWS_ACCESS_KEY_ID=narrow run TestRefusedPieces -narrow "s3://cells/orders?$settings"
}

kubernetes() {
	local server=https://127.0.0.1:$((port + 2))
	openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
	printf 'admin,admin,admin,system:masters\npod,pod,pod\n' >"$dir/tokens"
	printf pod >"$dir/token"
	start etcd --data-dir "$dir/etcd" --listen-client-urls http://127.0.0.1:$port --advertise-client-urls http://127.0.0.1:$port \
		--listen-peer-urls http://127.0.0.1:$((port + 1))
	start kube-apiserver --etcd-servers http://127.0.0.1:$port --cert-dir "$dir/certs" --bind-address 127.0.0.1 --secure-port $((port + 2)) \
		--service-cluster-ip-range 10.96.0.0/16 --token-auth-file "$dir/tokens" --authorization-mode RBAC \
		--disable-admission-plugins ServiceAccount --service-account-issuer "$server" \
		--service-account-key-file "$dir/accounts.key" --service-account-signing-key-file "$dir/accounts.key"
	api() { curl -fsS --cacert "$dir/certs/apiserver.crt" -H 'Authorization: Bearer admin' -H 'Content-Type: application/yaml' "$server$1" "${@:2}"; }
	await api /readyz
	await api /api/v1/namespaces/default
	# The rights are those that the documentation of kubewitness names, and no others.
	rules() { sed -n 's|^//	\(- {apiGroups\)|\1|p' contrib/witness/kubewitness/kubewitness.go | grep "$@"; }
	allow() { # takes a namespace, and the rules for it
		api /api/v1/namespaces --data-binary "metadata: {name: $1}" >/dev/null
		api "/apis/rbac.authorization.k8s.io/v1/namespaces/$1/roles" --data-binary @- >/dev/null <<-END
			metadata: {name: cell}
			rules:
			$2
		END
		api "/apis/rbac.authorization.k8s.io/v1/namespaces/$1/rolebindings" --data-binary @- >/dev/null <<-END
			metadata: {name: cell}
			roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cell}
			subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: pod}]
		END
	}
	allow shared "$(rules -v 'update, create')"
	allow own "$(rules 'update, create')"
	allow prepared "$(rules resourceNames)"
	for name in orders-witness orders.{head,copy,changes}; do # empty ConfigMaps, in place of the right to create them
		api /api/v1/namespaces/prepared/configmaps --data-binary "metadata: {name: $name}" >/dev/null
	done
	local settings="server=$server&token-file=$dir/token&ca-file=$dir/certs/apiserver.crt"
	check kubernetes://shared/orders-witness kubernetes://own "$settings"
	run TestRefusedPieces -narrow "kubernetes://shared/orders?$settings"
	run 'TestRealStore|TestRefusedPieces' -store "kubernetes://prepared/orders-witness?$settings" -narrow "kubernetes://prepared/orders?$settings"
}

for store in "${@:-minio}"; do port=$((port + 10)); "$store"; done
