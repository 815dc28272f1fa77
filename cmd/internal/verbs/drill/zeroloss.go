package drill

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// A partition's safe offset is the offset up to which both clusters have its records. With zero_loss, the instances store safe offsets in
// the zero-loss journal, for a drill's stand-ins as for protected topics. The drill writes directly to the brokers, so no front holds its
// acknowledgements back. Therefore the drill itself waits until the safe offsets have passed its writes.

// protectedWrites is the number of writes for which the drill measures the delay that zero_loss adds.
const protectedWrites = 21

func (d *drill) measureZeroLoss(ctx context.Context) (string, error) {
	var topics []zeroloss.TopicProtection
	err := retry(ctx, func() error {
		if !d.Journal.Read(func(s *zeroloss.State) { topics = s.Topics(zeroloss.LedgerFacts{}) }) {
			return fmt.Errorf("the journal of zero_loss can't be read: %w", d.Journal.Err())
		}
		if i := slices.IndexFunc(topics, func(t zeroloss.TopicProtection) bool { return !t.Protected }); i >= 0 {
			return problem.Errorf("topic %s is not protected: %s says why", topics[i].Name, problem.Run("status"))
		}
		if len(topics) == 0 {
			return problem.Errorf("no topic is protected: %s says why", problem.Run("status"))
		}
		return nil
	})
	var waits []time.Duration
	for err == nil && len(waits) < protectedWrites {
		err = d.produce(ctx, 1)
		if err != nil {
			break
		}
		acknowledged := time.Now()
		err = d.Journal.Await(ctx, func(s *zeroloss.State) bool {
			return !slices.ContainsFunc(d.logs, func(l *expectedLog) bool { return s.Part(partkey.Of(l.topic, l.partition)).Safe < l.end })
		})
		waits = append(waits, time.Since(acknowledged).Round(time.Millisecond))
	}
	if err != nil {
		return "", err
	}
	slices.Sort(waits)
	return fmt.Sprintf("%s protected; zero_loss adds %v to a typical write at this site, and %v to the slowest of %d",
		plural.Of(len(topics), "topic"), waits[len(waits)/2], waits[len(waits)-1], len(waits)), nil
}

// highestSafeOffset returns the offset up to which a front could have acknowledged a stand-in partition's records under zero_loss. It
// returns 0 without zero_loss.
func (d *drill) highestSafeOffset(l *expectedLog) (end int64) {
	if d.Journal != nil {
		d.Journal.Read(func(s *zeroloss.State) { end = s.Part(partkey.Of(l.topic, l.partition)).MaxSafe })
	}
	return end
}
