# What the tests beside this file share. A test is a function that fails at its first failed command.
set -Eeuo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
cluster=$PWD/.ci/kubernetes/cluster manifests=$PWD/examples/kubernetes docs=$PWD/docs
. .ci/hosts/tests.sh

kubectl() { "$cluster" kubectl -n "$namespace" "$@"; }
apply() { edited "$@" | kubectl apply -f -; }

# manual_block PAGE HEADING N prints the Nth block of commands after a heading, and fails if there is none.
manual_block() {
	sed -n "/^$2/,/^## /p" "$docs/$1" | awk -v n="$3" '/^ *```/ {fences++; next} fences == 2 * n - 1' | grep ''
}

create_secret() { openssl rand -base64 32 | kubectl create secret generic "$1" --from-file=secret=/dev/stdin; }
pods() { kubectl get pods --no-headers -o custom-columns=:.metadata.name; }
machines() { kubectl get pods --no-headers -o custom-columns=:.spec.nodeName; }
ready_pods() { [ "$(kubectl get pods --no-headers | awk '{print $2}' | uniq -c | xargs)" = "$1 1/1" ]; }
status() { kubectl exec "$(pods | sed -n 1p)" -- chubby status; }
get_page() { kubectl get --raw "/api/v1/namespaces/$namespace/pods/$1:8980/proxy/chubby/$2"; }
cell_id() { get_page "$1" status.json | grep -oE '"cell_id": ?"[^"]+"'; }
healthy() { ready_pods 3 && status | grep '^HEALTHY.* 3 of 3'; }
rolls_out() { kubectl rollout status "${1:-deployment/orders}" --timeout 10m; }
restart() { kubectl rollout restart deployment/orders && rolls_out; }

# placed PODS MACHINES waits until only so many pods are left, and checks how many machines they use.
placed() { await 120 ready_pods "$1" && [ "$(machines | sort -u | wc -l)" = "$2" ]; }

# containers POD... prints the container IDs of these pods, or of all pods if none is named.
containers() { kubectl get pods "$@" --no-headers -o 'custom-columns=:.status.containerStatuses[0].containerID' | cut -d/ -f3; }

# crash POD... kills the processes of these pods at the same moment.
crash() { "$cluster" kill $(containers "$@"); }

# stalls checks that a rollout replaces none of $old_pods, and that their cell still works.
stalls() {
	keeps_waiting
	[ "$(kubectl get pods $old_pods --no-headers | grep -cE '1/1 +Running +0 ')" = 3 ]
	await 60 old_cell_is_ready
}
old_cell_is_ready() {
	for pod in $old_pods; do get_page "$pod" readyz || return; done
}
new_pod_waits() { kubectl get pods --no-headers | grep -vF "$old_pods" | grep -E '0/1 +Running'; }
keeps_waiting() {
	await 180 new_pod_waits
	sleep 100 # a wrong startup probe would pass soon after the DNS caches have expired
	new_pod_waits
	[ "$(pods | wc -l)" = 4 ]
}

# start_client SERVICE SECONDS keeps ordering until the test ends, with this pause between requests.
start_client() {
	send_client_to "$1"
	exec 4> >("$cluster" in control bash -c "$(declare -f client); client $dir/address $2" >"$dir/responses" 3>&-)
}
send_client_to() { kubectl get service "$1" -o 'jsonpath={.spec.clusterIP}' >"$dir/next" && mv "$dir/next" "$dir/address"; }

# client FILE SECONDS sends requests to the address in the file, and prints a line for each: the time,
# and "order N" or an error. It runs until its input is closed.
client() {
	while read -rt "$2" || (($? > 128)); do
		response=$(curl -fsS --connect-timeout 2 -m 5 -X POST "$(<"$1")/orders" 2>&1)
		echo "$EPOCHREALTIME $response"
	done
}
responses() { awk -v since="${1:-$since}" '$1 > since' "$dir/responses"; }
served_since() { responses "$1" | grep ' order '; }
kept_data() { responses 0 | awk '$2 == "order" {if ($3 <= last) {print "repeated:", $0; bad = 1}; last = $3} END {exit bad}'; }

# create_volumes stands in for a storage driver. No volume is used twice.
create_volumes() {
	for volume in node{1,2,3}-$namespace-{a,b,c,d}; do
		mkdir "$KUBE_DIR/run/${volume%%-*}/lib/$volume"
		cat <<-END
			---
			{apiVersion: v1, kind: PersistentVolume, metadata: {name: $volume}, spec: {
			storageClassName: local, capacity: {storage: 2Gi}, accessModes: [ReadWriteOnce], local: {path: /var/lib/$volume},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
			{key: kubernetes.io/hostname, operator: In, values: [${volume%%-*}]}]}]}}}}
		END
	done | kubectl apply -f -
}

# set_mirror URL creates or changes the Secret from which mirror.yaml reads the URL.
set_mirror() { kubectl create secret generic orders-mirror --from-literal=url="$1" --dry-run=client -o yaml | kubectl apply -f -; }

# use_configmaps gives the pods of mirror.yaml a mirror in ConfigMaps, as configmaps.yaml says.
use_configmaps() {
	namespaces+=("$namespace-mirror")
	edited configmaps.yaml "s/orders-mirror/$namespace-mirror/" "s/namespace: default/namespace: $namespace/" |
		"$cluster" kubectl apply -f -
	set_mirror "kubernetes://$namespace-mirror/orders"
}

stop_all_pods() { kubectl scale deployment/orders --replicas=0 && await 300 has_no_pods; }
has_no_pods() { names=$(pods) && [ -z "$names" ]; }

create_namespace() {
	kubectl create namespace "$1"
	namespaces+=("$1")
	kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
}

# run_test NAME runs test_NAME in a namespace of its own, which enforces the Pod Security Standard
# "restricted". The test's output is shown only if it fails.
run_test() (
	name=$1 namespace=${1//_/-}-$$ dir=$KUBE_DIR/run/$1-$$ SECONDS=0 namespaces=()
	mkdir "$dir"
	exec 3>&1 &>"$dir/log"
	trap 'echo "failed: $BASH_COMMAND"' ERR
	code=1 # $? would not do, because it can be 0 after a signal
	trap 'end_test $code >&3 2>&1' EXIT
	create_namespace "$namespace"
	create_secret orders
	"test_$name"
	code=0
)

end_test() {
	set +e
	trap - ERR
	if (($1 == 0)); then
		echo "ok   $name ($SECONDS s)"
	else
		echo "FAIL $name ($SECONDS s)"
		cat "$dir/log"
		for namespace in "${namespaces[@]}"; do
			kubectl get pods -o wide
			kubectl get events | tail -20
			for pod in $(pods); do
				kubectl logs --prefix --tail 20 "$pod"
				get_page "$pod" status.json
			done
		done
	fi
	kubectl delete namespace "${namespaces[@]}" --wait=false &>/dev/null
	exit "$1"
}

# run_tests NAME... runs these tests side by side, or all tests of the script if none is named.
run_tests() {
	local tests=() code=0
	for name in ${*:-$(compgen -A function test_ | cut -c6-)}; do
		run_test "$name" &
		tests+=($!)
	done
	for pid in "${tests[@]}"; do wait "$pid" || code=1; done
	exit $code
}
