package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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
	"github.com/lockstep-kafka/lockstep/internal/problem"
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

// retentionMonitor regularly compares the log starts of a mirror's source and destination. It warns of records that the destination has
// deleted while the source still has them. It needs only the ledger and the brokers, so every instance has the result for all partitions,
// even after a restart.
type retentionMonitor struct {
	s          *runningMirror
	wake       jobs.WakeChan
	rounds     jobs.Rounds
	gauge      *prometheus.GaugeVec
	copyStarts map[partkey.Key]copyStart
	// losses holds, for each partition, the offsets that the destination has deleted and the source still has. An entry stays unchanged
	// while a cluster can't be queried.
	losses       map[partkey.Key]retentionLoss
	published    map[string]topicLoss
	sourceStarts map[partkey.Key]sourceStart
	oldest       atomic.Pointer[retentionResult]

	sweeper fillerSweeper // runs in the same loop, because it needs the same log starts
}

// copyStart says where a partition's copy begins, as an offset of the source. The destination has deleted the records below that offset. If
// the source's log starts lower, the copy lacks records that the source still has.
type copyStart struct {
	key     logStartKey // zero if the result must not be reused
	deleted int64       // the source offset at which the deleted records end
	exact   bool        // if false, a hole may begin below deleted
}

// logStartKey is a cache key for work that depends on where a copy's log starts, such as finding its first visible record. It holds the log
// start offset and two values from the ledger. lineage changes when the copy's history is replaced. gen changes when Lockstep begins a new
// mirrored range of the log, for example after a truncation. A cached result stays valid while the key is unchanged.
type logStartKey struct {
	start   int64 // as the broker counts offsets
	lineage string
	gen     int16
}

// sourceStart is a cached log start offset of a source partition. It saves requests when the log starts of both clusters are compared. It
// also holds the id of the copy's history (lineage). If that id changes, the copy may come from a different source log, so the cached
// offset is ignored.
type sourceStart struct {
	lineage string
	offset  int64
}

// topicLoss counts, over all partitions of a topic, the offsets that the destination has deleted while the source still has them. The field
// expired counts the harmless ones, which are past the source's own retention too. The field kept counts the rest. The counts feed the
// metric and the warning about retention.
type topicLoss struct {
	kept, expired int64
	partitions    int   // how many partitions lack offsets that the source keeps
	first         int32 // the lowest number among these partitions
}

