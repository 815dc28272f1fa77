package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// retentionEvery is the longest pause between two comparisons of the log starts.
const retentionEvery = 30 * time.Second

// retentionWatch counts the offsets that the destination has deleted while the
// source still has them. It works from the ledger and the brokers alone, so every
// instance knows the result for all partitions, also after a restart.
type retentionWatch struct {
	s      *source
	wake   jobs.Wake
	rounds jobs.Rounds
	gauge  *prometheus.GaugeVec
	fronts map[partkey.Key]logFront
	losses map[partkey.Key]retentionLoss // an entry stays while a cluster can't be asked
	shown  map[string]topicLoss
	starts map[partkey.Key]sourceStart
	oldest atomic.Pointer[oldestRecords]

	sweeper sweeper // needs the same log starts
}

// logFront says how much the destination has deleted from the front of a log.
type logFront struct {
	of      frontKey // zero if the result must not be reused
	deleted int64    // the source offset at which the deleted records end
	exact   bool     // false: a hole may begin below deleted
}

// frontKey holds everything on which a logFront depends.
type frontKey struct {
	start   int64 // physical
	lineage string
	gen     int16
}

// sourceStart is a log start that the source has told for the log of a lineage.
type sourceStart struct {
	lineage string
	offset  int64
}

// topicLoss sums up a topic's partitions.
type topicLoss struct {
	kept, expired int64
	partitions    int   // how many lack offsets that the source keeps
	first         int32 // the lowest of those
}

func (s *source) watchRetention(ctx context.Context) error {
	w := &retentionWatch{s: s, wake: make(jobs.Wake, 1), fronts: map[partkey.Key]logFront{}, losses: map[partkey.Key]retentionLoss{}}
	w.sweeper.s = s
	w.starts = map[partkey.Key]sourceStart{}
	w.gauge = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "lockstep_mirror_retention_deleted_offsets",
		Help: "Offsets that the destination has deleted while the source still has them. " +
			"on_source is kept, or expired if they are past the source's own retention too.",
		ConstLabels: prometheus.Labels{"mirror": s.o.Name},
	}, []string{"topic", "on_source"})
	if r := s.m.opts.Registerer; r != nil {
		if err := r.Register(w.gauge); err != nil {
			return fmt.Errorf("register the metric of retention: %w", err)
		}
		defer r.Unregister(w.gauge)
	}
	s.retention.Store(w)
	every := min(s.o.Refresh, retentionEvery)
	for ctx.Err() == nil {
		// The first sync after a start ends the first pause early.
		synced := s.topics.First()
		began := time.Now()
		err := w.compare(ctx)
		if err != nil && ctx.Err() == nil {
			s.log.Debug("not all log starts could be compared with the source's", "err", err)
		}
		w.publish()
		w.rounds.Finish(began, err)
		select {
		case <-w.wake:
		case <-synced:
		case <-time.After(every):
		case <-ctx.Done():
		}
	}
	return nil
}

// retentionWait bounds how long a stop waits for a fresh comparison.
const retentionWait = 2 * time.Second

// refreshRetention brings the warnings about retention up to date for a stop's
// report. If that fails or takes too long, the previous comparison stands.
func (s *source) refreshRetention(ctx context.Context) {
	if w := s.retention.Load(); w != nil {
		ctx, cancel := context.WithTimeout(ctx, retentionWait)
		defer cancel()
		_ = w.rounds.Another(ctx, w.wake) // the watch logs its errors
	}
}

