# What the tests on all clusters share. The caller sets $manifests to the directory of its examples.

# await SECONDS COMMAND... repeats the command until it succeeds.
await() {
	local end=$((SECONDS + $1))
	until "${@:2}" &>/dev/null; do
		((SECONDS < end)) || { echo "not within $1 s: ${*:2}" && return 1; }
		sleep 2
	done
}

# edited MANIFEST EDIT... prints a manifest after these sed commands, each of which must change it.
edited() {
	local text before edit
	text=$(<"$manifests/$1")
	for edit in "${@:2}"; do
		before=$text text=$(sed "$edit" <<<"$text")
		[ "$text" != "$before" ] || { echo "$edit matches nothing in $1" >&2 && return 1; }
	done
	echo "$text"
}
