package e2e

import (
	"context"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
)

// Verify runs the comparison of `lockstep verify` in the test's process. The test fails unless the destination has exactly the source's
// records. If no topics are given, Verify compares all topics that are not internal.
func (l *Lockstep) Verify(ctx context.Context, topics ...string) verify.Report {
	l.t.Helper()
	r, err := verify.Run(ctx, verify.Options{
		Source:      []kgo.Opt{kgo.SeedBrokers(strings.Split(l.setup.Source.Bootstrap(), ",")...)},
		Destination: []kgo.Opt{kgo.SeedBrokers(l.CopyAddr())},
		Topics:      topics,
		CaughtUp:    true,
	})
	if err != nil {
		l.t.Fatalf("verify: %v\n%s", err, l.LogTail(40))
	}
	for i := range r.Partitions {
		p := &r.Partitions[i]
		switch {
		case p.Difference != nil:
			l.t.Errorf("verify: %s", p.Difference)
		case p.Error != "":
			l.t.Errorf("verify: %s, partition %d: %s", p.Topic, p.Partition, p.Error)
		case p.DestinationAborted > 0:
			l.t.Errorf("verify: %s, partition %d: %d aborted batches on the destination", p.Topic, p.Partition, p.DestinationAborted)
		}
		l.t.Logf("verify: %s, partition %d: %d records, batches %d whole, %d by records, %d epochs, %v %d",
			p.Topic, p.Partition, p.Records, p.ByBatch, p.ByRecord, p.Epochs, p.Notes, p.OneSided)
	}
	if l.t.Failed() {
		l.t.Fatalf("%s", l.LogTail(40))
	}
	return r
}