// watched returns the partitions that are being mirrored, and forgets all others.
func (w *retentionWatch) watched() (parts map[partkey.Key]*ledger.Partition, synced map[string]*topics.Topic) {
	all := w.s.topics.State().Topics
	parts = map[partkey.Key]*ledger.Partition{}
	synced = map[string]*topics.Topic{}
	w.s.m.opts.View.Each(func(e *ledger.Partition) {
		t := all[e.Topic]
		switch {
		case t == nil || t.Dest == nil || t.Configs == nil:
			// The last sync of the topics has not found this one on the source, its copy, or the source's configs.
		case topics.Reason(t.Err) == fault.Recreated:
			// The topic was deleted and created again, so the two logs can't be compared.
		case !topics.Bound(e) || e.Record.Mirror != w.s.o.Name:
			// The partition has failed over, has yet to be aligned with the source, or belongs to another mirror.
		case e.Log.Open() == nil:
			// The ledger describes no part of the log yet, so the copy has not begun.
		default:
			parts[partkey.Of(e.Topic, e.Partition)] = e
			synced[e.Topic] = t
		}
	})
	maps.DeleteFunc(w.fronts, func(k partkey.Key, _ logFront) bool { return parts[k] == nil })
	maps.DeleteFunc(w.losses, func(k partkey.Key, _ retentionLoss) bool { return parts[k] == nil })
	maps.DeleteFunc(w.starts, func(k partkey.Key, _ sourceStart) bool { return parts[k] == nil })
	return parts, synced
}

// compare looks at the destination first, so that records which both sides
// delete in the meantime are not counted.
func (w *retentionWatch) compare(ctx context.Context) error {
	result := &oldestRecords{at: time.Now(), of: map[partkey.Key]completeness.Oldest{}}
	defer w.oldest.Store(result)
	parts, synced := w.watched()
	if len(parts) == 0 {
		return nil
	}
	read, here, err := w.readFronts(ctx, parts, sortedKeys(synced))
	err = errors.Join(err, w.pinEmptied(ctx, parts, here), w.sweeper.round(ctx, parts, here))
	var late []lateStart
	for _, k := range read {
		e, t := parts[k], synced[k.Topic]
		x := lateStart{
			Key: k, front: w.fronts[k], from: beginnote.Of(w.s.m.opts.View, e.Record), end: topics.MirroredEnd(e),
			src: t.Configs.Retention(), dst: t.Dest.Configs.Retention(), tiered: t.Configs.Tiered() || t.Dest.Configs.Tiered(),
		}
		if x.front.deleted < e.Log.Start { // a failback may have taken over a log that began later than the source's
			x.front = logFront{deleted: e.Log.Start}
		}
		told := w.starts[k]
		if told.lineage == e.Record.Lineage {
			x.from = max(x.from, told.offset)
		}
		if x.front.deleted > x.from {
			late = append(late, x)
			continue
		}
		delete(w.losses, k)
		result.of[k] = completeness.OldestKept
	}
	losses, unanswered := w.compareWithSource(ctx, parts, late)
	for k, l := range losses {
		w.losses[k] = l
		result.of[k] = l.oldest()
		if l.from == l.to {
			delete(w.losses, k)
		}
	}
	return errors.Join(err, unanswered)
}

// compareWithSource returns a loss, which may be empty, for each partition about which the source has answered.
func (w *retentionWatch) compareWithSource(
	ctx context.Context,
	parts map[partkey.Key]*ledger.Partition,
	late []lateStart,
) (map[partkey.Key]retentionLoss, error) {
	if len(late) == 0 {
		return nil, nil
	}
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	var names []string
	for _, x := range late {
		names = append(names, x.Topic)
	}
	starts, _ := ask.Offsets(ctx, w.s.forChores(), logread.Start, names...) // each partition has its own error
	losses := map[partkey.Key]retentionLoss{}
	var still []lateStart
	names = nil
	for _, x := range late {
		start := starts.Of(x.Topic, x.Partition)
		if start.Err != nil {
			continue
		}
		w.starts[x.Key] = sourceStart{parts[x.Key].Record.Lineage, start.Offset}
		x.from = max(x.from, start.Offset)
		if x.front.deleted > x.from {
			still = append(still, x)
			names = append(names, x.Topic)
		} else {
			losses[x.Key] = retentionLoss{}
		}
	}
	if len(still) == 0 {
		return losses, starts.Unanswered()
	}
	source, err := ask.Topics(ctx, w.s.forChores(), names...)
	if err != nil {
		return losses, err
	}
	judged, err := w.judgeStarts(ctx, source, still)
	maps.Copy(losses, judged)
	return losses, cmp.Or(starts.Unanswered(), err)
}

