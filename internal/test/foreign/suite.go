package foreign

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Suite is the compiled test suite of a Kafka client library, which can be run against any bootstrap address. It is built from the
// library's source in the Go module cache.
type Suite struct {
	binary, dir string
}

// FranzSuite builds franz-go's own tests in dir, in the version that golang/go.mod pins.
func FranzSuite(ctx context.Context, dir string) (*Suite, error) {
	from, err := moduleDir()
	if err != nil {
		return nil, err
	}
	if err := testkafka.Run(ctx, from, "go", "mod", "download", "github.com/twmb/franz-go"); err != nil {
		return nil, err
	}
	list := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "github.com/twmb/franz-go")
	list.Dir = from
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("foreign: franz-go's folder: %w", err)
	}
	// The source is copied, because the module cache is read-only, and a module in the cache can't be built as the main module.
	src := filepath.Join(dir, "franz-go")
	if err := os.CopyFS(src, os.DirFS(strings.TrimSpace(string(out)))); err != nil {
		return nil, fmt.Errorf("foreign: copy franz-go: %w", err)
	}
	s := &Suite{binary: filepath.Join(dir, "kgo.test"), dir: filepath.Join(src, "pkg", "kgo")}
	return s, testkafka.Run(ctx, src, "go", "test", "-mod=mod", "-c", "-o", s.binary, "./pkg/kgo")
}

// Outcomes maps each test of a client library's test suite to its result in one run: PASS, FAIL or SKIP.
type Outcomes map[string]string

// Count returns the number of tests with the given outcome.
func (o Outcomes) Count(what string) int { return len(o.Names(what)) }

// Names returns the names of the tests with the given outcome.
func (o Outcomes) Names(what string) []string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(o)) {
		if o[name] == what {
			out = append(out, name)
		}
	}
	return out
}

// Regressions returns the tests that passed in baseline, but did not pass in o.
func (o Outcomes) Regressions(baseline Outcomes) []string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(baseline)) {
		if baseline[name] == "PASS" && o[name] != "PASS" {
			out = append(out, name)
		}
	}
	return out
}

var outcomeRE = regexp.MustCompile(`^--- (PASS|FAIL|SKIP): (\S+) `)

// Run runs the tests whose names match, and writes their output to log. A test that was still running when the process ended counts as
// failed.
func (s *Suite) Run(ctx context.Context, seeds, match string, timeout time.Duration, log io.Writer, env ...string) (Outcomes, error) {
	cmd := testkafka.Command(ctx, s.binary, "-test.v", "-test.run", match, "-test.timeout", timeout.String())
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), append([]string{"KGO_SEEDS=" + seeds, "KGO_LOG_LEVEL=none"}, env...)...)
	r, w := io.Pipe()
	cmd.Stdout, cmd.Stderr = w, w
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("foreign: %w", err)
	}
	ended := make(chan error, 1)
	go func() { err := cmd.Wait(); _ = w.Close(); ended <- err }()
	out := Outcomes{}
	in := bufio.NewScanner(r)
	in.Buffer(nil, 16<<20)
	for in.Scan() {
		_, _ = fmt.Fprintln(log, in.Text())
		if name, ok := strings.CutPrefix(in.Text(), "=== RUN   "); ok && !strings.Contains(name, "/") {
			out[name] = "FAIL"
		}
		if m := outcomeRE.FindStringSubmatch(in.Text()); m != nil {
			out[m[2]] = m[1]
		}
	}
	_ = r.Close() // if a line was too long to scan, the process must not block on the pipe
	err := <-ended
	var exit *exec.ExitError
	if errors.As(err, &exit) { // a test has failed, which the outcomes already show
		err = nil
	}
	return out, errors.Join(err, in.Err())
}
