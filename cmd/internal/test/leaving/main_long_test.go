//go:build long

package leaving

import (
	"context"
	"os"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// The tests share both clusters and the ledger. Each has its own topics, and runs its own Lockstep.
var (
	kafka  testkafka.Pair
	binary = e2e.Binary{WithoutCommit: true}
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	kafka.DestinationOptions.Props = map[string]string{
		// The tests wait for retention, which by default runs every 5 minutes.
		"log.retention.check.interval.ms": "2000", "log.initial.task.delay.ms": "0", "broker.session.timeout.ms": "60000",
		"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true",
	}
	kafka.SourceOptions.Props = kafka.DestinationOptions.Props // a broker that is fenced raises the leader epochs
	code := kafka.Main(m)
	binary.Remove()
	os.Exit(code)
}

func between(src, dst *testkafka.Cluster) Env {
	return Env{
		program: &binary,
		Setup: e2e.Setup{
			Older:                e2e.WithoutFront,
			Source:               src,
			Destination:          dst,
			SourceBootstrap:      src.Bootstrap(),
			DestinationBootstrap: dst.Bootstrap(),
		},
	}
}

// newSite stands between the shared clusters.
func newSite(t *testing.T, topics string) (context.Context, *migration) {
	ctx, s, _ := newMigration(t, between(kafka.Source(t), kafka.Destination(t)), topics, 1)
	return ctx, s
}
