//go:build install && linux

package install

import (
	"context"
	"crypto/rand"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

const configFile = "/etc/lockstep/lockstep.yaml"

// way is how a package manager and a service manager are used.
type way struct {
	install, start, remove string
	keeps                  string // where an edited configuration is after the removal; empty: nowhere
	systemd                bool
}

func TestDeb(t *testing.T) {
	m := bootSystemd(t)
	w := way{
		install: documented(t, "install.md", "dpkg -i dist/lockstep_*_amd64.deb"),
		start:   documented(t, "install.md", "systemctl enable --now lockstep"),
		remove:  documented(t, "install.md", "dpkg --purge lockstep"),
		systemd: true,
	}
	m.run(t, `version() { dpkg-deb -f /mnt/$1/dist/*_amd64.deb Version; }; dpkg --compare-versions "$(version old)" lt "$(version new)"`)
	w.test(t, m)

	t.Log("An upgrade doesn't end a service that could not start again.")
	topic := sourceTopic(t)
	m.run(t, "cd /mnt/old; "+w.install)
	write(t, m.root+configFile, enterClusters(t, read(t, m.root, configFile)))
	m.run(t, w.start)
	mirrors(t, topic, "127.0.0.1:19092", m.network.dial)
	require.Contains(t, m.run(t, "echo 'typo: 1' >> "+configFile+"; cd /mnt/new; "+w.install), "Lockstep was not restarted")
	mirrors(t, topic, "127.0.0.1:19092", m.network.dial)
	require.Equal(t, "lockstep v"+oldVersion, m.running(t))
	m.run(t, w.remove)
}

func TestRPM(t *testing.T) {
	way{
		install: documented(t, "install.md", "rpm -U dist/lockstep_*_amd64.rpm") + " --nodeps", // Debian's rpm knows no installed package
		start:   "systemctl enable --now lockstep",
		remove:  documented(t, "install.md", "rpm -e lockstep"),
		keeps:   configFile + ".rpmsave",
		systemd: true,
	}.test(t, bootSystemd(t))
}

func TestAPK(t *testing.T) {
	m := boot(t, "--as-pid2 sleep infinity")
	require.NoError(t, os.Remove(m.root+"/usr/bin/systemctl"))
	apk, err := exec.LookPath("apk.static")
	if err != nil {
		apk = "testdata/apk"
		t.Log("apk.static is not on the PATH, and Debian doesn't have it: testdata/apk stands in for it.")
	}
	require.NoError(t, writeFile(m.root+"/usr/local/bin/apk", read(t, apk), 0o755))
	m.run(t, "apk add --initdb; mkdir -p /run/openrc; touch /run/openrc/softlevel; rc-update --update")
	way{
		install: documented(t, "install.md", "apk add --allow-untrusted dist/lockstep_*_amd64.apk"),
		start:   documented(t, "install.md", "rc-update add lockstep default && rc-service lockstep start"),
		remove:  documented(t, "install.md", "apk del lockstep"),
		keeps:   configFile,
	}.test(t, m)
}

func TestUnitWithoutPackage(t *testing.T) {
	m, topic := bootSystemd(t), sourceTopic(t)
	m.run(t, "cd /opt; tar -xzf /mnt/new/dist/*_linux_amd64.tar.gz; cd lockstep*; "+
		documented(t, "install.md", `install lockstep /usr/local/bin/lockstep
install -D -m 644 lockstep.yaml /etc/lockstep/lockstep.yaml
install -m 644 lockstep.service /etc/systemd/system/lockstep.service`))
	write(t, m.root+configFile, enterClusters(t, read(t, m.root, configFile)))
	m.run(t, "systemctl enable --now lockstep")
	mirrors(t, topic, "127.0.0.1:19092", m.network.dial)
	m.run(t, "systemctl disable --now lockstep")
}

func (w way) test(t *testing.T, m *machine) {
	clean, topic := m.inventory(t), sourceTopic(t)
	require.Contains(t, m.run(t, "cd /mnt/old; "+w.install), w.start, "the package says what to do next")
	require.Empty(t, m.running(t))
	m.run(t, "ls /usr/share/{man/man1/lockstep.1.gz,zsh/*/_lockstep,fish/vendor_completions.d/lockstep.fish}")
	require.Equal(t, "serve", m.run(t, `set +e; cd /usr/share/bash-completion; . ./bash_completion; . completions/lockstep
		COMP_WORDS=(lockstep ser) COMP_CWORD=1 COMP_LINE='lockstep ser' COMP_POINT=12; __start_lockstep 2>/dev/null; echo "${COMPREPLY[@]}"`))

	// The token shows that the service can read a secret of its group.
	edited := strings.Replace(enterClusters(t, read(t, m.root, configFile)), "\nadmin:\n", "\nadmin:\n  token_file: /etc/lockstep/token\n",
		1)
	write(t, m.root+configFile, edited)
	m.run(t, `cd /etc/lockstep; echo "$1" > token; chgrp lockstep token; chmod 640 token; lockstep check
		echo LOCKSTEP_INSTANCE_ID=from-the-file > instance.env; `+w.start, rand.Text())
	mirrors(t, topic, "127.0.0.1:19092", m.network.dial)
	require.Equal(t, "lockstep v"+oldVersion, m.running(t))
	require.Contains(t, m.run(t, "cd /etc/lockstep; lockstep instances"), "from-the-file")

	knocking := repeat(t, func() error {
		c, err := m.network.dial(t.Context(), "tcp", "127.0.0.1:19092")
		if err != nil {
			return err
		}
		return c.Close()
	})
	m.run(t, "cd /mnt/new; "+w.install)
	mirrors(t, topic, "127.0.0.1:19092", m.network.dial)
	refused := knocking() // This ends the attempts to connect, so it is called without systemd too.
	if w.systemd {
		require.NoError(t, refused, "systemd keeps the sockets open during an upgrade")
		require.Equal(t, "enabled\n0", m.run(t, "systemctl reload lockstep; systemctl is-enabled lockstep; systemctl show -P NRestarts lockstep"))
	}
	require.Equal(t, "lockstep v"+newVersion, m.running(t))
	require.Equal(t, edited, read(t, m.root, configFile))

	if w.systemd { // the removal must undo this too
		m.run(t, "systemctl enable --now lockstep-drill.timer")
	}
	m.run(t, "rm /etc/lockstep/{token,instance.env}; "+w.remove)
	require.Empty(t, m.running(t))
	if w.keeps != "" {
		require.Equal(t, edited, read(t, m.root, w.keeps))
		m.run(t, "id lockstep; rm -r /etc/lockstep; cd /mnt/new; "+w.install+"; "+w.remove)
	}
	write(t, m.root+"/mnt/before", clean)
	write(t, m.root+"/mnt/after", m.inventory(t))
	m.run(t, "diff /mnt/before /mnt/after")
}

// repeat calls f in the background until it fails. The result ends that, and returns f's error.
func repeat(t *testing.T, f func() error) (stop func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	var g errgroup.Group
	g.Go(func() error {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if err := f(); err != nil {
				return err
			}
		}
		return nil
	})
	t.Cleanup(func() { _ = g.Wait() })
	return func() error { cancel(); return g.Wait() }
}
