package groups

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func commitRecord(group, topic string, at int64) *kgo.Record {
	k := kmsg.OffsetCommitKey{Version: 1, Group: group, Topic: topic}
	v := kmsg.OffsetCommitValue{Version: 3, Offset: at}
	return &kgo.Record{Key: k.AppendTo(nil), Value: v.AppendTo(nil)}
}

func TestHintsCauseReads(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.s.feed.running.Store(true)
		reads := func(records ...*kgo.Record) int64 {
			before := r.requests[0][kmsg.OffsetFetch].Load()
			r.s.addHints(records, openCommits{})
			require.NoError(t, r.s.cycle(t.Context(), false))
			return r.requests[0][kmsg.OffsetFetch].Load() - before
		}
		require.Zero(t, reads(commitRecord("g", "in", 10), commitRecord("g", "other", 1), commitRecord("not-g", "in", 1)))
		require.EqualValues(t, 1, reads(commitRecord("g", "in", 11)))
		r.commit(r.a, "g", "in", 0, 11, 0) // the coordinator shows it later than its log
		require.EqualValues(t, 1, reads())
		require.EqualValues(t, 11, r.state("g", "in", 0).DestinationOffset)
		require.Zero(t, reads())
	})
}

// A partition that has missed a Fetch is not read before that Fetch ends, and commits must follow within a second.
func TestIdlePartitionsDoNotHoldUpTheFeed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 4, grouprights.OffsetsTopic)
		waits := make(chan int32, 1)
		r.src.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			r.src.DropControl()
			waits <- req.(*kmsg.FetchRequest).MaxWaitMillis
			return nil, nil, false
		})
		r.s.feed.wanted.Store(true)
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		wg.Go(func() { r.s.o.Clients.Run(ctx) })
		select {
		case ms := <-waits:
			require.Less(t, time.Duration(ms)*time.Millisecond+feedPause+cycleInterval+barrierWait, time.Second)
		case <-ctx.Done():
			t.Fatal("the feed has sent no Fetch")
		}
	})
}

func TestPollingKeepsItsBudget(t *testing.T) {
	var p readSchedule
	now := time.Now()
	for i := range 10_000 {
		p.getOrAdd(fmt.Sprint(i)).offsets = 100
	}
	p.getOrAdd("77").changed = now
	p.sort()
	seen := map[string]bool{}
	for range time.Minute / cycleInterval {
		names := p.poll(now, false)
		require.LessOrEqual(t, 100*len(names), pollBudget+100)
		require.Contains(t, names, "77")
		for _, name := range names {
			seen[name] = true
		}
	}
	require.Len(t, seen, 10_000)
}

func FuzzParseCommit(f *testing.F) {
	r := commitRecord("g", "t", 5)
	f.Add(r.Key, r.Value)
	f.Add([]byte{0, 2, 0, 1, 'g'}, []byte{})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if group, h, ok := parseCommit(key, value); ok {
			require.Contains(t, string(key), group)
			require.Contains(t, string(key), h.key.Topic)
		}
	})
}

// The instance that copies the group's offsets waits for this one's progress, which is published only if there are groups.
func TestTheFirstGroupCountsWhereverItsPartitionsAre(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "in", "out")
		r.s.o.Match = func(group string) bool { return group == "g" }
		r.s.feed.running.Store(true)
		hasGroupsAfter := func(records ...*kgo.Record) bool {
			r.s.addHints(records, openCommits{})
			require.NoError(t, r.s.readDue(t.Context(), syncPass{scope: isMirrored}, false))
			return r.s.hasGroups.Load()
		}
		require.False(t, hasGroupsAfter())
		require.False(t, hasGroupsAfter(commitRecord("excluded", "elsewhere", 1)))
		require.True(t, hasGroupsAfter(commitRecord("g", "elsewhere", 1)))
		require.True(t, hasGroupsAfter())
		r.s.plan.again = true
		require.False(t, hasGroupsAfter(), "the brokers list no such group any more")
	})
}