func (s *runningMirror) monitorRetention(ctx context.Context) error {
	w := &retentionMonitor{
		s:          s,
		wake:       make(jobs.WakeChan, 1),
		copyStarts: map[partkey.Key]copyStart{},
		losses:     map[partkey.Key]retentionLoss{},
	}
	w.sweeper.s = s
	w.sourceStarts = map[partkey.Key]sourceStart{}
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
		// A new instance can compare nothing until it has synced the topics once. So the wait below ends early when that first sync is
		// done.
		synced := s.topics.FirstSyncDone()
		began := time.Now()
		err := w.compare(ctx)
		err = errors.Join(err, w.forgetKeptRecords(ctx))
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

// retentionWait is how long a failover waits for a fresh comparison of both clusters' log starts. The failover's report uses the comparison
// to warn of old records that only the source still has.
const retentionWait = 2 * time.Second

// refreshRetention compares both clusters' log starts now. A failover's report can then warn of old records that only the source still has.
// If the comparison fails or takes too long, the previous result stays in use.
func (s *runningMirror) refreshRetention(ctx context.Context) {
	if w := s.retention.Load(); w != nil {
		ctx, cancel := context.WithTimeout(ctx, retentionWait)
		defer cancel()
		_ = w.rounds.WakeAndWait(ctx, w.wake) // The monitor logs its own errors.
	}
}

// mirroredPartitions returns the partitions that are being mirrored, and drops the cached results of all other partitions.
func (w *retentionMonitor) mirroredPartitions() (parts map[partkey.Key]*ledger.Partition, synced map[string]*topics.Topic) {
	all := w.s.topics.State().Topics
	parts = map[partkey.Key]*ledger.Partition{}
	synced = map[string]*topics.Topic{}
	w.s.m.opts.View.Each(func(e *ledger.Partition) {
		t := all[e.Topic]
		switch {
		case t == nil || t.Dest == nil || t.Configs == nil:
			// The last sync of the topics has not found the source's topic, its copy, or the source's configs.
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
	maps.DeleteFunc(w.copyStarts, func(k partkey.Key, _ copyStart) bool { return parts[k] == nil })
	maps.DeleteFunc(w.losses, func(k partkey.Key, _ retentionLoss) bool { return parts[k] == nil })
	maps.DeleteFunc(w.sourceStarts, func(k partkey.Key, _ sourceStart) bool { return parts[k] == nil })
	return parts, synced
}

// compare compares the log starts of both clusters. It queries the destination first, so that records that both clusters delete in the
// meantime are not counted as lost.
func (w *retentionMonitor) compare(ctx context.Context) error {
	result := &retentionResult{at: time.Now(), partitions: map[partkey.Key]completeness.Oldest{}}
	defer w.oldest.Store(result)
	parts, synced := w.mirroredPartitions()
	if len(parts) == 0 {
		return nil
	}
	read, destStarts, err := w.readCopyStarts(ctx, parts, sortedKeys(synced))
	err = errors.Join(err, w.pinEmptied(ctx, parts, destStarts), w.sweeper.sweep(ctx, parts, destStarts))
	var gaps []startGap
	for _, k := range read {
		e, t := parts[k], synced[k.Topic]
		x := startGap{
			Key: k, start: w.copyStarts[k], from: beginnote.Of(w.s.m.opts.View, e.Record), end: topics.MirroredEnd(e),
			src: t.Configs.Retention(), dst: t.Dest.Configs.Retention(), tiered: t.Configs.Tiered() || t.Dest.Configs.Tiered(),
		}
		if x.start.deleted < e.Log.Start {
			// The copy may never have had the source's oldest records. That happens if a failback has kept an existing log that began at a
			// higher offset. These records count as deleted too.
			x.start = copyStart{deleted: e.Log.Start}
		}
		known := w.sourceStarts[k]
		if known.lineage == e.Record.Lineage {
			x.from = max(x.from, known.offset)
		}
		if x.start.deleted > x.from {
			gaps = append(gaps, x.withHistory(w.s.m.opts.View, destStarts.Of(k.Topic, k.Partition).Offset))
			continue
		}
		delete(w.losses, k)
		result.partitions[k] = completeness.OldestKept
	}
	losses, sourceErr := w.compareWithSource(ctx, parts, gaps)
	for k, l := range losses {
		w.losses[k] = l
		result.partitions[k] = l.oldest()
		if l.from == l.to {
			delete(w.losses, k)
		}
	}
	return errors.Join(err, sourceErr)
}

// compareWithSource checks whether the source still has the oldest offsets that the copies in gaps lack. For each partition, it returns the
// range of offsets that only the source has, which may be empty. A partition is left out if the source has not responded.
func (w *retentionMonitor) compareWithSource(
	ctx context.Context,
	parts map[partkey.Key]*ledger.Partition,
	gaps []startGap,
) (map[partkey.Key]retentionLoss, error) {
	if len(gaps) == 0 {
		return nil, nil
	}
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	var names []string
	for _, x := range gaps {
		names = append(names, x.Topic)
	}
	starts, _ := ask.Offsets(ctx, w.s.clientForSlowRequests(), logread.Start, names...) // each partition has its own error
	losses := map[partkey.Key]retentionLoss{}
	var still []startGap
	names = nil
	for _, x := range gaps {
		start := starts.Of(x.Topic, x.Partition)
		if start.Err != nil {
			continue
		}
		w.sourceStarts[x.Key] = sourceStart{parts[x.Key].Record.Lineage, start.Offset}
		x.from = max(x.from, start.Offset)
		if x.start.deleted > x.from {
			still = append(still, x)
			names = append(names, x.Topic)
		} else {
			losses[x.Key] = retentionLoss{}
		}
	}
	if len(still) == 0 {
		return losses, starts.ErrExceptRetriable()
	}
	source, err := ask.Topics(ctx, w.s.clientForSlowRequests(), names...)
	if err != nil {
		return losses, err
	}
	still = slices.DeleteFunc(still, func(x startGap) bool {
		// The source may have created the topic again since the last sync. The new topic's records were never in this copy.
		copied := parts[x.Key].Record.SourceTopicID
		return !copied.IsZero() && ledger.ID(source.Topic(x.Topic).ID) != copied
	})
	judged, err := w.classifyGaps(ctx, source, still)
	maps.Copy(losses, judged)
	return losses, cmp.Or(starts.ErrExceptRetriable(), err)
}

// readCopyStarts finds out at which source offset each copy begins, and stores that in w.copyStarts. It returns the partitions for which
// this has succeeded. It also returns the copies' log start offsets as the destination's brokers report them.
func (w *retentionMonitor) readCopyStarts(
	ctx context.Context,
	parts map[partkey.Key]*ledger.Partition,
	names []string,
) ([]partkey.Key, ask.ListedOffsets, error) {
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	starts, _ := ask.Offsets(ctx, w.s.m.client, logread.Start, names...)
	failed := starts.ErrExceptRetriable()
	var meta *engine.Cluster
	var read []partkey.Key
	for k, e := range parts {
		key := logStartKey{starts.Of(k.Topic, k.Partition).Offset, e.Record.Lineage, e.Log.LastGen}
		switch {
		case key.start < 0:
			continue
		case key.start == 0:
			delete(w.copyStarts, k)
		case topics.MirroredEnd(e) <= e.Log.Start && e.Checkpoint != nil:
			// Mirroring has not advanced beyond the offset at which the copy begins. So the copy has no deleted records to compare.
			delete(w.copyStarts, k)
		case key.start <= e.Log.Spans[0].PStart:
			// The deleted records lay before the mirrored part of the log, as the empty records of a fill do.
			w.copyStarts[k] = copyStart{deleted: w.deletedUpTo(e, key.start, e.Log.Spans[0].VStart)}
		case w.copyStarts[k].key != key:
			var err error
			if meta == nil {
				meta, err = fetchCluster(ctx, w.s.m.client, names)
				if err != nil {
					return read, starts, err
				}
			}
			f, err := w.readCopyStart(ctx, e, meta.Leader(k.Topic, k.Partition), key)
			if err != nil {
				failed = fmt.Errorf("%s: %w", k, err)
				continue
			}
			f.deleted = w.deletedUpTo(e, key.start, f.deleted)
			w.copyStarts[k] = f
		}
		read = append(read, k)
	}
	return read, starts, failed
}

// deletedUpTo returns the source offset up to which a copy was deleted. Normally that is first, the offset of the first remaining record.
// But if the deletion ended inside a hole before that record, deletedUpTo returns this lower offset.
func (w *retentionMonitor) deletedUpTo(e *ledger.Partition, physicalStart, first int64) int64 {
	// The ledger may store the offset at which the last deletion ended. Without that offset, the result is first. That can only overstate
	// how much was deleted.
	trim, _ := trimnote.Subject.Get(w.s.m.opts.View, e.Record.Key())
	return min(first, trim.Start(e.Record, physicalStart, first))
}

// readCopyStart reads a log on the destination to find the first batch that is visible to clients.
func (w *retentionMonitor) readCopyStart(ctx context.Context, e *ledger.Partition, l conns.Leader, key logStartKey) (copyStart, error) {
	if l.Broker < 0 {
		return copyStart{}, errors.New("the partition has no leader")
	}
	f := copyStart{deleted: topics.MirroredEnd(e)} // the result if no visible batch is left
	err := w.s.engine.DestPool().With(ctx, l.Addr, func(c *kconn.Conn) error {
		end, err := conns.ListOffset(ctx, c, e.Topic, e.Partition, l.Epoch, conns.Latest)
		for at := e.Log.SkipTo(key.start); err == nil && at < end; {
			var b epoch.Batch
			b, err = batchFrom(ctx, c, l, e, at)
			if err != nil {
				break
			}
			if place, class := e.Log.Classify(b); class == epoch.Live {
				// A batch's header counts only the unused offsets within its own span.
				beginsSpan := at <= e.Log.Spans[place.Span].PStart
				f = copyStart{key: key, deleted: place.V - int64(b.Hole), exact: !beginsSpan && b.P <= at && b.Hole != epoch.HoleMore}
				if b.P < at { // DeleteRecords can move the log start into the middle of a batch.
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

// batchFrom returns the header of the batch that contains the offset at, or else of the next batch. at is the broker's offset, not the
// offset that clients see.
func batchFrom(ctx context.Context, c *kconn.Conn, l conns.Leader, e *ledger.Partition, at int64) (epoch.Batch, error) {
	a, err := conns.FetchOnce(ctx, c, l.Target(e.Topic, e.Partition), at, 1, 0)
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
func (w *retentionMonitor) publish() {
	sums := map[string]topicLoss{}
	for k, l := range w.losses {
		sum := sums[k.Topic]
		if l.uncertain {
			// It could not be determined whether the source's own retention covers these offsets. It probably does, so they count as
			// expired here. Only a switch's report mentions the doubt.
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
	for topic := range w.published {
		if _, still := sums[topic]; !still {
			w.gauge.DeletePartialMatch(prometheus.Labels{"topic": topic})
		}
	}
	var all []problem.Problem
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
		all = append(all, problem.Problem{Where: []string{topic}, Cause: text})
		if w.published[topic].kept == 0 {
			w.s.log.Warn("the destination has deleted records that the source still keeps", "topic", topic, "detail", text)
		}
	}
	w.published = sums
	w.s.warn("retention", all...)
}

// pinEmptied stores in the ledger the log starts of this instance's mirrored partitions that retention has emptied.
//
// Normally the proxy reports the offset of a copy's first record as the log start. In an emptied log, the next record may arrive after a
// hole. The log start would then jump over that hole, although nothing was deleted. The stored start prevents the jump.
//
// Physical offsets (P) are the broker's, and virtual offsets (V) are those that clients see.
func (w *retentionMonitor) pinEmptied(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts ask.ListedOffsets) error {
	m := w.s.m
	var notes []*ledger.Note
	for k, e := range parts {
		// The partition's checkpoint in the ledger says where the log ended a few seconds ago.
		cp := e.Checkpoint
		physical := starts.Of(k.Topic, k.Partition).Offset
		switch {
		case !m.owned.Has(e.LedgerPartition):
			continue // Another instance owns the partition.
		case e.Log.Open().Kind != epoch.Mirrored || e.Record.Shadow != nil:
			// Either the log ends in records that clients have written to the destination, or the log is compacted and is being copied
			// again.
			continue
		case physical <= e.Log.Spans[0].PStart:
			continue // Retention has deleted nothing that clients could see.
		case cp == nil || cp.Lineage != e.Record.Lineage || cp.StateEpoch < e.Record.CutAt:
			continue // No checkpoint was stored since the log was last truncated or replaced, so its end is not known.
		case cp.P != physical:
			continue // The broker's log doesn't start at the checkpoint's end offset, so the log is not known to be empty.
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
