# What the scripts named "cluster" share: they boot hosts on this machine, and remove them. Each host
# has its own namespaces and cgroups, and no link to this machine's network. The caller sets:
#
#   here       the directory with the script "host", which is the first process of each host
#   run        the directory for the cluster's state
#   nodes      the names of all hosts but "control", whose bridge eth0 connects them
#   host_env   an array with the whole environment of a host
export PATH=$PATH:/usr/sbin
controllers='cpu cpuacct cpuset memory devices freezer blkio pids systemd'

await() {
	for _ in $(seq 360); do "$@" &>/dev/null && return || sleep 0.5; done
	echo "gave up on: $*" >&2
	return 1
}
# cgroup CONTROLLER HOST prints the directory of the host's cgroup.
cgroup() { echo "$(grep "^/sys/fs/cgroup/$1/" "$run/cgroups")-$2"; }
# pid HOST prints the ID of the host's first process, and fails if that process has exited.
pid() { grep -xFf "$run/$1/pid" "$(cgroup pids "$1")/cgroup.procs"; }
# enter HOST COMMAND... runs the command on the host.
enter() { local p && p=$(pid "$1") && nsenter -t "$p" -n -m -p -u -W "$PWD" "${@:2}"; }

cmd_check() {
	lacks() { echo "it needs $*" && exit 1; }
	[ "$(id -u)" = 0 ] || lacks root
	for c in $controllers; do [ -w "/sys/fs/cgroup/$c/tasks" ] && [ ! -L "/sys/fs/cgroup/$c" ] || lacks "cgroup v1 with a separate mount for $c"; done
	for program in apt-get micromamba; do command -v $program >/dev/null || lacks $program; done
	unshare --net --mount --pid --cgroup --fork --mount-proc true 2>/dev/null || lacks 'the right to create namespaces'
}

# unpack PACKAGE... unpacks Debian packages into the current directory, because installing them
# would start their daemons on this machine.
unpack() {
	apt-get download -qq "$@"
	for deb in *.deb; do dpkg -x "$deb" . && rm "$deb"; done
}

# create_cluster names the cgroups after this process, so that several clusters can exist at once.
create_cluster() {
	mkdir -m 700 "$run" # fails if the cluster is up
	for c in $controllers; do echo "/sys/fs/cgroup/$c$(sed -n "s/.*[:=]$c://p" /proc/self/cgroup)/cluster$$"; done >"$run/cgroups"
}

# boot HOST starts the script "host" in new namespaces, and in new cgroups below those of the caller.
boot() {
	mkdir -p "$run/$1"/{lib,log}
	(
		for c in $controllers; do
			dir=$(cgroup "$c" "$1") && mkdir "$dir"
			if [ "$c" = cpuset ]; then for f in cpus mems; do cat "$dir/../cpuset.$f" >"$dir/cpuset.$f"; done; fi
			# By default, a whole host gets as much CPU time as one busy thread beside the cluster.
			if [ "$c" = cpu ]; then echo 16384 >"$dir/cpu.shares"; fi
			echo $BASHPID >"$dir/cgroup.procs"
		done
		exec setsid env -i "${host_env[@]}" \
			unshare --net --mount --pid --uts --ipc --cgroup --fork --mount-proc bash "$here/host" "$1" $controllers
	) </dev/null &>>"$run/$1/log/host.log" &
	await grep -qx booted "$run/$1/log/host.log"
	pgrep -P $! >"$run/$1/pid"
}

boot_nodes() {
	for node in $nodes; do
		boot "$node"
		nsenter -t "$(pid control)" -n ip link add "$node" up master eth0 type veth peer eth0 netns "$(pid "$node")"
	done
}

cmd_down() {
	[ -e "$run/cgroups" ] || return 0
	for host in $nodes control; do
		# The kernel kills all processes of a host with its first one, but only once they are thawed.
		xargs -r kill -9 <"$(cgroup pids "$host")/cgroup.procs" || true
		echo THAWED >"$(cgroup freezer "$host")/freezer.state" || true
	done 2>/dev/null
	for dir in $(sed 's/$/-*/' "$run/cgroups"); do
		[ ! -d "$dir" ] || await find "$dir" -depth -type d -delete
	done
	rm -rf --one-file-system "$run"
}

# run_command NAME ARG... calls cmd_NAME, or prints the comment at the top of the script.
run_command() {
	declare -F "cmd_${1:-}" >/dev/null || { sed -n '2,/^set/s/^# \?//p' "$0" && exit 2; }
	"cmd_$1" "${@:2}"
}
