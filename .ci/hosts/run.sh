# run_and_clean_up LIMIT runs the caller's function run_all with a time limit. However the script
# ends, the tests are then killed, and the caller's function clean_up removes their clusters.
run_and_clean_up() {
	export -f run_all clean_up
	timeout --verbose "$1" bash -euo pipefail -c run_all </dev/null & # timeout starts a process group
	local tests=$!
	local finish="kill -9 -- -$tests 2>/dev/null || true; clean_up"
	# SIGKILL runs no trap, so a process in another session waits for this script to exit.
	setsid bash -c "tail --pid=$$ -f /dev/null; $finish" </dev/null &>/dev/null &
	trap "$finish; kill -- -$!" EXIT
	disown
	wait $tests
}