// readFronts updates w.fronts. It returns the partitions for which that has
// worked, and the destination's log starts.
func (w *retentionWatch) readFronts(
	ctx context.Context,
	parts map[partkey.Key]*ledger.Partition,
	names []string,
) ([]partkey.Key, ask.Listed, error) {
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	starts, _ := ask.Offsets(ctx, w.s.m.client, logread.Start, names...)
	failed := starts.Unanswered()
	var meta *engine.Cluster
	var read []partkey.Key
	for k, e := range parts {
		key := frontKey{starts.Of(k.Topic, k.Partition).Offset, e.Record.Lineage, e.Log.LastGen}
		switch {
		case key.start < 0:
			continue
		case key.start == 0:
			delete(w.fronts, k)
		case topics.MirroredEnd(e) <= e.Log.Start && e.Checkpoint != nil: // the source is empty too
			delete(w.fronts, k)
		case key.start <= e.Log.Spans[0].PStart: // what was deleted lay in front of the log, as filler does
			w.fronts[k] = logFront{deleted: w.trimmed(e, key.start, e.Log.Spans[0].VStart), exact: true}
		case w.fronts[k].of != key:
			var err error
			if meta == nil {
				meta, err = metadata(ctx, w.s.m.client, names)
				if err != nil {
					return read, starts, err
				}
			}
			f, err := w.readFront(ctx, e, meta.Leader(k.Topic, k.Partition), key)
			if err != nil {
				failed = fmt.Errorf("%s: %w", k, err)
				continue
			}
			f.deleted = w.trimmed(e, key.start, f.deleted)
			w.fronts[k] = f
		}
		read = append(read, k)
	}
	return read, starts, failed
}

// trimmed returns the offset below which a log was deleted, from the one at which its records begin. A deletion that ended in a hole
// has not taken the offsets behind it.
func (w *retentionWatch) trimmed(e *ledger.Partition, physicalStart, first int64) int64 {
	trim, _ := trimnote.Subject.Get(w.s.m.opts.View, e.Record.Key()) // without it, the loss only looks larger
	return min(first, trim.Start(e.Record, physicalStart, first))
}

// readFront finds the first live batch of a destination log.
func (w *retentionWatch) readFront(ctx context.Context, e *ledger.Partition, l conns.Leader, key frontKey) (logFront, error) {
	if l.Broker < 0 {
		return logFront{}, errors.New("the partition has no leader")
	}
	f := logFront{deleted: topics.MirroredEnd(e), exact: true} // holds if no live batch is left
	err := w.s.engine.DestPool().With(ctx, l.Addr, func(c *kconn.Conn) error {
		end, err := conns.ListOffset(ctx, c, e.Topic, e.Partition, l.Epoch, conns.Latest)
		for at := e.Log.SkipTo(key.start); err == nil && at < end; {
			var b epoch.Batch
			b, err = batchFrom(ctx, c, l, e, at)
			if err != nil {
				break
			}
			if place, verdict := e.Log.Classify(b); verdict == epoch.Live {
				f = logFront{of: key, deleted: place.V - int64(b.Hole), exact: b.P <= at && b.Hole != epoch.HoleMore}
				if b.P < at { // DeleteRecords can cut into a batch
					f.deleted = place.V + at - b.P
				}
				break
			}
			at = e.Log.SkipTo(max(b.PEnd(), at+1))
		}
		return err
	})
	return f, err
}

