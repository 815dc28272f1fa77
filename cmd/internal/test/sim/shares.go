package sim

import (
	"cmp"
	"context"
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
	// kfake's brokers share their locks. If the member closed its idle connection to a former leader, that one would release the
	// records that it holds at the present one.
	cl := c.client(name, kgo.ShareGroup(shareGroup), kgo.ConsumeTopics(eventsTopic, ordersTopic),
		kgo.FetchMaxWait(2*time.Second), kgo.ConnIdleTimeout(15*time.Minute))
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		c.judge(name, fetches)
		polled := time.Now()
		backoff.Sleep(ctx, 50*time.Millisecond)
		for r := range fetches.RecordsAll() {
			if r.DeliveryCount() == 1 && rnd.IntN(20) == 0 {
				r.Ack(kgo.AckRelease)
				continue
			}
			c.journal.mu.Lock()
			c.journal.shared = append(c.journal.shared, delivery{string(r.Value), placeOf(r), polled, r.DeliveryCount()})
			c.journal.mu.Unlock()
			r.Ack(kgo.AckAccept)
		}
	}
}

// shareLook has the values that the share group was done with at a time.
type shareLook struct {
	at   time.Time
	done map[string]bool
}

// lookAtShares notes the records that lie below the share group's start on each of some clusters.
func (r *run) lookAtShares(sites ...*site) {
	var done map[string]bool
	for _, s := range sites {
		below := map[string]bool{}
		for _, topic := range []string{eventsTopic, ordersTopic} {
			for p := range int32(partitions) {
				start := s.cluster.ShareStart(shareGroup, topic, p)
				for _, record := range s.cluster.Stored(topic, p) { // of a record that is there twice, the later one counts
					value := string(record.Value)
					switch {
					case record.Offset >= start:
						below[value] = false
					case done == nil:
						below[value] = true // This is the first of the clusters.
					default:
						// It must be below the start on the earlier clusters too. But one that was cut here and imported there
						// may be on these disks only as the record that was cut.
						below[value] = done[value] && !r.exported[value]
					}
				}
			}
		}
		done = below
	}
	r.shareLooks = append(r.shareLooks, shareLook{time.Now(), done})
}

// shareSession is how long the members that a step has left behind on a cluster keep their partitions, with a heartbeat's delay. The
// group rebalances when they expire, and its members then give back what they have not acknowledged.
const shareSession = 50 * time.Second

// mayComeAgain reports whether a record may be delivered a second time. Something must have happened since the first, and the
// brokers must not have been done with it.
func (a *auditor) mayComeAgain(first, again delivery) bool {
	if len(a.weather.between(first.at.Add(-shareSession), again.at, anyStep)) == 0 {
		return false
	}
	for _, look := range slices.Backward(a.shareLooks) {
		if look.at.Before(again.at) {
			return !look.done[again.value] || again.count < first.count // an earlier delivery may arrive later
		}
	}
	return true
}

// beganAtTheEnd reports whether a record was written before the share group came to a cluster that had no start for it. A green
// verdict promises that start.
func (a *auditor) beganAtTheEnd(at place, w *write) bool {
	return w != nil && slices.ContainsFunc(a.losses, func(l *loss) bool {
		return l.unready && slices.Contains(l.unstarted, at.log()) && w.sent.Before(l.left.Add(recovery))
	})
}

// shares checks that the share group has got every record at its offset. It reads uncommitted, as is Kafka's default.
func (a *auditor) shares() error {
	wrong := findings{kind: "a share group gets a record that the log lacks"}
	skipped := findings{kind: "a share group skips a record"}
	repeated := findings{kind: "a share group gets a record that it was done with"}
	got := map[place]delivery{}
	for _, d := range a.journal.shared {
		switch w := a.journal.writes[d.value]; {
		case a.shown[d.place] == d.value:
			if first, again := got[d.place]; again && a.mayComeAgain(first, d) {
				a.excuses["a share group has got a record again that the brokers were not done with"]++
			} else if again {
				repeated.add("%v at %s and at %s", w, clock(first.at), clock(d.at))
			}
			got[d.place] = d
		case w != nil && mayBeAborted(w):
			// The group has Kafka's default share.isolation.level, read_uncommitted, so it gets aborted records too.
		case w != nil && (a.readBeforeLoss(d, d.at) || a.readBeforeLoss(d, w.told)): // it may get a record long before the commit
			a.excuses["a consumer has read a record that was lost with the source"]++
		default:
			wrong.add("at %s it gets %q at %v, where the log has %q; that is %v", clock(d.at), d.value, d.place, a.shown[d.place], w)
		}
	}
	for at, value := range a.shown {
		switch _, ok := got[at]; {
		case ok || at.topic == outputTopic:
		case a.beganAtTheEnd(at, a.journal.writes[value]):
			a.excuses["a share group has lost its first start with a source that was not ready for a failover"]++
		default:
			skipped.add("%v at %v", a.journal.writes[value], at)
		}
	}
	return cmp.Or(wrong.err(), skipped.err(), repeated.err())
}

// mayBeAborted reports whether a record of the share group's topics is part of a transaction that is not known to have committed.
func mayBeAborted(w *write) bool {
	if w.fate == aborted || w.fate == denied {
		return true
	}
	return w.fate == unknown && w.topic == ordersTopic // The transactional producers write to this topic.
}
