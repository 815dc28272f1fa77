// Package e2e tests the built binary from outside: real brokers on both sides, the YAML configuration, real clients.
package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// patience bounds waits for what must happen, however much else the machine has to do.
const patience = 4 * time.Minute

// Binary builds cmd/lockstep once per test binary.
type Binary struct {
	// WithoutRace builds it as users get it, even for a test that runs with the race detector.
	WithoutRace bool
	// Unstamped leaves the commit out of its version, as Go does in a test's own binary. Both then pass for one release.
	Unstamped bool

	once   sync.Once
	dir    string
	remove func()
	err    error
}

// Path is the binary's path.
func (b *Binary) Path(t testing.TB) string {
	t.Helper()
	b.once.Do(func() {
		b.dir, b.remove, b.err = testkafka.Scratch("lockstep-e2e") // it outlives the test
		if b.err != nil {
			return
		}
		args := []string{"build", "-o", filepath.Join(b.dir, "lockstep")}
		if raceDetector && !b.WithoutRace {
			args = append(args, "-race")
		}
		if b.Unstamped {
			args = append(args, "-buildvcs=false")
		}
		args = append(args, "github.com/lockstep-kafka/lockstep/cmd/lockstep")
		b.err = testkafka.Run(context.Background(), ".", "go", args...)
	})
	if b.err != nil {
		t.Fatalf("build lockstep: %v", b.err)
	}
	return filepath.Join(b.dir, "lockstep")
}

// Remove deletes the binary; for TestMain.
func (b *Binary) Remove() {
	if b.remove != nil {
		b.remove()
	}
}

// Setup is what one Lockstep runs with. Its file has the key clusters, as those of `lockstep init` have.
type Setup struct {
	Source, Destination *testkafka.Cluster
	// Older, if given, makes it a file with destination and a mirror's source.
	Older Older
	// Ahead puts all clients into a wave without topics, which Start and StartFleet move to the standby. They read the copies
	// there, while the test writes at the primary's brokers. A Config must have [AheadWave] in its mirror.
	Ahead bool
	// SourceBootstrap and DestinationBootstrap, if given, are where Lockstep reaches them: through a relay.
	SourceBootstrap, DestinationBootstrap string
	// Include are the topic expressions of the one mirror, "dc1".
	Include []string
	// Acks is "all" (also when empty) or "leader".
	Acks string
	// ServeOnly goes with Older: no mirror is configured, the instance serves clients only.
	ServeOnly bool
	// Refresh is metadata_refresh, "1s" when empty.
	Refresh string
	// Mirror are further lines of the mirror's block, without indentation.
	Mirror []string
	// Config, if given, is the whole configuration but for admin, instance and log; it gets the address for bootstrap.
	Config func(bootstrap string) string
	// Site is the cluster next to which the instance runs. With Config it is also its id.
	Site string
	// Instance is the instance's id, "e2e" when empty; several Locksteps in front of one destination need several.
	Instance string
	// SessionTimeout of the group that shares the partitions, "6s" when empty.
	SessionTimeout string
	// Limits are further lines of the limits block, without indentation.
	Limits []string
	// Front goes with Older. It adds a second listener, which is the front of "dc1".
	Front bool
	// CloseAtSwitch makes the front treat every client like one with a SASL login.
	CloseAtSwitch bool
}

// Lockstep is a running `lockstep serve`.
type Lockstep struct {
	t       testing.TB
	setup   Setup
	program Program
	ports   *testkafka.Ports
	front   *front
	looks   *looks
	atFront bool
	conf    string
	log     string
	proc    Process
}

// Start writes a configuration, starts Lockstep and waits until it is ready. It is stopped with the test; a crash, a
// panic or a data race in it fails the test.
func Start(t testing.TB, b *Binary, s Setup) *Lockstep {
	t.Helper()
	l := Prepare(t, b, s)
	l.Launch()
	if s.Ahead {
		l.MoveAhead(t.Context())
	}
	return l
}

