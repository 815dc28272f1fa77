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

// Before clients have to wait, a switch reads the source's log end offsets. A topic is idle if each of its partitions was copied up to its
// log end at that time, and no client has written to the topic since.
//
// While clients wait, the switch neither queries nor copies an idle topic. It only waits until the instances that mirror the topic confirm
// that the copy is complete. The topic is treated like any other again if an instance can't confirm that for some partition, or if one of
// the topic's ledger entries changes.

// idleTopic is a snapshot of a topic that needs no work while a switch makes clients wait. The topic was completely copied before the wait
// began, and no client has written to it since. The switch skips such a topic while clients wait, and fails it over after they have moved.
type idleTopic struct {
	version          uint64
	parts            []*ledger.Partition
	ledgerPartitions [ledger.Partitions]bool
}

// idleTopic returns a snapshot of the topic if the topic is idle so far, and nil otherwise. starts holds the source's log start offsets.
func (v *preFenceEnds) idleTopic(view *ledger.View, name string, starts ask.ListedOffsets) *idleTopic {
	t := &idleTopic{version: view.TopicVersion(name)}
	there := v.ends.Topics.Topics[name]
	all := true
	view.EachOf(name, func(p *ledger.Partition) {
		end := v.ends.Of[keyOf(p)]
		start := starts.Of(name, p.Partition)
		all = all && v.isIdlePartition(p, end, start)
		t.parts = append(t.parts, p)
		t.ledgerPartitions[p.LedgerPartition] = true
	})
	if !all || len(t.parts) == 0 || len(t.parts) != len(there.Partitions) {
		return nil
	}
	return t
}

// isIdlePartition reports whether a partition needs no work while clients wait, so that it can fail over after they have moved. end and
// start are the end and the start of the source's log.
func (v *preFenceEnds) isIdlePartition(p *ledger.Partition, end *ends.End, start logread.Offset) bool {
	switch {
	case !preparedFor(p, v.seq+1) || p.Record.Mirror != v.mirror:
		// A failover can be postponed only if this switch has stored its command in the state ARMED, and this partition has no such
		// command. v.seq+1 is the sequence number of the state FENCED, which those commands carry.
		return false
	case p.Log.Open() == nil || !mayFailOverLater(p, v.ends, v.destTopics):
		return false // Copying has not begun, or the copy may be incomplete because of a transaction, an election or a new topic id.
	case !caughtUp(p, end.Log):
		return false // According to the ledger, the partition is not copied up to the source's log end.
	}

	// If the source has deleted records that the copy still has, the copy's log start must be advanced first.
	return start.Err == nil && start.Offset <= p.Log.Start
}

// busyPartitions returns the mirror's partitions that are not in an idle topic.
func (a *switchFailover) busyPartitions() []*ledger.Partition {
	names := a.s.View.Topics()
	maps.DeleteFunc(names, func(name string, _ bool) bool { return a.idle[name] != nil })
	return a.s.PartitionsOf(a.m.Mirror, maps.Keys(names))
}

// withoutIdle returns the log ends in e without the partitions of the idle topics.
func (a *switchFailover) withoutIdle(e ends.Snapshot) ends.Snapshot {
	if len(a.idle) == 0 {
		return e
	}
	busy := map[partkey.Key]*ends.End{}
	for k, end := range e.Of {
		if a.idle[k.Topic] == nil {
			busy[k] = end
		}
	}
	e.Of = busy
	return e
}

// markBusy stops treating a topic as idle, so that the topic goes through the switch's remaining steps.
func (a *switchFailover) markBusy(name string) {
	for _, p := range a.idle[name].parts {
		a.trackPrepared(p)
		a.finalEnds.Of[keyOf(p)] = a.endsReader.preFence.ends.Of[keyOf(p)]
	}
	delete(a.idle, name)
}

// firstUnreported helps the switch to wait for its idle topics, which were fully copied before the clients had to wait. The instances must
// confirm that each such copy is still complete. firstUnreported returns a partition whose confirmation is missing, or nil. It also removes
// the topics that have changed from the idle set.
func (a *switchFailover) firstUnreported() (first *ledger.Partition) {
	reported := a.ownerReports.LedgerPartitions()
	for name, t := range a.idle {
		if a.ownerReports.HasException(name) || a.s.View.TopicVersion(name) != t.version {
			a.markBusy(name)
			continue
		}
		for n, used := range t.ledgerPartitions {
			if first == nil && used && !reported[n] {
				first = t.parts[slices.IndexFunc(t.parts, func(p *ledger.Partition) bool { return int(p.LedgerPartition) == n })]
			}
		}
	}
	return first
}

// failsOverLater reports whether the switch has postponed any partition's failover until the clients have moved, instead of doing it while
// they wait.
func (a *switchFailover) failsOverLater() bool { return len(a.complete)+len(a.idle) > 0 }
