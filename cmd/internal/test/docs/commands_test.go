package docs_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// patience bounds a wait for what must happen, however much else the machine has to do.
const patience = 3 * time.Minute

// TestCommands runs every command in the sh blocks of README.md and docs/: with
// the binary that the Makefile builds, and a configuration whose clusters are
// embedded ones. What would take long, or would run the tests in the tests, is
// run by make's dry run: then target and recipe exist.
func TestCommands(t *testing.T) {
	t.Parallel()
	shared := newWorkshop(t)
	defer shared.end()
	seen := map[string]bool{}
	all := pages(t)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if name == "docs/migration.md" || name == "docs/standby.md" || name == "docs/how-to/logins.md" {
			continue // TestMigrationRunbook, TestStandbyRunbook and TestLoginsRunbook in cmd/internal/test/e2e run these on real Kafka
		}
		_, blocks := split(t, name, all[name])
		w := shared
		switch name {
		case "docs/how-to/detach.md", "docs/how-to/failover.md": // these begin where the guides have moved the clients
			w = workshopFor(t, w.bin, page(t, "deploy/lockstep.yaml"))
			w.run(t, "lockstep switch --to standby --max-pause 60s")
		case "docs/how-to/two-parts.md": // it has its own file
			w = workshopFor(t, w.bin, blocks[0].text)
		}
		w.fresh = false
		for _, b := range blocks {
			if b.lang != "sh" {
				continue
			}
			for line := range strings.Lines(b.text) {
				line = strings.TrimSpace(line)
				if line == "" || strings.HasPrefix(line, "#") {
					continue
				}
				if seen[line] && strings.Contains(line, "make ") {
					continue // A call of make runs only once, however many pages name it.
				}
				if name == "README.md" && strings.Contains(all["docs/migration.md"], "\n"+line+"\n") {
					continue // TestMigrationRunbook runs it, between clusters with those names
				}
				seen[line] = true
				t.Run(filepath.Base(name)+"/"+line, func(t *testing.T) { w.run(t, line) })
			}
		}
		if w != shared {
			w.end()
		}
	}
	require.NotEmpty(t, seen)
}

// Commands in running text, in backticks, name targets and verbs that exist.
func TestInlineCommands(t *testing.T) {
	makefile := page(t, "Makefile")
	reference := new(workshop).output(t, exec.CommandContext(t.Context(), build(t), "reference"))
	verbs := []string{"help"}
	for _, m := range regexp.MustCompile("(?m)^## lockstep ([a-z]+)").FindAllStringSubmatch(reference, -1) {
		verbs = append(verbs, m[1])
	}
	for name, text := range pages(t) {
		prose, _ := split(t, name, text)
		for _, m := range regexp.MustCompile("`(?:DEMO_SECONDS=\\d+ )?make ([a-z-]+)`").FindAllStringSubmatch(prose, -1) {
			require.Regexp(t, `(?m)^`+m[1]+`:`, makefile, "%s: make %s", name, m[1])
		}
		for _, m := range regexp.MustCompile("`lockstep ([a-z]+)[^`]*`").FindAllStringSubmatch(prose, -1) {
			require.Contains(t, verbs, m[1], "%s: lockstep %s", name, m[1])
		}
	}
}

// workshop is where commands run: a directory with lockstep.yaml.
type workshop struct {
	dir, bin     string
	source, dest []string // brokers
	proxy, admin string
	stop         func() // ends the Lockstep that verbs ask; nil: none runs
	fresh        bool   // the current page has found the mirror running, whatever the page before it did
}

func newWorkshop(t *testing.T) *workshop {
	return workshopFor(t, build(t), page(t, "deploy/lockstep.yaml"))
}

// built is the binary that the package's tests share. TestMain removes it.
var built struct {
	sync.Mutex
	path   string
	remove func()
}

// build runs the recipe of `make build` once, with another place for the result.
func build(t *testing.T) string {
	built.Lock()
	defer built.Unlock()
	if built.path != "" {
		return built.path
	}
	dir, remove, err := testkafka.Scratch("lockstep-docs")
	require.NoError(t, err)
	built.remove = remove
	w := &workshop{bin: filepath.Join(dir, "lockstep")}
	recipe := w.output(t, exec.CommandContext(t.Context(), "make", "--no-print-directory", "-n", "-C", root, "build"))
	require.Contains(t, recipe, "-o bin/lockstep")
	build := exec.CommandContext(t.Context(), "sh", "-c", strings.Replace(recipe, "-o bin/lockstep", "-o "+w.bin, 1))
	build.Dir = root
	w.output(t, build)
	built.path = w.bin
	return w.bin
}

