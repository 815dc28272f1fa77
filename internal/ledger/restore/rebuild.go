package restore

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// TopicOrigin names the mirror and the source that a topic was copied from. Rebuilding a lost ledger needs these facts, and the topic's log
// doesn't contain them.
type TopicOrigin struct {
	Mirror  string
	Cluster string    // the source cluster's id, or "" if the source doesn't respond
	TopicID ledger.ID // the topic's id on the source
}

// RebuildResult holds the ledger entries that were reconstructed from the partitions' logs after the ledger was lost, and the outcome for
// each partition. Nothing is written until [Destination.Store] is called.
type RebuildResult struct {
	Outcomes []Outcome
	States   []*ledger.PartitionState

	tombstones []ledger.Entry
	// obsolete lists the failovers whose backups must be deleted, because Lockstep will no longer translate their partitions' offsets.
	obsolete []*Failover
}

// Rebuild reconstructs the lost ledger states of the given topics' partitions, as far as their logs contain enough evidence. If
// ledger.FailoversTopic has a backup of a partition's failover, the log is read only from the latest such failover on. A partition that was
// still being mirrored is restored as PAUSED, because its log can't show whether the source's topic has been replaced meanwhile.
//
// With asIs, Rebuild reads no logs, and clients will see the brokers' own offsets in these partitions. If the states of all partitions of a
// topic are lost, that topic becomes an ordinary topic.
func (s Destination) Rebuild(ctx context.Context, topics map[string]TopicOrigin, asIs bool) (*RebuildResult, error) {
	out := &RebuildResult{Outcomes: []Outcome{}}
	names := slices.Sorted(maps.Keys(topics))
	if len(names) == 0 {
		return out, nil
	}
	details, err := describeTopics(ctx, s.Client, names...)
	if err != nil {
		return nil, err
	}
	failovers, err := ReadFailovers(ctx, s.Client)
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, details)
	by := make([][]*lostPartition, len(names))
	for i, name := range names {
		s.View.EachOf(name, func(p *ledger.Partition) {
			if p.Lost() == nil {
				return
			}
			x := &lostPartition{Outcome: Outcome{Topic: name, Partition: p.Partition}}
			by[i] = append(by[i], x)
			if int(p.Partition) < len(logs[name]) && ledger.ID(details.Topic(name).ID) == p.Lost().TopicID {
				x.broker = logs[name][p.Partition]
				x.failovers = failovers.Of(p.Lost().TopicID, p.Partition)
			}
		})
	}
	if !asIs {
		err = inParallel(ctx, slices.Concat(by...), func(ctx context.Context, _ int, x *lostPartition) error {
			if err := x.read(ctx); err != nil {
				x.Problem = err.Error()
			}
			return ctx.Err()
		})
	}
	for i, name := range names {
		out.addTopic(s.View, by[i], topics[name], asIs)
	}
	return out, err
}

// lostPartition is a partition whose state in the ledger was lost. It holds the evidence from which the state is rebuilt, and the outcome.
type lostPartition struct {
	Outcome
	broker       *brokerLog // the log at the brokers, or nil if the brokers no longer have the partition
	log          *epoch.Log // the rebuilt offset mapping, or nil if clients see the brokers' own offsets
	lastFailover *epoch.Opening
	failovers    []*Failover // the descriptions of the partition's failovers, oldest first
}

func (x *lostPartition) read(ctx context.Context) (err error) {
	if x.broker == nil {
		return errors.New("the brokers no longer have the topic that was lost")
	}
	r := newLogReplay()
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	if n := len(x.failovers); n > 0 {
		r.resume(x.failovers[n-1])
	}
	err = x.broker.eachBatch(ctx, max(x.broker.start, r.next), x.broker.end, readBytes, func(b protocol.Batch) (err error) {
		h := logread.Header(b)
		var failover *epoch.Opening
		switch {
		case h.Flags&epoch.FlagHidden != 0:
			err = recoder.Records(b, func(rec protocol.RecordView) bool {
				// At a failover, earlier releases wrote a hidden record that contains the first offset that was not mirrored (LMO). The
				// record's format version V is 1.
				var o epoch.Opening
				readable := json.Unmarshal(rec.Value, &o) == nil && o.V == 1
				if readable && o.Key() == string(rec.Key) && o.LMO == h.V {
					// The value matches both the record's key and the source offset h.V in the batch's header. So a failover has written
					// this record. Other hidden records, such as those with which a detach advances the broker's offsets, don't match.
					failover = &o
				}
				return false
			})
		case h.VCount == 0 && b.NumRecords() > 0:
			h.VCount, err = protocol.VirtualCount(b)
		}
		h.VCount = max(h.VCount, h.Count)
		if err != nil {
			return err
		}
		return r.add(h, failover)
	})
	if err == nil {
		x.log, err = r.result(x.broker.end, x.broker.Epoch)
	}
	x.lastFailover = r.lastFailover
	return err
}

