package switched

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// coordinatorTimeout bounds each query to the transaction coordinators. Only transactional producers wait for these queries.
const coordinatorTimeout = 3 * time.Second

// Coordinators is a client for one cluster's transaction coordinators, with Lockstep's own login. Around a switch, the proxy uses it to
// look up which producer has a transactional id, and whether its transaction is open.
type Coordinators struct {
	Client func() *kgo.Client
	Go     func(func(context.Context)) bool // Go runs a function on a goroutine that the proxy owns, unless the proxy has shut down.
	Log    *slog.Logger
}

// describe returns the coordinators' entries for the given transactional ids, or for all ids if none is given. It leaves out ids that the
// cluster doesn't know.
func (c Coordinators) describe(ctx context.Context, ids ...string) (map[string]*producers.Holder, error) {
	ctx, cancel := context.WithTimeout(ctx, coordinatorTimeout)
	defer cancel()
	all, err := kadm.NewClient(c.Client()).DescribeTransactions(ctx, ids...)
	if err != nil {
		return nil, err
	}
	found := make(map[string]*producers.Holder, len(all))
	for id, t := range all {
		if errors.Is(t.Err, kerr.TransactionalIDNotFound) {
			continue
		}
		if t.Err != nil {
			return nil, t.Err
		}
		found[id] = &producers.Holder{
			ProducerID:    t.ProducerID,
			Epoch:         t.ProducerEpoch,
			State:         t.State,
			StartMillis:   t.StartTimestamp,
			TimeoutMillis: t.TimeoutMillis,
		}
	}
	return found, nil
}

// TxnIDSnapshot lists which producer had each transactional id of one cluster at a switch. The proxy uses it to recognise the producers
// that have moved. The snapshot is taken while none of the front's clients can initialise a transactional id on that cluster.
type TxnIDSnapshot struct {
	coordinators Coordinators
	done         atomic.Bool
	holders      map[string]*producers.Holder // set before done; nil if the cluster did not describe its ids
}

// StartTxnIDSnapshot begins to read a cluster's transactional ids in the background, and returns at once.
func StartTxnIDSnapshot(coordinators Coordinators) *TxnIDSnapshot {
	c := &TxnIDSnapshot{coordinators: coordinators}
	coordinators.Go(func(ctx context.Context) {
		var err error
		c.holders, err = coordinators.describe(ctx)
		if err != nil && ctx.Err() == nil {
			coordinators.Log.Info("the cluster did not describe its transactional ids, "+
				"so a transactional producer that returns to a cluster may need a restart", "err", err)
		}
		c.done.Store(true)
	})
	return c
}

func (c *TxnIDSnapshot) pending() bool { return c != nil && !c.done.Load() }

func (c *TxnIDSnapshot) known() bool { return c != nil && c.holders != nil }