// Prepare is Start without the start.
func Prepare(t testing.TB, p Program, s Setup) *Lockstep {
	t.Helper()
	if s.Instance == "" {
		s.Instance = "e2e"
	}
	if s.SessionTimeout == "" {
		s.SessionTimeout = "6s"
	}
	l := newLockstep(t, p, s, s.Instance+".log")
	if s.Front {
		l.AddFront("dc1")
	}
	l.Reconfigure(func(*Setup) {})
	return l
}

func newLockstep(t testing.TB, p Program, s Setup, log string) *Lockstep {
	t.Helper()
	dir := t.TempDir()
	l := &Lockstep{
		t: t, setup: s, program: p, ports: p.Prepare(t), looks: &looks{t: t, all: map[*testkafka.Cluster]*look{}},
		conf: filepath.Join(dir, "lockstep.yaml"), log: filepath.Join(dir, log),
	}
	t.Cleanup(l.finish)
	return l
}

// Reconfigure writes another configuration file; it takes effect with the next Launch or Reload.
func (l *Lockstep) Reconfigure(change func(*Setup)) {
	l.t.Helper()
	change(&l.setup)
	text := l.config()
	// The file must have the key clusters unless Setup.Older is set. Only an older form can have a second listener as its front.
	if l.paired() != strings.Contains(text, "\nclusters:") || (l.paired() && l.front != nil) {
		l.t.Fatalf("Setup.Older is %q, which doesn't fit this file:\n%s", l.setup.Older, text)
	}
	if err := os.WriteFile(l.conf, []byte(text), 0o644); err != nil {
		l.t.Fatal(err)
	}
}

// Reload sends SIGHUP.
func (l *Lockstep) Reload() { l.signal(syscall.SIGHUP) }

// Terminate sends SIGTERM and does not wait.
func (l *Lockstep) Terminate() { l.signal(syscall.SIGTERM) }

// Process is the running process of a binary.
func (l *Lockstep) Process() *testkafka.Process {
	p, _ := l.proc.(*testkafka.Process)
	return p
}

// ID is the instance's id.
func (l *Lockstep) ID() string { return l.setup.Instance }

// For is the same Lockstep with its failures told to a subtest.
func (l *Lockstep) For(t testing.TB) *Lockstep {
	c := *l
	c.t = t
	return &c
}

// Bootstrap is the first listener's address. With clusters that is the front, and otherwise it shows the destination.
func (l *Lockstep) Bootstrap() string { return l.ports.Addr(0) }

// Admin is the base URL of the admin address.
func (l *Lockstep) Admin() string { return "http://" + l.ports.Addr(1) }

// BrokerAddr is where the proxy shows a broker.
func (l *Lockstep) BrokerAddr(id int) string { return l.ports.Addr(2 + id) }

// Launch starts the process and waits for /readyz.
func (l *Lockstep) Launch() {
	l.t.Helper()
	l.serve()
	l.WaitReady()
	l.LookAnew()
}

func (l *Lockstep) serve() {
	l.t.Helper()
	p, err := l.program.Serve(l.t, l.conf, l.log)
	if err != nil {
		l.t.Fatal(err)
	}
	l.proc = p
}

// WaitReady waits until /readyz answers 200.
func (l *Lockstep) WaitReady() {
	l.t.Helper()
	l.wait(l.t.Context(), func(ctx context.Context) error {
		code, body, err := l.Get(ctx, "/readyz")
		if err != nil || code != http.StatusOK {
			return errors.Join(fmt.Errorf("lockstep isn't ready: %d %s", code, body), err)
		}
		return nil
	})
}

// Get asks the admin address.
func (l *Lockstep) Get(ctx context.Context, path string) (code int, body string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, l.Admin()+path, nil)
	if err != nil {
		return 0, "", err
	}
	resp, err := (&http.Client{Transport: network.Of(ctx).Transport()}).Do(req)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b), err
}