// addTopic builds new ledger states for parts, the partitions of one topic whose states were lost. It adds the states to out, together with
// each partition's success or failure.
func (out *RebuildResult) addTopic(view *ledger.View, parts []*lostPartition, from TopicOrigin, asIs bool) {
	if len(parts) == 0 {
		return
	}
	// If Lockstep has never written to a partition, the topic's other partitions determine that partition's state.
	var stopped, mirrored bool
	observe := func(l *epoch.Log) {
		native := l.Open() != nil && l.Open().Kind == epoch.Native
		stopped = stopped || native
		mirrored = mirrored || !native
	}
	view.EachOf(parts[0].Topic, func(p *ledger.Partition) {
		if p.Record != nil {
			observe(p.Log)
		}
	})
	for _, x := range parts {
		if x.log != nil {
			observe(x.log)
		}
	}

	stateUnknown := !stopped && !mirrored // No partition shows whether the topic was failed over or still being mirrored.
	for _, x := range parts {
		switch {
		case x.Problem != "":
		case asIs && (x.broker == nil || stateUnknown):
			// The operator has chosen to give up the translation of offsets (asIs). And either the partition is gone, or its topic's state
			// is unknown. So the partition gets no new state. The ledger entry that reports its state as lost is deleted, and Lockstep then
			// treats it as an ordinary partition.
			out.tombstones = append(out.tombstones, ledger.Entry{Key: ledger.PartitionKey(x.Topic, x.Partition)})
		case x.log == nil && stateUnknown:
			x.Problem = "it holds nothing of Lockstep's, and no other partition tells the topic's state"
		case from.Mirror == "":
			x.Problem = "the configuration doesn't tell the topic's mirror: name that with --mirror"
		default:
			r := x.buildState(from, stopped)
			out.States = append(out.States, r)
			x.State = r.State
		}
		if asIs && x.Problem == "" {
			out.obsolete = append(out.obsolete, x.failovers...)
		}
		out.Outcomes = append(out.Outcomes, x.Outcome)
	}
}

func (x *lostPartition) buildState(from TopicOrigin, othersStopped bool) *ledger.PartitionState {
	r := &ledger.PartitionState{
		Mirror: from.Mirror, Topic: x.Topic, Partition: x.Partition, TopicID: x.broker.TopicID, StateEpoch: 1, State: epoch.StateStopped,
		SourceCluster: from.Cluster, SourceTopicID: from.TopicID,
	}
	if from.Cluster != "" {
		r.Path = []string{from.Cluster}
	}
	switch {
	case x.log == nil && (othersStopped || x.broker.end > 0):
		r.Log = *epoch.Adopt(nil, 0)
	case x.log == nil:
		r.State = epoch.StateLogAlignment
		r.Desired = epoch.StateMirroring
		r.Lineage = rand.Text()
		return r
	case x.log.Open().Kind == epoch.Native:
		r.Log = *x.log
		r.Lineage = x.lastFailover.Lineage
		r.Checked = x.log.Open().PEpoch
	default:
		r.Log = *x.log
		r.Lineage = rand.Text()
		r.State = epoch.StatePaused
	}
	// Setting Plain says that the log was not checked for hidden batches after visible ones. Any result of such a check was lost with the
	// ledger. If the topic is compacted, the mirror then copies it again, so that the log cleaner can't keep hidden records in place of
	// visible ones (H1).
	r.Desired = r.State
	r.Plain = true
	return r
}

// Store writes the result of a rebuild to the ledger. For each mirror that has a front, clients says which cluster the mirror's clients
// use.
func (s Destination) Store(ctx context.Context, r *RebuildResult, clients map[string]epoch.Side) error {
	for mirror, side := range clients {
		if err := s.Writer.Propose(ctx, mirror, ledger.Switch{Switch: epoch.Switch{Seq: 1, Side: side}, By: "ledger rebuild"}); err != nil {
			return fmt.Errorf("mirror %q: %w", mirror, err)
		}
	}
	obsolete := pendingWrites{}
	for _, failover := range r.obsolete {
		obsolete[failover.key()] = nil
	}
	if err := obsolete.write(ctx, s.Client, 0); err != nil {
		return err
	}
	entries := slices.Clone(r.tombstones)
	for _, rec := range r.States {
		if s.View.Partition(rec.Topic, rec.Partition).Lost() == nil {
			return fmt.Errorf("another command has brought %s back meanwhile", partkey.Of(rec.Topic, rec.Partition))
		}
		e, err := ledger.EntryOf(rec)
		if err != nil {
			return err
		}
		entries = append(entries, e)
	}
	return s.Writer.PutEntries(ctx, entries...)
}
