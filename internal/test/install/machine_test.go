//go:build install && linux

package install

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// machine is a fresh Debian in a container. The two releases are at /mnt/old and /mnt/new.
type machine struct {
	shell
	root    string
	network *network
}

// boot starts a machine, with the rest of systemd-nspawn's command line.
func boot(t *testing.T, init string) *machine {
	const bootstrap = "mmdebstrap --variant=essential --include=systemd,passwd,rpm,openrc,bash-completion bookworm root.tar"
	cache, err := testkafka.Once(t.Context(), "debian", bootstrap, func(ctx context.Context, dir string) error {
		return testkafka.Run(ctx, dir, "sh", "-c", bootstrap)
	})
	require.NoError(t, err)
	m := &machine{root: t.TempDir()}
	shell{dir: m.root}.run(t, `tar -xf "$1/root.tar" --numeric-owner`, cache)
	m.network, err = newNetwork(t, brokers(t))
	require.NoError(t, err)
	args := []string{
		m.root, fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), m.network.file.Fd()), released(t, oldVersion), released(t, newVersion),
	}
	nspawn := shell{}.daemon(t, "console", `for group in "${@:5}"; do echo $$ > "$group/cgroup.procs"; done
		exec systemd-nspawn -D "$1" --network-namespace-path "$2" --bind-ro "$3:/mnt/old" --bind-ro "$4:/mnt/new" --machine "lockstep-$$" \
		--register=no --keep-unit --link-journal=no --resolv-conf=off --console=read-only --kill-signal=SIGKILL `+init,
		append(args, controlGroups(t)...)...)
	t.Cleanup(func() { _ = nspawn.Stop(time.Minute) })

	// No command may run before the first process has changed its root, or it would act on the host.
	root, err := os.Stat(m.root)
	require.NoError(t, err)
	await.Poll{Every: 100 * time.Millisecond}.Until(t.Context(), t, "the first process has changed its root", func() bool {
		require.True(t, nspawn.Alive(), "systemd-nspawn has ended")
		children, _ := shell{}.try(t, fmt.Sprint("pgrep -P ", nspawn.Pid()))
		for pid := range strings.FieldsSeq(children) {
			status, _ := os.ReadFile("/proc/" + pid + "/status")
			if its, err := os.Stat("/proc/" + pid + "/root"); err == nil && os.SameFile(root, its) && regexp.MustCompile(`NSpid:.*\t1\n`).Match(status) {
				m.prefix = []string{
					"nsenter", "--target", pid, "--all", "--root", "--wd", "env",
					"-i", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin",
				}
				return true
			}
		}
		return false
	})
	return m
}

// controlGroups makes empty groups below the test's own, for the container's systemd to manage.
func controlGroups(t *testing.T) (dirs []string) {
	name := "lockstep-" + rand.Text()
	for mount, hierarchy := range map[string]string{"": "0:", "unified": "0:", "systemd": `\d+:name=systemd`} {
		own := regexp.MustCompile("(?m)^" + hierarchy + ":(.*)").FindStringSubmatch(read(t, "/proc/self/cgroup"))
		if _, err := os.Stat(filepath.Join("/sys/fs/cgroup", mount, "cgroup.procs")); err != nil || own == nil {
			continue
		}
		dir := filepath.Join("/sys/fs/cgroup", mount, own[1], name)
		require.NoError(t, os.Mkdir(dir, 0o755))
		t.Cleanup(func() {
			eventually(t, func(c *assert.CollectT) { require.NoError(c, exec.Command("find", dir, "-type", "d", "-delete").Run()) })
		})
		dirs = append(dirs, dir)
	}
	return dirs
}

func bootSystemd(t *testing.T) *machine {
	m := boot(t, "--boot")
	m.until(t, "systemctl is-active multi-user.target", "active")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := exec.Command("journalctl", "--root", m.root, "--unit", "lockstep", "--lines", "20").CombinedOutput()
			t.Logf("%s", out)
		}
	})
	return m
}

// inventory lists whatever a package could leave behind. The package managers' own records don't count.
func (m *machine) inventory(t *testing.T) string {
	return m.run(t, `find /etc /usr ! -type d ! -name '*-' ! -path '*/apk/*' | sort; find / -xdev -iname '*lockstep*'; cat /etc/{passwd,group,shadow,gshadow}`) + m.running(t)
}

// running returns the user and the version of each Lockstep process.
func (m *machine) running(t *testing.T) string {
	return m.run(t, `for comm in $(grep -slx lockstep /proc/[0-9]*/comm); do p=${comm%/comm}; echo "$(stat -c %U $p) $($p/exe --version | cut -d ' ' -f 2)"; done`)
}
