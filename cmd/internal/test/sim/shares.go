package sim

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

const shareGroup = "sharers"

// beginShares sets the share group to the start of the empty topics. Its config says "latest", so a start that is lost
// shows as a skip.
func (r *run) beginShares() error {
	cl := r.crowd.client("administrator", kgo.SeedBrokers(r.old.cluster.Addr(0)))
	defer cl.Close()
	var starts kadm.Offsets
	for p := range int32(partitions) {
		starts.AddOffset(eventsTopic, p, 0, -1)
		starts.AddOffset(ordersTopic, p, 0, -1)
	}
	answers, err := kadm.NewClient(cl).AlterShareGroupOffsets(r.w.Context(), shareGroup, starts)
	return cmp.Or(err, answers.Error())
}

// share is a member of the share group. It releases some records at first, and counts only those that it accepts.
func (c *crowd) share(ctx context.Context, name string, rnd *rand.Rand) {
	cl := c.client(name, kgo.ShareGroup(shareGroup), kgo.ConsumeTopics(eventsTopic, ordersTopic), kgo.FetchMaxWait(2*time.Second))
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		c.judge(name, fetches)
		backoff.Sleep(ctx, 50*time.Millisecond)
		for r := range fetches.RecordsAll() {
			if r.DeliveryCount() == 1 && rnd.IntN(20) == 0 {
				r.Ack(kgo.AckRelease)
				continue
			}
			c.journal.mu.Lock()
			c.journal.shared = append(c.journal.shared, delivery{string(r.Value), placeOf(r), time.Now()})
			c.journal.mu.Unlock()
			r.Ack(kgo.AckAccept)
		}
	}
}

// shares checks that the share group has got every record at its offset. It reads uncommitted, as is Kafka's default.
func (a *auditor) shares() error {
	wrong, skipped := findings{kind: "a share group gets a record that the log lacks"}, findings{kind: "a share group skips a record"}
	missing := maps.Clone(a.shown)
	for _, d := range a.journal.shared {
		switch w := a.journal.writes[d.value]; {
		case a.shown[d.place] == d.value:
			if _, first := missing[d.place]; !first {
				a.excuses["a share group has got a record again"]++
			}
			delete(missing, d.place)
		case w != nil && (w.fate == aborted || w.fate == denied || w.fate == unknown && w.topic == ordersTopic):
		case w != nil && cmp.Or(a.lossAt(d.at), a.lossAt(w.told)) != nil: // it may get a record long before the commit
			a.excuses["a consumer has read a record that was lost with the source"]++
		case w != nil && a.lossBefore(d.at) != nil && slices.Contains(a.lossBefore(d.at).assured.Whole, w.topic):
			// The report's time is about other topics, and the rule for protected ones has judged the record.
			a.excuses["a consumer has read a record that was lost with the source"]++
		default:
			wrong.add("at %s it gets %q at %v, where the log has %q; that is %v", clock(d.at), d.value, d.place, a.shown[d.place], w)
		}
	}
	for at, value := range missing {
		switch {
		case at.topic == outputTopic:
		case a.primed(at):
			a.excuses["kfake gives a share group no records from a start below the log's"]++
		default:
			skipped.add("%v at %v", a.journal.writes[value], at)
		}
	}
	return cmp.Or(wrong.err(), skipped.err())
}

// primed reports whether a stop has written and deleted filler in a partition (W20). A broker then moves a share group's start
// up. kfake locks the first records without sending them, until it gives them up.
func (a *auditor) primed(at place) bool {
	p := a.new.cluster.PartitionInfo(at.topic, at.partition)
	return !a.Has("same") && p != nil && p.LogStartOffset > 0
}
