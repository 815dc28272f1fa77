// Package e2e tests the built binary from outside, with real brokers in both clusters, a YAML configuration file and real clients.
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

// waitLimit is the timeout for an event that must happen. It is long enough for a heavily loaded machine.
const waitLimit = 4 * time.Minute

// Binary is the lockstep executable that end-to-end tests run. It is built from cmd/lockstep on first use, once for each test binary.
type Binary struct {
	// WithoutRace builds the executable without the race detector, as users get it, even if the test runs with the race detector.
	WithoutRace bool
	// WithoutCommit leaves the commit out of the executable's version, as Go does for a test binary. The executable and the test binary
	// then count as the same release.
	WithoutCommit bool

	once   sync.Once
	dir    string
	remove func()
	err    error
}

// Path returns the path of the executable, and builds the executable if necessary.
func (b *Binary) Path(t testing.TB) string {
	t.Helper()
	b.once.Do(func() {
		b.dir, b.remove, b.err = testkafka.Scratch("lockstep-e2e") // the folder outlives the test
		if b.err != nil {
			return
		}
		args := []string{"build", "-o", filepath.Join(b.dir, "lockstep")}
		if raceDetector && !b.WithoutRace {
			args = append(args, "-race")
		}
		if b.WithoutCommit {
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

// Remove deletes the executable. It is meant to be called from TestMain.
func (b *Binary) Remove() {
	if b.remove != nil {
		b.remove()
	}
}

// Setup describes the clusters and settings of one Lockstep instance in an end-to-end test. The harness writes the instance's configuration
// file from it. By default the file has the key clusters, like the files that `lockstep init` writes.
type Setup struct {
	Source, Destination *testkafka.Cluster
	// Older, if set, selects an older form of the file, which has the key destination and a source in the mirror.
	Older OlderFormReason
	// Ahead puts all clients into a wave without topics, which Start and StartFleet move to the standby. The clients then read the copies
	// on the standby, while the test writes straight to the primary's brokers. If Config is set, its mirror must contain [AheadWave].
	Ahead bool
	// SourceBootstrap and DestinationBootstrap, if set, replace the clusters' addresses in the file, so that Lockstep connects through a
	// relay.
	SourceBootstrap, DestinationBootstrap string
	// Include lists the topic patterns of the only mirror, "dc1".
	Include []string
	// Acks is "all" or "leader". The empty string means "all".
	Acks string
	// ServeOnly configures no mirror, so that the instance only serves clients. It requires Older.
	ServeOnly bool
	// Refresh is metadata_refresh, "1s" when empty.
	Refresh string
	// Mirror lists further lines of the mirror's block, without indentation.
	Mirror []string
	// Config, if set, returns the whole configuration except the blocks admin, instance and log. Its argument is the instance's bootstrap
	// address.
	Config func(bootstrap string) string
	// Site is the name of the cluster next to which the instance runs. If Config is set, Site is also the instance's id.
	Site string
	// Instance is the instance's id, "e2e" when empty. Instances that share a destination need different ids.
	Instance string
	// SessionTimeout is the session timeout of the group in which the instances divide the partitions, "6s" when empty.
	SessionTimeout string
	// Limits lists further lines of the limits block, without indentation.
	Limits []string
	// Front adds a second listener, which is the front of the mirror "dc1". It requires Older.
	Front bool
	// CloseAtSwitch makes the front treat every client like one with a SASL login.
	CloseAtSwitch bool
}

// Lockstep is a test's handle on one instance of `lockstep serve`, with its configuration file, ports and log. Tests use it to start and
// stop the instance, to run commands, and to compare the copy with the source.
type Lockstep struct {
	t           testing.TB
	setup       Setup
	program     Program
	ports       *testkafka.Ports
	front       *frontListener
	readProxies *readProxySet
	atFront     bool
	conf        string
	log         string
	proc        Process
}

// Start writes a configuration file, starts Lockstep and waits until it is ready. The instance is stopped when the test ends. A crash, a
// panic or a data race in the instance fails the test.
func Start(t testing.TB, b *Binary, s Setup) *Lockstep {
	t.Helper()
	l := Prepare(t, b, s)
	l.Launch()
	if s.Ahead {
		l.MoveAhead(t.Context())
	}
	return l
}

// Prepare reserves ports and writes the configuration file like Start, but doesn't start the instance.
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
		t: t, setup: s, program: p, ports: p.Prepare(t), readProxies: &readProxySet{t: t, all: map[*testkafka.Cluster]*readProxy{}},
		conf: filepath.Join(dir, "lockstep.yaml"), log: filepath.Join(dir, log),
	}
	t.Cleanup(l.finish)
	return l
}

// Reconfigure changes the setup and rewrites the configuration file. The change takes effect with the next Launch or Reload.
func (l *Lockstep) Reconfigure(change func(*Setup)) {
	l.t.Helper()
	change(&l.setup)
	text := l.config()
	// The file must have the key clusters unless Setup.Older is set. Only an older form can have a second listener as its front.
	if l.hasClustersKey() != strings.Contains(text, "\nclusters:") || (l.hasClustersKey() && l.front != nil) {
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

// Process returns the instance's operating system process, or nil if the instance doesn't run from a [Binary].
func (l *Lockstep) Process() *testkafka.Process {
	p, _ := l.proc.(*testkafka.Process)
	return p
}

// ID is the instance's id.
func (l *Lockstep) ID() string { return l.setup.Instance }

// For returns a handle on the same instance that reports failures to the subtest t.
func (l *Lockstep) For(t testing.TB) *Lockstep {
	c := *l
	c.t = t
	return &c
}

// Bootstrap returns the first listener's address. If the configuration file has the key clusters, that listener is the front. Otherwise the
// listener passes clients to the destination.
func (l *Lockstep) Bootstrap() string { return l.ports.Addr(0) }

// Admin is the base URL of the admin address.
func (l *Lockstep) Admin() string { return "http://" + l.ports.Addr(1) }

// BrokerAddr returns the address at which the proxy serves the broker with the given id.
func (l *Lockstep) BrokerAddr(id int) string { return l.ports.Addr(2 + id) }

// Launch starts the process and waits for /readyz.
func (l *Lockstep) Launch() {
	l.t.Helper()
	l.serve()
	l.WaitReady()
	l.RestartReadProxies()
}

func (l *Lockstep) serve() {
	l.t.Helper()
	p, err := l.program.Serve(l.t, l.conf, l.log)
	if err != nil {
		l.t.Fatal(err)
	}
	l.proc = p
}

// WaitReady waits until /readyz responds with status 200.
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

// Get sends a GET request to the instance's admin address.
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

// Kill9 ends the instance at once, as kill -9 does.
func (l *Lockstep) Kill9() {
	l.t.Helper()
	if !l.proc.Alive() {
		l.t.Fatalf("lockstep had ended by itself: %v\n%s", l.proc.Err(), l.LogTail(40))
	}
	if err := l.proc.Kill(); err != nil {
		l.t.Fatal(err)
	}
}

// Stop ends the instance with SIGTERM. The test fails unless the instance drains its clients and exits with code 0.
func (l *Lockstep) Stop() {
	l.t.Helper()
	if !l.proc.Alive() {
		l.t.Fatalf("lockstep had ended by itself: %v\n%s", l.proc.Err(), l.LogTail(40))
	}
	if err := l.proc.Stop(waitLimit); err != nil {
		l.t.Fatalf("%v\n%s", err, l.LogTail(40))
	}
	if err := l.proc.Err(); err != nil {
		l.t.Fatalf("lockstep ended with %v on SIGTERM\n%s", err, l.LogTail(40))
	}
}

// Restart kills the instance with Kill9, and starts it again with Launch.
func (l *Lockstep) Restart() {
	l.t.Helper()
	l.Kill9()
	l.Launch()
}

// RestartUnready is like Restart, for use while the cluster that the clients use is down. The front can't open in that case, so
// RestartUnready waits only until the instance has read the other cluster's ledger.
func (l *Lockstep) RestartUnready() {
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

// Pause suspends the process with SIGSTOP until Continue is called.
func (l *Lockstep) Pause() { l.signal(syscall.SIGSTOP) }

// Continue resumes a paused process with SIGCONT.
func (l *Lockstep) Continue() { l.signal(syscall.SIGCONT) }

func (l *Lockstep) signal(s syscall.Signal) {
	l.t.Helper()
	if err := l.proc.Signal(s); err != nil {
		l.t.Fatal(err)
	}
}

// Log returns the instance's whole log, including the output of its earlier processes.
func (l *Lockstep) Log() string {
	b, err := os.ReadFile(l.log)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// LogTail returns the last lines of the log.
func (l *Lockstep) LogTail(lines int) string {
	s := strings.Split(strings.TrimSpace(l.Log()), "\n")
	return "--- lockstep's last log lines:\n" + strings.Join(s[max(0, len(s)-lines):], "\n")
}

// finish stops the instance if it still runs, and fails the test if the log shows a data race, a panic or a fatal error.
func (l *Lockstep) finish() {
	l.readProxies.close()
	if l.proc != nil && l.proc.Alive() {
		_ = l.proc.Signal(syscall.SIGCONT)
		if err := l.proc.Stop(waitLimit); err != nil {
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
