package sim

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// This file finds the lost source that explains a missing or repeated record. It takes the facts from the clusters' disks and the clients'
// observations, and not from Lockstep.

// lossSnapshot holds facts about the two clusters at the time when the source was lost, which the simulation has gathered without asking
// Lockstep. The audit uses them to decide which missing or repeated records the loss explains.
type lossSnapshot struct {
	// keptServing is true if the lost cluster was only cut off from the other site, and kept serving its clients.
	keptServing bool
	// wipedValues holds the record values that were on the lost cluster when its disks were wiped.
	wipedValues map[string]bool
	// commonOffsets holds, for each partition, the application's committed offset that both clusters had reached.
	commonOffsets [partitions]int64
	// noShareStart lists the partitions for which only the lost cluster had a start offset of the share group.
	noShareStart []location
}

// takeSnapshot stores in l the state of the clusters at the moment of the loss.
func (r *run) takeSnapshot(l *loss) {
	l.keptServing = r.Steps[r.step-1].Verb == "sever"
	for p := range int32(partitions) {
		l.commonOffsets[p] = min(r.old.committedOffsets()[p], r.new.committedOffsets()[p])
		for _, topic := range []string{eventsTopic, ordersTopic} {
			if r.other(r.home(readersWave)).cluster.ShareStart(shareGroup, topic, p) < 0 {
				l.noShareStart = append(l.noShareStart, location{topic, p, 0}.partitionKey())
			}
		}
	}
	r.snapshotShares(r.old, r.new)
}

// wipeDisks empties the cluster of s. It first stores the cluster's record values in each loss whose records have not been restored yet.
func (r *run) wipeDisks(ctx context.Context, s *site) {
	disks := map[string]bool{}
	for _, topic := range topics() {
		for p := range int32(partitions) {
			for _, record := range s.cluster.Stored(topic, p) {
				disks[string(record.Value)] = true
			}
		}
	}
	for _, l := range r.losses {
		if l.closedAt.IsZero() && l.wipedValues == nil {
			l.wipedValues = disks
		}
	}
	r.bounds.wipe(ctx, s)
}

// survivors summarises the records of one partition that were acknowledged before the source was lost, and that survived the failover. It
// holds their latest send time and their end offset. No earlier record may be missing.
type survivors struct {
	sent time.Time // when the latest surviving record was sent
	end  int64
}

// survivorsOf returns the summary of the records in the partition of at that survived the loss l. A loss removes only the end of a log, so
// all earlier records must have survived too.
func (a *auditor) survivorsOf(l *loss, at location) survivors {
	if a.survivors[l] == nil {
		all := map[location]survivors{}
		for value, w := range a.observed.writes {
			if w.outcome != acknowledged || !w.outcomeAt.Before(l.began) || a.shown[w.location] != value || a.exported[value] {
				continue
			}
			k := all[w.partitionKey()]
			k.end = max(k.end, w.offset+1)
			if w.sent.After(k.sent) {
				k.sent = w.sent
			}
			all[w.partitionKey()] = k
		}
		a.survivors[l] = all
	}
	return a.survivors[l][at.partitionKey()]
}

// partitionKey returns p without its offset, to identify the partition.
func (p location) partitionKey() location { return location{topic: p.topic, partition: p.partition} }

// lossesExplaining returns the losses that can have removed a record which was completely written to its partition at the time t. The
// verdict and the failover's report must allow for the record to be missing. Also, no record that was sent after t may have survived.
func (a *auditor) lossesExplaining(at location, t time.Time) (found []*loss) {
	for _, l := range a.losses {
		room := l.covers(at.topic, t)
		if !room && l == a.lossBefore(t) {
			// The time in the report doesn't apply to topics that the report calls whole, which checkZeroLoss checks. Nor does the time
			// apply after a lift that the report could not know about.
			room = slices.Contains(l.reported.Whole, at.topic) || a.afterUnreportedLift(l, t)
		}
		if room && !slices.Contains(l.unaffected, at.topic) && !a.survivorsOf(l, at).sent.After(t) {
			found = append(found, l)
		}
	}
	return found
}

// readBeforeLoss reports whether a lost source explains why a consumer has received a record that is no longer at that offset.
func (a *auditor) readBeforeLoss(d delivery, complete time.Time) bool {
	w := a.observed.writes[d.value]
	return w != nil && w.outcome != aborted && slices.ContainsFunc(a.lossesExplaining(d.location, complete), func(l *loss) bool {
		// The producer must have received the same offset as the consumer, unless the record was written a second time.
		return w.location == d.location || w.outcome != acknowledged || w.outcomeAt.After(l.began) || a.exported[d.value]
	})
}

// afterUnreportedLift reports whether t is after a lift that the report of the loss l could not know about.
func (a *auditor) afterUnreportedLift(l *loss, t time.Time) bool {
	return l.unreportedLift && len(a.disturbances.between(l.noLiftSince, t, causedBy("lift", "strand"))) > 0
}

// liftedBefore reports whether a lift may have been in force when the loss l began, even if the verdict didn't show the lift yet.
func (r *run) liftedBefore(l *loss) bool {
	return len(r.disturbances.between(l.began.Add(-time.Minute), l.began, causedBy("lift", "strand"))) > 0
}

// repeatsExplained reports whether each repeated output for an input is explained by a separate loss, after which the application had to
// read the input again. outputs must be sorted by the time of sending.
func (a *auditor) repeatsExplained(input location, outputs []*write) bool {
	in, losses := a.observed.writes[a.shown[input]], a.losses
	for i, again := range outputs[1:] {
		n := slices.IndexFunc(losses, func(l *loss) bool {
			readAgain := input.offset >= l.commonOffsets[input.partition] || a.exported[in.value] || in.outcomeAt.After(l.began)
			if !readAgain {
				return false
			}
			// The loss must lie between the two outputs: it began before the later one, and was not over before the earlier one.
			return again.sent.After(l.began) && (l.closedAt.IsZero() || outputs[i].sent.Before(l.closedAt))
		})
		if n < 0 {
			return false
		}
		losses = losses[n+1:]
	}
	return true
}

// trackStep is called before each step. It stores the share group's progress, and registers the step as a disturbance. The caller calls end
// after the step.
func (r *run) trackStep(s plot.Step) (end func(idle bool)) {
	if !r.awaitsSalvage() { // until a loss is salvaged, the share group may have members on both clusters
		r.snapshotShares(r.home(readersWave))
	}
	return r.disturbances.beginStep(s)
}
