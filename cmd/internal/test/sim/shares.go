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

// initShareGroup sets the share group's start offsets to the beginning of the empty topics. The group's reset strategy is "latest", so a
// lost start offset is detected as skipped records.
func (r *run) initShareGroup() error {
	cl := r.workload.client("administrator", kgo.SeedBrokers(r.old.cluster.Addr(0)))
	defer cl.Close()
	var starts kadm.Offsets
	for p := range int32(partitions) {
		starts.AddOffset(eventsTopic, p, 0, -1)
		starts.AddOffset(ordersTopic, p, 0, -1)
	}
	results, err := kadm.NewClient(cl).AlterShareGroupOffsets(r.w.Context(), shareGroup, starts)
	return cmp.Or(err, results.Error())
}

// runShareMember runs one member of the share group. It releases some records at their first delivery, and stores only the records that it
// accepts.
func (c *workload) runShareMember(ctx context.Context, name string, rnd *rand.Rand) {
	// In kfake, all brokers share one set of record locks. If the member closed its idle connection to a former leader, that broker would
	// release the records that the member has acquired from the current leader.
	cl := c.client(name, kgo.ShareGroup(shareGroup), kgo.ConsumeTopics(eventsTopic, ordersTopic),
		kgo.FetchMaxWait(2*time.Second), kgo.ConnIdleTimeout(15*time.Minute))
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		c.checkPollErrors(name, fetches)
		polled := time.Now()
		backoff.Sleep(ctx, 50*time.Millisecond)
		for r := range fetches.RecordsAll() {
			if r.DeliveryCount() == 1 && rnd.IntN(20) == 0 {
				r.Ack(kgo.AckRelease)
				continue
			}
			c.observed.mu.Lock()
			c.observed.shareDeliveries = append(c.observed.shareDeliveries, delivery{
				string(r.Value), locationOf(r), polled, r.DeliveryCount(),
			})
			c.observed.mu.Unlock()
			r.Ack(kgo.AckAccept)
		}
	}
}

// shareSnapshot holds the values of the records that were below the share group's start offsets at one time. The audit uses it to check
// that these records were not delivered again.
type shareSnapshot struct {
	at   time.Time
	done map[string]bool
}

// snapshotShares stores which records are below the share group's start offset on all the given sites.
func (r *run) snapshotShares(sites ...*site) {
	var done map[string]bool
	for _, s := range sites {
		below := map[string]bool{}
		for _, topic := range []string{eventsTopic, ordersTopic} {
			for p := range int32(partitions) {
				start := s.cluster.ShareStart(shareGroup, topic, p)
				for _, record := range s.cluster.Stored(topic, p) { // if a value occurs twice, the later record decides
					value := string(record.Value)
					switch {
					case record.Offset >= start:
						below[value] = false
					case done == nil:
						below[value] = true // This is the first of the clusters.
					default:
						// The record must be below the start offset on the earlier clusters too. An exported record doesn't count: if it
						// was truncated here and imported on the other cluster, these disks may have only the truncated record.
						below[value] = done[value] && !r.exported[value]
					}
				}
			}
		}
		done = below
	}
	r.shareSnapshots = append(r.shareSnapshots, shareSnapshot{time.Now(), done})
}

// shareSession is how long members that a step has left behind on a cluster keep their partitions, including a heartbeat's delay. When
// their sessions expire, the group rebalances, and its members release the records that they have not acknowledged.
const shareSession = 50 * time.Second

// mayRedeliver reports whether the share group may receive a record a second time. A step must have disturbed the clients since shortly
// before the first delivery. Also, the record must not have been below the group's start offset.
func (a *auditor) mayRedeliver(first, again delivery) bool {
	if len(a.disturbances.between(first.at.Add(-shareSession), again.at, anyStep)) == 0 {
		return false
	}
	for _, snapshot := range slices.Backward(a.shareSnapshots) {
		if snapshot.at.Before(again.at) {
			return !snapshot.done[again.value] || again.count < first.count // an earlier delivery may arrive later
		}
	}
	return true
}

// beganAtTheEnd reports whether w was written before the share group moved to a cluster that had no start offset for the group. This is
// only accepted if the verdict was not green, because a green verdict guarantees that the start offset is copied.
func (a *auditor) beganAtTheEnd(at location, w *write) bool {
	return w != nil && slices.ContainsFunc(a.losses, func(l *loss) bool {
		return l.unready && slices.Contains(l.noShareStart, at.partitionKey()) && w.sent.Before(l.movedAt.Add(recoveryTime))
	})
}

// checkShares checks that the share group has received every record at its offset. The group also reads uncommitted records, which is
// Kafka's default.
func (a *auditor) checkShares() error {
	wrong := violations{kind: "a share group gets a record that the log lacks"}
	skipped := violations{kind: "a share group skips a record"}
	repeated := violations{kind: "a share group gets a record that it was done with"}
	got := map[location]delivery{}
	for _, d := range a.observed.shareDeliveries {
		switch w := a.observed.writes[d.value]; {
		case a.shown[d.location] == d.value:
			if first, again := got[d.location]; again && a.mayRedeliver(first, d) {
				a.excuses["a share group has got a record again that the brokers were not done with"]++
			} else if again {
				repeated.add("%v at %s and at %s", w, formatTime(first.at), formatTime(d.at))
			}
			got[d.location] = d
		case w != nil && mayBeAborted(w):
			// The group has Kafka's default share.isolation.level, read_uncommitted, so it gets aborted records too.
		case w != nil && (a.readBeforeLoss(d, d.at) || a.readBeforeLoss(d, w.outcomeAt)):
			// the group may receive a record long before its transaction commits
			a.excuses["a consumer has read a record that was lost with the source"]++
		default:
			wrong.add("at %s it gets %q at %v, where the log has %q; that is %v",
				formatTime(d.at), d.value, d.location, a.shown[d.location], w)
		}
	}
	for at, value := range a.shown {
		switch _, ok := got[at]; {
		case ok || at.topic == outputTopic:
		case a.beganAtTheEnd(at, a.observed.writes[value]):
			a.excuses["a share group has lost its first start with a source that was not ready for a failover"]++
		default:
			skipped.add("%v at %v", a.observed.writes[value], at)
		}
	}
	return cmp.Or(wrong.err(), skipped.err(), repeated.err())
}

// mayBeAborted reports whether a record of the share group's topics is part of a transaction that is not known to have committed.
func mayBeAborted(w *write) bool {
	if w.outcome == aborted || w.outcome == denied {
		return true
	}
	return w.outcome == unknown && w.topic == ordersTopic // The transactional producers write to this topic.
}