// Kill9 ends Lockstep at once.
func (l *Lockstep) Kill9() {
	l.t.Helper()
	if !l.proc.Alive() {
		l.t.Fatalf("lockstep had ended by itself: %v\n%s", l.proc.Err(), l.LogTail(40))
	}
	if err := l.proc.Kill(); err != nil {
		l.t.Fatal(err)
	}
}

// Stop ends Lockstep by SIGTERM; it has to drain and to exit with 0.
func (l *Lockstep) Stop() {
	l.t.Helper()
	if !l.proc.Alive() {
		l.t.Fatalf("lockstep had ended by itself: %v\n%s", l.proc.Err(), l.LogTail(40))
	}
	if err := l.proc.Stop(patience); err != nil {
		l.t.Fatalf("%v\n%s", err, l.LogTail(40))
	}
	if err := l.proc.Err(); err != nil {
		l.t.Fatalf("lockstep ended with %v on SIGTERM\n%s", err, l.LogTail(40))
	}
}

// Restart is Kill9 and Launch.
func (l *Lockstep) Restart() {
	l.t.Helper()
	l.Kill9()
	l.Launch()
}

// RestartShut is Restart while the cluster with the clients is down. The front stays shut then, so this waits only until the
// other cluster's ledger is read.
func (l *Lockstep) RestartShut() {
	l.t.Helper()
	l.Kill9()
	l.serve()
	l.wait(l.t.Context(), func(ctx context.Context) error {
		_, body, err := l.Get(ctx, switchover.PathClusters)
		var s switchover.Sites
		err = cmp.Or(err, json.Unmarshal([]byte(body), &s))
		return cmp.Or(err, await.Unless(slices.ContainsFunc(s.Clusters[:], func(c switchover.Site) bool { return c.Readable }),
			"no ledger is read: %s", body))
	})
}

// Pause stops the process as it is; Continue lets it go on.
func (l *Lockstep) Pause() { l.signal(syscall.SIGSTOP) }

// Continue lets a paused Lockstep go on.
func (l *Lockstep) Continue() { l.signal(syscall.SIGCONT) }

func (l *Lockstep) signal(s syscall.Signal) {
	l.t.Helper()
	if err := l.proc.Signal(s); err != nil {
		l.t.Fatal(err)
	}
}

// Log is everything that all runs of this Lockstep wrote.
func (l *Lockstep) Log() string {
	b, err := os.ReadFile(l.log)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// LogTail is the end of the log.
func (l *Lockstep) LogTail(lines int) string {
	s := strings.Split(strings.TrimSpace(l.Log()), "\n")
	return "--- lockstep's last log lines:\n" + strings.Join(s[max(0, len(s)-lines):], "\n")
}

// finish stops what still runs and looks for what must never be in the log.
func (l *Lockstep) finish() {
	l.looks.close()
	if l.proc != nil && l.proc.Alive() {
		_ = l.proc.Signal(syscall.SIGCONT)
		if err := l.proc.Stop(patience); err != nil {
			l.t.Errorf("lockstep: %v", err)
		} else if err := l.proc.Err(); err != nil {
			l.t.Errorf("lockstep ended with %v on SIGTERM", err)
		}
	}
	log := l.Log()
	for _, bad := range []string{"DATA RACE", "\npanic: ", "fatal error: "} {
		if i := strings.Index(log, bad); i >= 0 {
			l.t.Errorf("lockstep's log has %q:\n%s", bad, log[i:min(len(log), i+4000)])
		}
	}
	if l.t.Failed() || os.Getenv("LOCKSTEP_KEEP_LOGS") != "" {
		l.t.Log(l.LogTail(60))
		if keep := os.Getenv("LOCKSTEP_KEEP_LOGS"); keep != "" {
			name := strings.ReplaceAll(l.t.Name(), "/", "_") + "-" + filepath.Base(l.log)
			_ = os.WriteFile(filepath.Join(keep, name), []byte(log), 0o644)
		}
	}
}
