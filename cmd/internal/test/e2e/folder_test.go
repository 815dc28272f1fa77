//go:build stories

package e2e_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// firstHour is a newcomer's folder, in which lockstep and kafka-acls.sh are on the path.
type firstHour struct {
	*testing.T
	ctx       context.Context
	dir, host string
}

// newFolder has only lockstep in it.
func newFolder(t *testing.T) *firstHour { return newFolderWith(t, &binary) }

func newFolderWith(t *testing.T, b *e2e.Binary) *firstHour {
	h := &firstHour{T: t, ctx: withTimeout(t, 8*time.Minute), dir: t.TempDir()}
	// The file has more ports than a block, so the block only stands for a loopback address that no other test has.
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	h.host = fmt.Sprintf("127.%d.%d.1", ports.First>>8, ports.First&255)
	require.NoError(t, os.Symlink(b.Path(t), filepath.Join(h.dir, "lockstep")))
	return h
}

func (h *firstHour) save(name, text string) {
	require.NoError(h, os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o700))
}

func (h *firstHour) read(name string) string {
	b, err := os.ReadFile(filepath.Join(h.dir, name))
	require.NoError(h, err)
	return string(b)
}

func (h *firstHour) shell(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", "exec "+line)
	cmd.Dir, cmd.Env = h.dir, append(os.Environ(), "PATH="+h.dir+":"+os.Getenv("PATH"))
	return cmd
}

func (h *firstHour) run(line string) string {
	h.Helper()
	out, err := h.shell(line).CombinedOutput()
	require.NoError(h, err, "%s\n%s", line, out)
	return string(out)
}

// await repeats a command until it succeeds.
func (h *firstHour) await(line string) (out []byte) {
	h.Helper()
	require.NoError(h, await.Poll{Every: 500 * time.Millisecond, Limit: 90 * time.Second}.For(h.ctx, func(context.Context) (err error) {
		out, err = h.shell(line).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w\n%s", line, err, out)
		}
		return nil
	}))
	return out
}

func (h *firstHour) serve(line string) *testkafka.Process {
	return h.serveWithLog(line, filepath.Join(h.TempDir(), "log"))
}

func (h *firstHour) serveWithLog(line, log string) *testkafka.Process {
	p, err := testkafka.StartProcess(h.shell(line), log)
	require.NoError(h, err)
	h.Cleanup(func() {
		require.NoError(h, p.Kill())
		b, _ := os.ReadFile(log)
		if h.Failed() {
			h.Logf("%s:\n%s", line, b[max(len(b)-6000, 0):])
		}
	})
	return p
}

// once runs a command that must succeed, and returns its output.
func (h *firstHour) once(line, pattern string) string {
	h.Helper()
	out := h.run(line)
	h.Logf("%s\n%s", line, out)
	require.Regexp(h, pattern, out)
	return out
}

// say repeats a command until its output matches.
func (h *firstHour) say(line, pattern string) {
	h.Helper()
	require.NoError(h, await.Poll{Every: 500 * time.Millisecond, Limit: 90 * time.Second}.For(h.ctx, func(context.Context) error {
		out, _ := h.shell(line).CombinedOutput()
		if !regexp.MustCompile(pattern).Match(out) {
			return fmt.Errorf("%s doesn't say %q:\n%s", line, pattern, out)
		}
		h.Logf("%s\n%s", line, out)
		return nil
	}))
}

// switchTo moves the clients as planned.
func (h *firstHour) switchTo(name string) {
	h.Helper()
	h.switchWith("lockstep switch --to " + name)
}

// switchWith makes a planned switch, which gets time for a loaded machine.
func (h *firstHour) switchWith(line string) {
	h.Helper()
	out, err := h.shell(line + " --max-pause 60s").CombinedOutput()
	h.Logf("%s\n%s", line, out)
	require.NoError(h, err)
	require.Contains(h, string(out), "Switched: ")
}
