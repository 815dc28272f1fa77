# The scripts of CI source this file. need installs Debian's packages if a program is missing.
arguments=$*
PATH=$PATH:/usr/sbin # it has haproxy, and only root has it on the PATH
need() { # need PROGRAM PACKAGE...
	command -v "$1" >/dev/null && return
	command -v apt-get >/dev/null || { echo "$1 is missing. Install what Debian calls ${*:2}." >&2; exit 1; }
	[ "$(id -u)" = 0 ] || { echo "$1 is missing, and only root can install it. Run: sudo $0 $arguments" >&2; exit 1; }
	echo "installing ${*:2} for $1"
	[ -n "${updated:-}" ] || { apt-get update -q && updated=1; }
	DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "${@:2}"
}

# require only checks, because Debian 12's compilers and interpreters are too old.
require() { # require PROGRAM VERSION
	local found
	found=$("$1" --version 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)*' | head -n 1) || true
	printf '%s\n' "$2" "${found:-0}" | sort --check=quiet --version-sort && return
	echo "The tests need $1 $2 or later, and found ${found:-none}. Install it, and put it on your PATH." >&2
	exit 1
}
