#!/bin/sh
# Every script of every package consists of these functions and one line that calls them.
set -e

has() { command -v "$1" >/dev/null 2>&1; }

# A service that fails must not leave the package half installed, and no service manager runs while an image is built.
systemd() { if [ -d /run/systemd/system ]; then systemctl "$@" || true; fi; }
openrc() { if [ -e /run/openrc/started/lockstep ]; then rc-service lockstep "$1" || true; fi; }

add_user() {
	if id lockstep >/dev/null 2>&1; then
		return
	elif has useradd; then
		groupadd --system --force lockstep
		useradd --system --gid lockstep --no-create-home --home-dir /nonexistent --shell /sbin/nologin lockstep
	else # BusyBox
		grep -q '^lockstep:' /etc/group || addgroup -S lockstep
		adduser -S -D -H -G lockstep -h /nonexistent -s /sbin/nologin lockstep
	fi
}

# The service is not started, because the example configuration would write to whatever runs at 127.0.0.1:9092.
installed() {
	add_user
	systemd daemon-reload
	echo "Enter your clusters in /etc/lockstep/lockstep.yaml, then run:"
	echo "  lockstep check --config /etc/lockstep/lockstep.yaml"
	if has rc-update && ! has systemctl; then
		echo "  rc-update add lockstep default && rc-service lockstep start"
	else
		echo "  systemctl enable --now lockstep"
	fi
}

# A running Lockstep ignores a mistake in its file, but a new one would not start.
upgraded() {
	add_user
	systemd daemon-reload
	if /usr/bin/lockstep check --offline --config /etc/lockstep/lockstep.yaml >/dev/null; then
		systemd try-restart lockstep.service
		openrc restart
	else
		echo "Lockstep was not restarted. Correct /etc/lockstep/lockstep.yaml, then restart the service." >&2
	fi
}

removing() {
	systemd stop lockstep-drill.timer lockstep-drill.service lockstep.service
	openrc stop
	if has systemctl; then systemctl --quiet --no-reload disable lockstep.service lockstep-drill.timer || true; fi
	rm -f /etc/runlevels/*/lockstep
}

# The user stays as long as /etc/lockstep holds files, because the next owner of its id could read the secrets there.
purged() {
	systemd daemon-reload
	rm -f /var/log/lockstep.log /var/lib/systemd/timers/stamp-lockstep-drill.timer
	rm -rf /var/lib/lockstep /var/lib/private/lockstep # the StateDirectory of lockstep.service
	if [ -d /etc/lockstep ] && ! rmdir /etc/lockstep 2>/dev/null; then
		echo "/etc/lockstep still holds files of yours, so it stays, and so does the user lockstep."
	elif grep -q '^lockstep:.*:/nonexistent:' /etc/passwd; then
		if has userdel; then userdel lockstep || true; else deluser lockstep || true; fi
		if grep -q '^lockstep:' /etc/group; then groupdel lockstep 2>/dev/null || delgroup lockstep || true; fi
	fi
}
