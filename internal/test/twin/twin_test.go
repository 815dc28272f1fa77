package twin_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/twin"
)

var today e2e.Binary

func TestMain(m *testing.M) {
	awstest.Isolate()
	code := m.Run()
	today.Remove()
	os.Exit(code)
}

// bench plays histories on one kind of cluster.
type bench struct {
	t   *testing.T
	rig twin.Rig
	// shared says that all histories use the rig's clusters, one after the other. Otherwise each gets new fakes.
	shared bool
	// parallel is the number of histories side by side, and shrink the number of runs for each kind of fault.
	parallel, shrink int
}

func onFakes(t *testing.T, binary *e2e.Binary) *bench {
	t.Helper()
	return &bench{t: t, rig: twin.Rig{Binary: binary.Path(t), Patience: 90 * time.Second}, parallel: 4}
}

func onKafka(t *testing.T, binary *e2e.Binary) *bench {
	t.Helper()
	testkafka.Require(t)
	b := onFakes(t, binary)
	b.shared, b.parallel, b.rig.Broker = true, 1, 1
	for name, address := range map[string]*string{"old": &b.rig.Old, "new": &b.rig.New, "plain": &b.rig.Plain} {
		*address = testkafka.Start(t, testkafka.Options{Name: name}).Bootstrap()
	}
	return b
}

// play runs one history in a subtest, at whose end its processes and files go.
func (b *bench) play(h twin.History) *twin.FaultError {
	f := &twin.FaultError{Kind: "the history has not run"}
	b.t.Run("history", func(t *testing.T) {
		rig := b.rig
		rig.Dir = t.TempDir()
		if b.shared {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			require.NoError(t, rig.Wipe(ctx))
		} else {
			rig.Clusters = twin.Fakes(t)
		}
		f = twin.Run(t, rig, h)
		if keep := os.Getenv("LOCKSTEP_KEEP_LOGS"); f != nil && keep != "" {
			keep = filepath.Join(keep, fmt.Sprintf("twin-%d", time.Now().UnixNano()))
			require.NoError(t, os.CopyFS(keep, os.DirFS(rig.Dir)))
			f.Diary = append(f.Diary, "The logs are in "+keep)
		}
	})
	return f
}

// all fails the test for each history that finds a fault. It shrinks the first history of each kind.
func (b *bench) all(histories []twin.History) {
	var mu sync.Mutex
	kinds, passed := map[string]int{}, len(histories)
	sideBySide(len(histories), b.parallel, func(i int) {
		began := time.Now()
		f := b.play(histories[i])
		if f == nil {
			b.t.Logf("passed in %.0f s: %v", time.Since(began).Seconds(), histories[i])
			return
		}
		mu.Lock()
		passed--
		kinds[f.Kind]++
		runs := b.shrink
		if kinds[f.Kind] > 1 {
			runs = 0
		}
		mu.Unlock()
		h, f := twin.Shrink(histories[i], f, runs, b.play)
		b.t.Errorf("%v\nTWIN_HISTORY='%v'\n%s", f, h, strings.Join(f.Diary, "\n"))
	})
	for kind, n := range kinds {
		b.t.Logf("%d times: %s", n, kind)
	}
	b.t.Logf("%d of %d histories have passed", passed, len(histories))
}

// sideBySide calls f for the numbers below n. Histories mostly wait, so more of them can run at once than
// t.Parallel would allow.
func sideBySide(n, most int, f func(int)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, most)
	for i := range n {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	wg.Wait()
}

func generate(seed uint64, count, steps int) (histories []twin.History) {
	for i := range uint64(count) {
		histories = append(histories, twin.Generate(seed+i, steps))
	}
	return histories
}

func parse(t *testing.T, texts ...string) (histories []twin.History) {
	t.Helper()
	for _, text := range texts {
		h, err := twin.Parse(text)
		require.NoError(t, err)
		histories = append(histories, h)
	}
	return histories
}

func TestTwin(t *testing.T) {
	onFakes(t, &today).all(generate(1, 4, 14))
}

func TestTwinOnKafka(t *testing.T) {
	onKafka(t, &today).all(generate(1, 2, 14))
}
