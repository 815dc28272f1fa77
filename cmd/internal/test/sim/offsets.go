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

// These are the offsets that must not go back.
const (
	highWatermark = "the high watermark"
	stableOffset  = "the last stable offset"
	ownOffset     = "the application's committed offset"
	position      = "a consumer's position"
)

// fall is an offset that has gone back for a client.
type fall struct {
	what      string
	from      int64
	to        place
	since, at time.Time // when the client asked for the higher one, and when it got the lower one
}

func (f fall) String() string {
	return fmt.Sprintf("%s falls from %d to %v between %s and %s", f.what, f.from, f.to, clock(f.since), clock(f.at))
}

// falls is safe for concurrent use.
type falls struct {
	mu  sync.Mutex
	all []fall
}

func (f *falls) add(x fall) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all = append(f.all, x)
}

// watch asks for one kind of offset again and again, as a lag monitor does. It has the id of a client, so that it moves with that.
func (c *crowd) watch(ctx context.Context, name string, rnd *rand.Rand, kinds ...string) {
	cl := c.client(name)
	defer cl.Close()
	type key struct {
		what string
		place
	}
	last := map[key]fall{}
	for c.pause(rnd) {
		what, asked := kinds[rnd.IntN(len(kinds))], time.Now()
		for _, at := range askOffsets(ctx, cl, what) {
			k := key{what, at.log()}
			if f, told := last[k]; told && at.offset < f.from {
				f.to, f.at = at, time.Now()
				c.falls.add(f)
			}
			last[k] = fall{what: what, from: at.offset, since: asked}
		}
	}
}

// askOffsets returns those that it was told without an error.
func askOffsets(ctx context.Context, cl *kgo.Client, what string) (told []place) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if what == ownOffset {
		q := kmsg.NewPtrOffsetFetchRequest()
		q.Group = applicationGroup
		answer, err := q.RequestWith(ctx, cl)
		if err != nil || answer.ErrorCode != 0 {
			return nil
		}
		for _, t := range answer.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					told = append(told, place{t.Topic, p.Partition, p.Offset})
				}
			}
		}
		return told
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
					told = append(told, place{t.Topic, p.Partition, p.Offset})
				}
			}
		}
	}
	return told
}

// noteCut notes an error of a poll if it tells of a cut, and reports whether it does.
func (c *crowd) noteCut(name string, err error) bool {
	cut, ok := errors.AsType[*kgo.ErrDataLoss](err)
	if ok {
		c.Note("%s: %v", name, err)
		c.falls.add(fall{what: position, from: cut.ConsumedTo, to: place{cut.Topic, cut.Partition, cut.ResetTo}, at: time.Now()})
	}
	return ok
}

// offsets checks that an offset goes back only at a loss, and only as far as that has taken records.
func (a *auditor) offsets() error {
	a.falls.mu.Lock()
	defer a.falls.mu.Unlock()
	needless := findings{kind: "an offset goes back although nothing was lost"}
	deep := findings{kind: "an offset goes back further than the loss"}
	for _, f := range a.falls.all {
		across := slices.DeleteFunc(slices.Clone(a.losses), func(l *loss) bool {
			switch {
			case f.at.Before(l.began):
				return true // The offset went back before this loss.
			case !l.until.IsZero() && f.since.After(l.until):
				return true // The client asked for the higher offset when the lost cluster no longer took writes.
			case !l.lingers && f.since.After(l.left):
				return true // It asked after the clients had left the lost cluster, which served none of them any more.
			}
			return false
		})
		explains := func(l *loss) bool {
			if f.what == ownOffset {
				// A committed offset may also go back to the one that both clusters had reached.
				return f.to.offset >= min(l.carried[f.to.partition], a.keptBy(l, f.to).end)
			}
			return f.to.offset >= a.keptBy(l, f.to).end
		}
		switch {
		case slices.ContainsFunc(across, explains):
			a.excuses["an offset goes back by what was lost with the source"]++
		case len(across) == 0:
			needless.add("%v", f)
		default:
			deep.add("%v; %s", f, a.said())
		}
	}
	return cmp.Or(needless.err(), deep.err())
}