// workshopFor points an example configuration at new embedded clusters.
func workshopFor(t *testing.T, bin, example string) *workshop {
	w := &workshop{dir: t.TempDir(), bin: bin}
	orders := kfake.SeedTopics(2, "orders")
	var had []kfake.Opt
	if !strings.Contains(example, "\nclusters:") { // a switch refuses a topic that the destination had before, for its id
		had = append(had, orders)
	}
	source, dest := cluster(t, "source", orders), cluster(t, "destination", had...)
	w.source, w.dest = source.ListenAddrs(), dest.ListenAddrs()
	ports := freePorts(t, 5) // bootstrap, three brokers, admin
	w.admin = fmt.Sprintf("127.0.0.1:%d", ports+4)
	w.proxy = fmt.Sprintf("127.0.0.1:%d", ports)
	for from, to := range map[string]string{
		"127.0.0.1:19092": w.proxy, "19100-19149": fmt.Sprintf("%d-%d", ports+1, ports+3),
		"127.0.0.1:9092": dest.ListenAddrs()[0], "127.0.0.1:9192": source.ListenAddrs()[0], "127.0.0.1:9644": w.admin,
	} {
		require.Contains(t, example, from)
		example = strings.Replace(example, from, to, 1)
	}
	path := filepath.Join(w.dir, "lockstep.yaml")
	require.NoError(t, os.WriteFile(path, []byte(example), 0o600))
	_, err := config.Load(path)
	require.NoError(t, err)
	return w
}

func cluster(t *testing.T, id string, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	return fakekafka.Start(t, append(opts, kfake.NumBrokers(3), kfake.ClusterID(id))...)
}

// freePorts returns the first of n ports in a row, which no other test takes until this one ends.
func freePorts(t *testing.T, n int) int {
	t.Helper()
	ports, err := testkafka.ReservePorts(n)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	return ports.First
}

// env is the environment without what a make around this test left there.
func env(add ...string) []string {
	var out []string
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "MAKE") && !strings.HasPrefix(e, "MFLAGS=") && !strings.HasPrefix(e, "DEMO_SECONDS=") && !strings.HasPrefix(e, "TAGS=") {
			out = append(out, e)
		}
	}
	return append(out, add...)
}

func (w *workshop) output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	if cmd.Env == nil {
		cmd.Env = env()
	}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", cmd, out)
	return string(out)
}

// asking are the verbs that ask a running Lockstep.
var asking = []string{
	"list", "describe", "status", "set", "start", "stop", "pause", "resume", "recover", "delete", "verify",
	"instances", "forget", "acls", "late", "groups", "failover", "failback", "drill", "detach", "recopy", "switch",
}

// launch starts a Lockstep for them, unless one runs.
func (w *workshop) launch(t *testing.T) {
	if w.stop != nil {
		return
	}
	w.fresh = false
	cmd := exec.Command(w.bin, "serve", "--config", "lockstep.yaml")
	cmd.Dir, cmd.Env = w.dir, env()
	log, err := os.Create(filepath.Join(w.dir, "log"))
	require.NoError(t, err)
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	w.stop = func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait(); _ = log.Close() }
}

// begin makes sure that a page's first verb meets a Lockstep that mirrors.
func (w *workshop) begin(t *testing.T) {
	w.launch(t)
	if w.fresh {
		return
	}
	w.fresh = true
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	err := await.Poll{Every: 50 * time.Millisecond}.For(ctx, func(ctx context.Context) error {
		_, body := get(ctx, "http://"+w.admin+"/v1/partitions?topic=orders")
		if strings.Count(body, `"state": "STOPPED"`) == 2 {
			start := exec.CommandContext(ctx, w.bin, "start", "--mirror", "dc1", "--all")
			start.Dir = w.dir
			w.output(t, start)
		}
		return await.Unless(strings.Count(body, `"state": "MIRRORING"`) == 2, "not mirroring: %s", body)
	})
	log, _ := os.ReadFile(filepath.Join(w.dir, "log"))
	require.NoError(t, err, "%s", log)
}

// leave registers an instance that is gone.
func (w *workshop) leave(t *testing.T, id string) { w.register(t, id, time.Unix(2, 0)) }

// register enters an instance that does nothing into the ledger.
func (w *workshop) register(t *testing.T, id string, lease time.Time) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(w.dest...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer cl.Close()
	gone := &ledger.Instance{ID: id, Started: time.Unix(1, 0), Lease: lease}
	value, err := gone.Encode()
	require.NoError(t, err)
	topic, err := ledger.Locate(t.Context(), cl) // earlier releases have another name for it
	require.NoError(t, err)
	key := ledger.InstanceKey(id)
	require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{
		Topic: topic, Partition: ledger.PartitionFor(key, ledger.Partitions), Key: []byte(key), Value: value,
	}).FirstErr())
	require.Eventually(t, func() bool {
		_, body := get(t.Context(), "http://"+w.admin+"/v1/instances")
		return strings.Contains(body, strconv.Quote(id))
	}, patience, 50*time.Millisecond)
}

