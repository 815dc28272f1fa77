package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// These are the kinds of offsets that must not decrease.
const (
	highWatermark = "the high watermark"
	stableOffset  = "the last stable offset"
	appOffset     = "the application's committed offset"
	position      = "a consumer's position"
)

// regression describes a case in which a client saw an offset decrease, such as a high watermark or a committed offset. The audit accepts
// it only if a lost source explains it.
type regression struct {
	what      string
	from      int64
	to        location
	since, at time.Time // when the client requested the higher offset, and when it received the lower offset
}

func (f regression) String() string {
	return fmt.Sprintf("%s falls from %d to %v between %s and %s", f.what, f.from, f.to, formatTime(f.since), formatTime(f.at))
}

// regressionList collects the cases in which a client saw an offset decrease, for the final audit. It is safe for concurrent use.
type regressionList struct {
	mu  sync.Mutex
	all []regression
}

func (f *regressionList) add(x regression) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all = append(f.all, x)
}

// monitorOffsets requests the given kinds of offsets repeatedly, as a lag monitor does, and stores each decrease. It uses the client id of
// another client, so that it moves in the same wave as that client.
func (c *workload) monitorOffsets(ctx context.Context, name string, rnd *rand.Rand, kinds ...string) {
	cl := c.client(name)
	defer cl.Close()
	type key struct {
		what string
		location
	}
	last := map[key]regression{}
	for c.randomDelay(rnd) {
		what, requested := kinds[rnd.IntN(len(kinds))], time.Now()
		for _, at := range fetchOffsets(ctx, cl, what) {
			k := key{what, at.partitionKey()}
			if f, seen := last[k]; seen && at.offset < f.from {
				f.to, f.at = at, time.Now()
				c.regressions.add(f)
			}
			last[k] = regression{what: what, from: at.offset, since: requested}
		}
	}
}

// fetchOffsets requests one kind of offset, and returns the offsets of the partitions that had no error.
func fetchOffsets(ctx context.Context, cl *kgo.Client, what string) (offsets []location) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if what == appOffset {
		q := kmsg.NewPtrOffsetFetchRequest()
		q.Group = applicationGroup
		resp, err := q.RequestWith(ctx, cl)
		if err != nil || resp.ErrorCode != 0 {
			return nil
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					offsets = append(offsets, location{t.Topic, p.Partition, p.Offset})
				}
			}
		}
		return offsets
	}
	q := kmsg.NewPtrListOffsetsRequest()
	if what == stableOffset {
		q.IsolationLevel = 1
	}
	for _, topic := range topics() {
		t := kmsg.ListOffsetsRequestTopic{Topic: topic}
		for p := range int32(partitions) {
			t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, Timestamp: -1})
		}
		q.Topics = append(q.Topics, t)
	}
	for _, shard := range cl.RequestSharded(ctx, q) {
		if shard.Err != nil {
			continue
		}
		for _, t := range shard.Resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					offsets = append(offsets, location{t.Topic, p.Partition, p.Offset})
				}
			}
		}
	}
	return offsets
}

// trackTruncation reports whether a poll's error says that the log was truncated. If so, it stores the decrease of the consumer's position.
func (c *workload) trackTruncation(name string, err error) bool {
	dataLoss, ok := errors.AsType[*kgo.ErrDataLoss](err)
	if ok {
		c.Logf("%s: %v", name, err)
		c.regressions.add(regression{
			what: position,
			from: dataLoss.ConsumedTo,
			to:   location{dataLoss.Topic, dataLoss.Partition, dataLoss.ResetTo},
			at:   time.Now(),
		})
	}
	return ok
}

// checkOffsets checks that offsets have decreased only when a source was lost, and only by the records that were lost.
func (a *auditor) checkOffsets() error {
	a.regressions.mu.Lock()
	defer a.regressions.mu.Unlock()
	needless := violations{kind: "an offset goes back although nothing was lost"}
	deep := violations{kind: "an offset goes back further than the loss"}
	for _, f := range a.regressions.all {
		across := slices.DeleteFunc(slices.Clone(a.losses), func(l *loss) bool {
			switch {
			case f.at.Before(l.began):
				return true // The offset went back before this loss.
			case !l.closedAt.IsZero() && f.since.After(l.closedAt):
				return true // The client requested the higher offset after the lost cluster had stopped accepting writes.
			case !l.keptServing && f.since.After(l.movedAt):
				// The client requested the higher offset after the move, when the lost cluster no longer served any client.
				return true
			}
			return false
		})
		explains := func(l *loss) bool {
			if f.what == appOffset {
				// A committed offset may also go back to the committed offset that both clusters had reached.
				return f.to.offset >= min(l.commonOffsets[f.to.partition], a.survivorsOf(l, f.to).end)
			}
			return f.to.offset >= a.survivorsOf(l, f.to).end
		}
		switch {
		case slices.ContainsFunc(across, explains):
			a.excuses["an offset goes back by what was lost with the source"]++
		case len(across) == 0:
			needless.add("%v", f)
		default:
			deep.add("%v; %s", f, a.describeLosses())
		}
	}
	return cmp.Or(needless.err(), deep.err())
}
