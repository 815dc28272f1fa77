package sim

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// This file ties what is missing or repeated to the loss that explains it. It asks the disks and the journal, not Lockstep.

// traces are what the judge knows about a loss.
type traces struct {
	// lingers says that the lost cluster went on serving the clients that it had.
	lingers bool
	// disks has the values that were on the lost cluster when it was wiped.
	disks map[string]bool
	// carried has the application's offsets that both clusters had reached, by partition.
	carried [partitions]int64
	// unstarted has the partitions in which only the lost cluster had a start for the share group.
	unstarted []place
}

// trace notes what the clusters have at the moment of a loss.
func (r *run) trace(l *loss) {
	l.lingers = r.Steps[r.step-1].Verb == "sever"
	for p := range int32(partitions) {
		l.carried[p] = min(r.old.committed()[p], r.new.committed()[p])
		for _, topic := range []string{eventsTopic, ordersTopic} {
			if r.other(r.home(readersWave)).cluster.ShareStart(shareGroup, topic, p) < 0 {
				l.unstarted = append(l.unstarted, place{topic, p, 0}.log())
			}
		}
	}
	r.lookAtShares(r.old, r.new)
}

// wipeDisks empties the cluster of the losses that have not been salvaged.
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
		if l.until.IsZero() && l.disks == nil {
			l.disks = disks
		}
	}
	r.truth.wipe(ctx, s)
}

// kept is the last of a partition's records that a cluster had acknowledged before its loss, and that have survived it.
type kept struct {
	sent time.Time // the latest
	end  int64
}

// keptBy returns those for a loss. A loss takes only the end of a log, so all that was there before them has survived too.
func (a *auditor) keptBy(l *loss, at place) kept {
	if a.kept[l] == nil {
		all := map[place]kept{}
		for value, w := range a.journal.writes {
			if w.fate != acknowledged || !w.told.Before(l.began) || a.shown[w.place] != value || a.exported[value] {
				continue
			}
			k := all[w.log()]
			k.end = max(k.end, w.offset+1)
			if w.sent.After(k.sent) {
				k.sent = w.sent
			}
			all[w.log()] = k
		}
		a.kept[l] = all
	}
	return a.kept[l][at.log()]
}

// log names the partition alone.
func (p place) log() place { return place{topic: p.topic, partition: p.partition} }

// takenBy returns the losses that can have taken a record which was complete in its partition at a time. Verdict and report must
// leave room for that, and nothing that was sent later may have survived.
func (a *auditor) takenBy(at place, t time.Time) (found []*loss) {
	for _, l := range a.losses {
		room := l.covers(at.topic, t)
		if !room && l == a.lossBefore(t) {
			// The report's time is not about the topics that it calls whole. The rule for protected ones judges those.
			// Nor does that time hold after a lift of which the report could not know.
			room = slices.Contains(l.assured.Whole, at.topic) || a.liftedUnheard(l, t)
		}
		if room && !slices.Contains(l.spared, at.topic) && !a.keptBy(l, at).sent.After(t) {
			found = append(found, l)
		}
	}
	return found
}

// readBeforeLoss reports whether a loss explains that a reader has got a record which is not at that offset any more.
func (a *auditor) readBeforeLoss(d delivery, complete time.Time) bool {
	w := a.journal.writes[d.value]
	return w != nil && w.fate != aborted && slices.ContainsFunc(a.takenBy(d.place, complete), func(l *loss) bool {
		// Its producer was told the same offset, unless the record was written a second time.
		return w.place == d.place || w.fate != acknowledged || w.told.After(l.began) || a.exported[d.value]
	})
}

// liftedUnheard reports whether a time lies after a lift of which a loss's report could not know.
func (a *auditor) liftedUnheard(l *loss, t time.Time) bool {
	return l.unheardLift && len(a.weather.between(l.heard, t, causedBy("lift", "strand"))) > 0
}

// liftedBefore reports whether a lift may still have been in force at a loss, although the verdict had not said so yet.
func (r *run) liftedBefore(l *loss) bool {
	return len(r.weather.between(l.began.Add(-time.Minute), l.began, causedBy("lift", "strand"))) > 0
}

// repeatsExplained reports whether each further output of an input has a loss of its own, after which the application had to read
// that input again. The outputs are in the order in which they were sent.
func (a *auditor) repeatsExplained(input place, outputs []*write) bool {
	in, losses := a.journal.writes[a.shown[input]], a.losses
	for i, again := range outputs[1:] {
		n := slices.IndexFunc(losses, func(l *loss) bool {
			readAgain := input.offset >= l.carried[input.partition] || a.exported[in.value] || in.told.After(l.began)
			if !readAgain {
				return false
			}
			// The loss must lie between the two outputs: it began before the later one, and was not over before the earlier one.
			return again.sent.After(l.began) && (l.until.IsZero() || outputs[i].sent.Before(l.until))
		})
		if n < 0 {
			return false
		}
		losses = losses[n+1:]
	}
	return true
}

// takeNotes runs around each step.
func (r *run) takeNotes(s plot.Step) (end func(idle bool)) {
	if !r.unsalvaged() { // otherwise members of the share group may be on both clusters
		r.lookAtShares(r.home(readersWave))
	}
	return r.weather.step(s)
}