// batchFrom returns the header of the batch that holds or follows a physical offset.
func batchFrom(ctx context.Context, c *kconn.Conn, l conns.Leader, e *ledger.Partition, at int64) (epoch.Batch, error) {
	a, err := conns.FetchOnce(ctx, c, l.Of(e.Topic, e.Partition), at, 1, 0)
	if err != nil {
		return epoch.Batch{}, err
	}
	raw, _, err := protocol.NextBatch(a.RecordBatches)
	if err != nil {
		return epoch.Batch{}, err
	}
	return logread.Header(raw), nil
}

// publish shows the losses in the metric, the warnings and the log.
func (w *retentionWatch) publish() {
	sums := map[string]topicLoss{}
	for k, l := range w.losses {
		sum := sums[k.Topic]
		if l.unproven { // it is probably normal, so only a switch's report speaks of it
			l.kept = l.to
		}
		sum.expired += l.kept - l.from
		if l.to > l.kept {
			if sum.partitions == 0 || k.Partition < sum.first {
				sum.first = k.Partition
			}
			sum.kept += l.to - l.kept
			sum.partitions++
		}
		sums[k.Topic] = sum
	}
	for topic := range w.shown {
		if _, still := sums[topic]; !still {
			w.gauge.DeletePartialMatch(prometheus.Labels{"topic": topic})
		}
	}
	var all []Warning
	for topic, sum := range sums {
		w.gauge.WithLabelValues(topic, "kept").Set(float64(sum.kept))
		w.gauge.WithLabelValues(topic, "expired").Set(float64(sum.expired))
		if sum.kept == 0 {
			continue
		}
		l := w.losses[partkey.Of(topic, sum.first)]
		text := fmt.Sprintf("the destination has deleted %s that the source still keeps, in %s (partition %d: %d to %d). "+
			"A failover would lose them. Let retention.ms and retention.bytes follow the source, "+
			"then see \"Start a topic anew\" in docs/troubleshooting.md",
			plural.Of(sum.kept, "offset"), plural.Of(sum.partitions, "partition"), sum.first, l.kept, l.to-1)
		all = append(all, Warning{Topic: topic, Text: text})
		if w.shown[topic].kept == 0 {
			w.s.log.Warn("the destination has deleted records that the source still keeps", "topic", topic, "detail", text)
		}
	}
	w.shown = sums
	w.s.warn("retention", all...)
}

// pinEmptied pins the starts of this instance's mirrored logs that retention has emptied: it stores them in the ledger. The proxy derives a
// log's start from its first record, so the start would otherwise jump over a hole before the next record. Physical offsets (P) are the
// broker's, and virtual ones (V) are those that clients see.
func (w *retentionWatch) pinEmptied(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts ask.Listed) error {
	m := w.s.m
	var notes []*ledger.Note
	for k, e := range parts {
		// The checkpoint says where the log ended a few seconds ago.
		cp := e.Checkpoint
		physical := starts.Of(k.Topic, k.Partition).Offset
		switch {
		case !m.owned.Has(e.LedgerPartition):
			continue // Another instance owns the partition.
		case e.Log.Open().Kind != epoch.Mirrored || e.Record.Shadow != nil:
			continue // The log ends in what clients have written here, or it is compacted and is being copied again.
		case physical <= e.Log.Spans[0].PStart:
			continue // Retention has deleted nothing that clients could see.
		case cp == nil || cp.Lineage != e.Record.Lineage || cp.StateEpoch < e.Record.CutAt:
			continue // No checkpoint was stored since the log was last cut or replaced, so its end is not known.
		case cp.P != physical:
			continue // The broker's log doesn't start at that end, so it is not known to be empty.
		}
		if n := engine.PinLogStart(m.opts.View, e.Record, cp.V, physical); n != nil {
			notes = append(notes, n)
		}
	}
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	if err := m.opts.Writer.PutNotes(ctx, notes...); err != nil {
		return fmt.Errorf("note the starts of empty logs: %w", err)
	}
	return nil
}
