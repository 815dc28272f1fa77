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

// coordinatorWait bounds each question to the coordinators. Only transactional producers wait for the answer.
const coordinatorWait = 3 * time.Second

// Coordinators reaches one cluster's transaction coordinators. It only reads, with Lockstep's own login.
type Coordinators struct {
	Client func() *kgo.Client
	Go     func(func(context.Context)) bool // runs a function on a goroutine that the proxy owns, unless it has ended
	Log    *slog.Logger
}

// describe returns the holders of some transactional ids, or of all if none is named. It leaves out ids that the
// cluster doesn't know.
func (c Coordinators) describe(ctx context.Context, ids ...string) (map[string]*producers.Holder, error) {
	ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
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

// Census says who held a cluster's transactional ids while no client of the front could change that.
type Census struct {
	of      Coordinators
	done    atomic.Bool
	holders map[string]*producers.Holder // set before done; nil if the cluster did not tell
}

// TakeCensus begins a census and returns at once.
func TakeCensus(of Coordinators) *Census {
	c := &Census{of: of}
	of.Go(func(ctx context.Context) {
		var err error
		c.holders, err = of.describe(ctx)
		if err != nil && ctx.Err() == nil {
			of.Log.Info("the cluster did not describe its transactional ids, "+
				"so a transactional producer that returns to a cluster may need a restart", "err", err)
		}
		c.done.Store(true)
	})
	return c
}

func (c *Census) pending() bool { return c != nil && !c.done.Load() }

func (c *Census) known() bool { return c != nil && c.holders != nil }
