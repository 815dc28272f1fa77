//go:build kafka

package e2e_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// The tests of the main job on real Kafka. They share the binary, and many of them two brokers. Each begins with clusters
// that have no ledger.
var (
	kafka  testkafka.Pair
	binary e2e.Binary
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	code := kafka.Main(m)
	binary.Remove()
	os.Exit(code)
}

func destination(t *testing.T, brokers int) *testkafka.Cluster {
	t.Helper()
	return testkafka.Start(t, testkafka.Options{Name: "destination", Brokers: brokers})
}

// sharedSource and sharedDestination are emptied brokers, for a test that doesn't reconfigure them, and that can bear the
// transactional ids of the tests before. Nothing else may use them until the test ends.
func sharedSource(t *testing.T) *testkafka.Cluster {
	t.Helper()
	return emptied(t, kafka.Source(t), "source")
}

func sharedDestination(t *testing.T) *testkafka.Cluster {
	t.Helper()
	return emptied(t, kafka.Destination(t), "destination")
}

func emptied(t *testing.T, c *testkafka.Cluster, name string) *testkafka.Cluster {
	t.Helper()
	if err := content.Wipe(t.Context(), c.Bootstrap()); err != nil {
		t.Logf("the shared %s can't be emptied, so the test gets its own: %v", name, err)
		return testkafka.Start(t, testkafka.Options{Name: name})
	}
	return c
}

// withTimeout bounds a test: by three times d, which is ample on a machine that has nothing else to do.
func withTimeout(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*d)
	t.Cleanup(cancel)
	return ctx
}
