# What nomad-faults and swarm-faults share. Each defines the functions chubby, healthy and
# show_scheduler. A fault is a function that fails at its first failed command.
set -Eeuo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
cluster=$PWD/.ci/schedulers/cluster manifests=$PWD/examples/$SCHEDULER IMAGE=localhost/chubby:1 docker_env=()
. .ci/hosts/tests.sh

docker() { "$cluster" in control env IMAGE=$IMAGE "${docker_env[@]}" docker "$@"; }

# follow_comment FILE PATTERN runs the matching commands in the comment at the top of an example.
follow_comment() {
	commands=$(sed -n 's/^#   //p' "$1" | grep -E "$2")
	eval "$commands"
}

# sample prints a line for each process: its node, ID and subcommand. A member that responds adds its
# role, its cell's ID, whether it is ready, the number of members, and how many of them may fail.
sample() {
	"$cluster" processes | while read -r node id subcommand; do
		echo "$node $id $subcommand $([ "$subcommand" != serve ] || member_status "$id" 2>/dev/null)" &
	done | sort
}

# member_status ID asks from inside the member's own network, so that no partition hides a leader.
member_status() {
	address=$(sed -zn 's/^CHUBBY_HTTP=//p' "/proc/$1/environ" | tr -d '\0') && [ -n "$address" ] &&
		nsenter -t "$1" -n curl -fsS --noproxy '*' -m 5 "${address/#:/127.0.0.1:}/chubby/status.json" |
		jq -r '"\(.role) \(.cell_id) \(.ready) \(.members | length) \(.failures_tolerated)"'
}

# observe keeps the latest sample in the file "now", and each change in "history". A sample with Raft
# leaders of two cells, or with two programs that "chubby elect" runs, also goes to "two-leaders".
# The faults wait for conditions in these samples, so they fail if the observer stops or sees nothing.
observe() {
	while sleep 1; do
		sample >next
		cmp -s next now || { date +%T && cat next; } >>history
		mv next now
		if (($(leading_cells | wc -l) > 1 || $(count_still_running watch) > 1)); then cp now two-leaders; fi
	done
}

processes() { awk -v subcommand="$1" '$3 == subcommand {print $2}' now; }
count() { processes "$1" | wc -l; }
# A sample reads the nodes in turn, so during a handover it can have both the old and the new program.
count_still_running() { for id in $(processes "$1"); do grep -ls "$1" "/proc/$id/cmdline" || true; done | wc -l; }
leading_cells() { awk '$4 == "leader" {print $5}' now | sort -u; }
never_two_leaders() { [ ! -e two-leaders ] || { echo 'there were two leaders:' && cat two-leaders && return 1; }; }
exited() { ! awk '{print $2}' now | grep -xFf <(printf '%s\n' "$@"); }

# three_voters checks that only three members run, and that their cell tolerates a failure. It sets
# $current_cell, the process IDs $leader and $followers, and $follower_nodes.
three_voters() {
	local members && members=$(grep ' serve ' now) || return
	current_cell=$(awk '$4 == "leader" && $8 == 1 {print $5}' <<<"$members")
	leader=$(awk '$4 == "leader" {print $2}' <<<"$members")
	followers=$(awk '$4 != "leader" {print $2}' <<<"$members")
	follower_nodes=$(awk '$4 != "leader" {print $1}' <<<"$members")
	[ "$(cut -d' ' -f5-7 <<<"$members" | uniq -c | xargs)" = "3 $current_cell true 3" ]
}

# kept_key waits for a healthy cell, which must be the one from before the fault.
kept_key() {
	await 300 healthy
	[ "$current_cell" = "$cell" ]
	has_key
}
next_cell_has_key() {
	await 300 healthy
	[ "$current_cell" != "$cell" ]
	has_key
}
has_key() { [ "$(chubby get /key)" = "before $fault" ]; }

# crash ID... freezes all these processes before it kills any. Otherwise the second follower could live
# long enough to confirm the removal of the first, and the Raft leader would keep its quorum.
crash() { kill -STOP "$@"; kill -9 "$@"; await 60 exited "$@"; }
fault_crash() { crash "$leader"; kept_key; }

cut_member_leads() { grep " leader $cell " now | grep -wF "$cut_nodes"; }

# run_faults NAME... causes one fault after the other. Their output is shown only if one fails.
run_faults() {
	cd "$(mktemp -d -p "$SCHEDULERS_DIR/$SCHEDULER")"
	exec 3>&1 &>log
	observe 3>&- &
	observer=$!
	trap 'echo "failed: $BASH_COMMAND" >&2' ERR
	code=1 # $? would not do, because it can be 0 after a signal
	trap 'end_faults $code >&3 2>&1' EXIT
	for fault; do
		echo "fault: $fault" | tee -a history
		SECONDS=0
		if [ "$fault" != start ]; then
			await 300 healthy
			cell=$current_cell
			chubby set /key "before $fault"
		fi
		"fault_$fault"
		never_two_leaders
		echo "ok   $SCHEDULER $fault ($SECONDS s)" >&3
	done
	code=0
}

end_faults() {
	set +e
	trap - ERR
	kill "$observer"
	if (($1 != 0)); then
		echo "FAIL $SCHEDULER $fault ($SECONDS s)"
		tail -n 60 log history
		show_scheduler
	fi
	exit "$1"
}