func (w *workshop) end() {
	if w.stop != nil {
		w.stop()
		w.stop = nil
	}
}

var commandRE = regexp.MustCompile(`^(?:DEMO_SECONDS=\d+ )?(make|lockstep)((?: [\w./=:-]+)+)$`)

func (w *workshop) run(t *testing.T, line string) {
	m := commandRE.FindStringSubmatch(line)
	require.NotNil(t, m, "commands in sh blocks are `make TARGET` or `lockstep VERB FLAGS`; others belong into a text block")
	args := strings.Fields(m[2])
	if m[1] == "lockstep" {
		if args[0] == "serve" && !slices.Contains(args, "--help") {
			w.serve(t, args)
			return
		}
		if args[0] == "init" {
			w.init(t, args)
			return
		}
		if slices.Contains(asking, args[0]) && !slices.Contains(args, "--help") {
			w.begin(t)
		}
		if args[0] == "forget" && len(args) == 2 {
			w.leave(t, args[1])
		}
		cmd := exec.CommandContext(t.Context(), w.bin, args...)
		cmd.Dir = w.dir
		out := w.output(t, cmd)
		if i := slices.Index(args, "--output"); i >= 0 {
			file := args[i+1]
			if args[0] == "ledger" { // it writes one for each cluster
				file = strings.Replace(file, ".", ".primary.", 1)
			}
			require.FileExists(t, filepath.Join(w.dir, file))
			again := exec.CommandContext(t.Context(), w.bin, args...) // as on the next day
			again.Dir = w.dir
			w.output(t, again)
		} else {
			require.NotEmpty(t, out)
		}
		return
	}
	require.Len(t, args, 1)
	dry := w.output(t, exec.CommandContext(t.Context(), "make", "--no-print-directory", "-n", "-C", root, args[0]))
	switch args[0] {
	case "help":
		w.output(t, exec.CommandContext(t.Context(), "make", "--no-print-directory", "-C", root, "help"))
	case "demo":
		require.Contains(t, dry, "-o bin/lockstep ./cmd/lockstep\n")
		require.Contains(t, dry, "\nDEMO_SECONDS=60 bin/lockstep demo\n", "without a duration it never ends")
		cmd := exec.CommandContext(t.Context(), w.bin, "demo", "--port", strconv.Itoa(freePorts(t, 16)+1))
		cmd.Env = env("DEMO_SECONDS=2")
		require.Contains(t, w.output(t, cmd), "Equal: offset, leader epoch, timestamp, key, value and headers of every record.")
	}
}

// init gives the command the client files that it names, in a folder that has no configuration yet.
func (w *workshop) init(t *testing.T, args []string) {
	cmd := exec.CommandContext(t.Context(), w.bin, args...)
	cmd.Dir = t.TempDir()
	for flag, brokers := range map[string][]string{"--source": w.source, "--destination": w.dest} {
		file := filepath.Join(cmd.Dir, args[slices.Index(args, flag)+1])
		require.NoError(t, os.WriteFile(file, []byte("bootstrap.servers="+brokers[0]), 0o600))
	}
	w.output(t, cmd)
	c, err := config.Load(filepath.Join(cmd.Dir, "lockstep.yaml"))
	require.NoError(t, err)
	require.Equal(t, "dc1", c.Mirrors[0].Name, "the pages call it so")
}

// serve runs Lockstep until it is ready, looks at its HTTP endpoints, and ends
// it in order.
func (w *workshop) serve(t *testing.T, args []string) {
	w.end()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, w.bin, args...)
	cmd.Dir, cmd.Env = w.dir, env()
	log, err := os.Create(filepath.Join(w.dir, "log"))
	require.NoError(t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	unready := await.Poll{Every: 50 * time.Millisecond}.For(ctx, func(ctx context.Context) error {
		code, body := get(ctx, "http://"+w.admin+"/readyz")
		if code != http.StatusOK && len(ended) > 0 {
			return await.Permanent(errors.Join(errors.New("ended before it was ready"), <-ended))
		}
		return await.Unless(code == http.StatusOK, "not ready: %d %s", code, body)
	})
	said, _ := os.ReadFile(log.Name())
	require.NoError(t, unready, "%s", said)
	for path, want := range map[string]string{"/livez": "ok", "/metrics": "lockstep_ledger_partitions_owned", "/v1/status": "partitions"} {
		code, body := get(ctx, "http://"+w.admin+path)
		require.Equal(t, http.StatusOK, code, path)
		require.Contains(t, body, want, path)
	}
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, <-ended)
}

func get(ctx context.Context, url string) (int, string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err.Error()
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(b)
}
