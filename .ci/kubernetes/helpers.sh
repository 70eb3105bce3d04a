# What the tests beside this file share. A test is a function that fails at its first failed command.
set -Eeuo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
cluster=$PWD/.ci/kubernetes/cluster manifests=$PWD/examples/kubernetes

kubectl() { "$cluster" kubectl -n "$namespace" "$@"; }

# await SECONDS COMMAND... repeats the command until it succeeds.
await() {
	local end=$((SECONDS + $1))
	until "${@:2}" &>/dev/null; do
		((SECONDS < end)) || { echo "not within $1 s: ${*:2}" && return 1; }
		sleep 2
	done
}

# apply MANIFEST EDIT... applies a manifest after these sed commands, each of which must change it.
apply() {
	local text before edit
	text=$(<"$manifests/$1")
	for edit in "${@:2}"; do
		before=$text text=$(sed "$edit" <<<"$text")
		[ "$text" != "$before" ] || { echo "$edit matches nothing in $1" && return 1; }
	done
	kubectl apply -f - <<<"$text"
}

# manual_block PAGE HEADING N prints the Nth block of commands after a heading, and fails if there is none.
manual_block() {
	sed -n "/^$2/,/^## /p" "docs/$1" | awk -v n="$3" '/^```/ {fences++; next} fences == 2 * n - 1' | grep ''
}

create_secret() { openssl rand -base64 32 | kubectl create secret generic "$1" --from-file=secret=/dev/stdin; }
pods() { kubectl get pods --no-headers -o custom-columns=:.metadata.name; }
machines() { kubectl get pods --no-headers -o custom-columns=:.spec.nodeName; }
ready_pods() { [ "$(kubectl get pods --no-headers | awk '{print $2}' | uniq -c | xargs)" = "$1 1/1" ]; }
status() { kubectl exec "$(pods | sed -n 1p)" -- chubby status; }
healthy() { ready_pods 3 && status | grep '^HEALTHY.* 3 of 3'; }
rolls_out() { kubectl rollout status "${1:-deployment/orders}" --timeout 10m; }
restart() { kubectl rollout restart deployment/orders && rolls_out; }

# placed PODS MACHINES waits until only so many pods are left, and checks how many machines they use.
placed() { await 120 ready_pods "$1" && [ "$(machines | sort -u | wc -l)" = "$2" ]; }

# crash POD... kills the processes of these pods at the same moment.
crash() {
	"$cluster" kill $(kubectl get pods "$@" --no-headers -o 'custom-columns=:.status.containerStatuses[0].containerID' | cut -d/ -f3)
}

# run_test NAME runs test_NAME in a namespace of its own, which enforces the Pod Security Standard
# "restricted". The test's output is shown only if it fails.
run_test() (
	name=$1 namespace=${1//_/-}-$$ dir=$KUBE_DIR/run/$1-$$ SECONDS=0
	mkdir "$dir"
	exec 3>&1 &>"$dir/log"
	trap 'echo "failed: $BASH_COMMAND"' ERR
	code=1 # $? would not do, because it can be 0 after a signal
	trap 'end_test $code >&3 2>&1' EXIT
	kubectl create namespace "$namespace"
	kubectl label namespace "$namespace" pod-security.kubernetes.io/enforce=restricted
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
		kubectl get pods -o wide
		kubectl get events | tail -20
		for pod in $(pods); do
			kubectl logs --prefix --tail 20 "$pod"
			kubectl get --raw "/api/v1/namespaces/$namespace/pods/$pod:8980/proxy/chubby/status.json"
		done
	fi
	kubectl delete namespace "$namespace" --wait=false &>/dev/null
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
