# What the scripts named "host" share. Their arguments are the host's name and the cgroup controllers.
[ $$ = 1 ] || { echo 'only "cluster up" may run this, because it changes mounts and the network' && exit 2; }
name=$1 controllers=${*:2}

await() { until "$@" &>/dev/null; do sleep 0.5; done; } # "cluster up" has the time limit
daemon() { "$@" &>>"/var/log/$1.log" & }

# isolate DIR makes the machine-wide sysctls and the root file system read-only, except for DIR.
# The host's /var/lib and /var/log are below $run.
isolate() {
	hostname "$name"
	mount -t tmpfs tmpfs /run
	mount --bind "$1" "$1"
	for d in lib log; do mount --bind "$run/$name/$d" /var/$d; done
	for f in /dev/kmsg /etc/resolv.conf; do mount --bind /dev/null $f; done
	mount --bind /proc/sys/net /proc/sys/net
	mount --rbind /proc/sys /proc/sys
	umount -R /sys
	mount -t sysfs sysfs /sys
	mount -t tmpfs tmpfs /sys/fs/cgroup
	for c in $controllers; do mount --mkdir -t cgroup -o "${c/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$c"; done
	for d in / /sys /proc/sys; do mount -o remount,bind,ro $d; done
	mount --make-rshared / # only among this host's own mounts, because unshare has made them private
}
