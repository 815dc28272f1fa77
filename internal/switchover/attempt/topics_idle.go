package attempt

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// Before clients have to wait, a switch reads the source's log ends, which is called the survey. A topic is quiet if each partition was
// copied up to its end then, and no client has touched it since. While clients wait, the switch leaves such a topic out of every step, and
// only waits until the instances that copy it (its owners) report it as complete. If a report excepts a partition, or any of the topic's
// entries in the ledger changes, the topic takes the steps after all.

// quietTopic is such a topic as the survey has seen it.
type quietTopic struct {
	version uint64
	parts   []*ledger.Partition
	homes   [ledger.Partitions]bool
}

// quietTopic returns nil unless a topic is quiet so far. starts are the source's.
func (v *survey) quietTopic(view *ledger.View, name string, starts ask.Listed) *quietTopic {
	t := &quietTopic{version: view.TopicVersion(name)}
	there := v.ends.Topics.Topics[name]
	all := true
	view.EachOf(name, func(p *ledger.Partition) {
		end := v.ends.Of[keyOf(p)]
		start := starts.Of(name, p.Partition)
		all = all && v.quietPartition(p, end, start)
		t.parts = append(t.parts, p)
		t.homes[p.LedgerPartition] = true
	})
	if !all || len(t.parts) == 0 || len(t.parts) != len(there.Partitions) {
		return nil
	}
	return t
}

// quietPartition reports whether a partition needs no work while clients wait, so that it can fail over after they have moved. end and
// start are those of the source's log.
func (v *survey) quietPartition(p *ledger.Partition, end *ends.End, start logread.Offset) bool {
	switch {
	case !preparedFor(p, v.seq+1) || p.Record.Mirror != v.mirror:
		return false // This switch has not stored its failover command in advance for FENCED, which is the state after the survey's.
	case p.Log.Open() == nil || !mayStopLater(p, v.ends, v.here):
		return false // Its copy has not begun, or a transaction, an election or a new topic id casts doubt on the copy's completeness.
	case !quiet(p, end.Log):
		return false // By the progress that is stored in the ledger, it is not copied up to the source's end.
	}

	// If the source has deleted records, the copy's log start has yet to follow.
	return start.Err == nil && start.Offset <= p.Log.Start
}

// partitions returns those of the mirror that are not in a quiet topic.
func (a *arrival) partitions() []*ledger.Partition {
	names := a.s.View.Topics()
	maps.DeleteFunc(names, func(name string, _ bool) bool { return a.quiet[name] != nil })
	return a.s.PartitionsOf(a.m.Mirror, maps.Keys(names))
}

// withoutQuiet returns a reading without the quiet topics.
func (a *arrival) withoutQuiet(e ends.Cluster) ends.Cluster {
	if len(a.quiet) == 0 {
		return e
	}
	busy := map[partkey.Key]*ends.End{}
	for k, end := range e.Of {
		if a.quiet[k.Topic] == nil {
			busy[k] = end
		}
	}
	e.Of = busy
	return e
}

// rouse lets a quiet topic take the steps that are left.
func (a *arrival) rouse(name string) {
	for _, p := range a.quiet[name].parts {
		a.adopt(p)
		a.still.Of[keyOf(p)] = a.first.survey.ends.Of[keyOf(p)]
	}
	delete(a.quiet, name)
}

// unanswered rouses the topics that are quiet no more. It returns a partition of the others whose owner has not answered, or nil.
func (a *arrival) unanswered() (first *ledger.Partition) {
	answered := a.answers.Homes()
	for name, t := range a.quiet {
		if a.answers.Except(name) || a.s.View.TopicVersion(name) != t.version {
			a.rouse(name)
			continue
		}
		for home, used := range t.homes {
			if first == nil && used && !answered[home] {
				first = t.parts[slices.IndexFunc(t.parts, func(p *ledger.Partition) bool { return int(p.LedgerPartition) == home })]
			}
		}
	}
	return first
}

// stopsLater reports whether any partition stops after the decision.
func (a *arrival) stopsLater() bool { return len(a.complete)+len(a.quiet) > 0 }
