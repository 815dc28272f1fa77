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

// With zero_loss, the stand-ins' owners mark them in the journal as they do protected topics. The drill writes past the fronts,
// so it waits for those marks itself.

// protectedWrites is how many writes are timed.
const protectedWrites = 21

func (d *drill) protect(ctx context.Context) (string, error) {
	var topics []zeroloss.TopicProtection
	err := until(ctx, func() error {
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
		d.Journal.Prefetch() // as a front does
		err = d.Journal.Await(ctx, func(s *zeroloss.State) bool {
			return !slices.ContainsFunc(d.logs, func(l *log) bool { return s.Part(partkey.Of(l.topic, l.partition)).Safe < l.end })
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

// released returns how far a front could have acknowledged a stand-in's records under zero_loss.
func (d *drill) released(l *log) (end int64) {
	if d.Journal != nil {
		d.Journal.Read(func(s *zeroloss.State) { end = s.Part(partkey.Of(l.topic, l.partition)).MaxSafe })
	}
	return end
}
