package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/trimnote"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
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

// retentionLoss is the range [from, to) of offsets that only the source still
// has. Those below kept are past the source's own retention too. That part is
// normal, because brokers delete whole segments and the two logs roll at
// different offsets.
type retentionLoss struct{ from, kept, to int64 }

// topicLoss sums up a topic's partitions.
type topicLoss struct {
	kept, expired int64
	partitions    int   // how many lack offsets that the source keeps
	first         int32 // the lowest of those
}

func (s *source) watchRetention(ctx context.Context) error {
	w := &retentionWatch{s: s, wake: make(jobs.Wake, 1), fronts: map[partkey.Key]logFront{}, losses: map[partkey.Key]retentionLoss{}}
	w.sweeper.s = s
	w.gauge = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name:        "lockstep_mirror_retention_deleted_offsets",
		Help:        "Offsets that the destination has deleted while the source still has them. on_source is kept, or expired if they are past the source's own retention too.",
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
	parts, synced = map[partkey.Key]*ledger.Partition{}, map[string]*topics.Topic{}
	w.s.m.opts.View.Each(func(e *ledger.Partition) {
		t := all[e.Topic]
		if t != nil && t.Dest != nil && t.Configs != nil && topics.Reason(t.Err) != fault.Recreated &&
			topics.Bound(e) && e.Record.Mirror == w.s.o.Name && e.Log.Open() != nil {
			parts[partkey.Of(e.Topic, e.Partition)], synced[e.Topic] = e, t
		}
	})
	for k := range w.fronts {
		if parts[k] == nil {
			delete(w.fronts, k)
			delete(w.losses, k)
		}
	}
	return parts, synced
}

// compare looks at the destination first, so that records which both sides
// delete in the meantime are not counted.
func (w *retentionWatch) compare(ctx context.Context) error {
	parts, synced := w.watched()
	if len(parts) == 0 {
		return nil
	}
	ahead, here, err := w.readFronts(ctx, parts, sortedKeys(synced))
	err = errors.Join(err, w.pinEmptied(ctx, parts, here), w.sweeper.round(ctx, parts, here))
	// Topics with the same retention share their requests to the source.
	byAge := map[int64][]string{}
	for name := range ahead {
		age := synced[name].Configs.Retention().Millis
		byAge[age] = append(byAge[age], name)
	}
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	for age, names := range byAge {
		starts, _ := ask.Offsets(ctx, w.s.forChores(), logread.Start, names...)
		young := starts
		if since := time.Now().UnixMilli() - age; since > 0 {
			young, _ = ask.Offsets(ctx, w.s.forChores(), logread.After(since), names...)
		}
		err = errors.Join(err, cmp.Or(starts.Unanswered(), young.Unanswered()))
		for _, name := range names {
			src, dst := synced[name].Configs.Retention(), synced[name].Dest.Configs.Retention()
			for _, k := range ahead[name] {
				if start, kept := starts.Of(k.Topic, k.Partition).Offset, young.Of(k.Topic, k.Partition).Offset; start >= 0 && kept >= 0 {
					w.losses[k] = lossOf(w.fronts[k], start, kept, src, dst)
				}
			}
		}
	}
	return err
}

// lossOf compares a log's front with the source's log start. young is the
// source's first offset that is within its retention.ms.
func lossOf(f logFront, start, young int64, src, dst topicrules.Retention) retentionLoss {
	to := max(f.deleted, start)
	// Timestamps prove nothing where the size limit may have applied, or where
	// young may lie in a hole. The configs decide then.
	unproven := src.Bytes != topicrules.Unlimited || !f.exact && src.Millis != topicrules.Unlimited
	if unproven && !dst.Below(src) {
		young = to
	}
	return retentionLoss{from: start, kept: min(max(young, start), to), to: to}
}

// readFronts updates w.fronts. It returns, by topic, the partitions that begin
// above the source's last known log start, and the destination's log starts.
func (w *retentionWatch) readFronts(ctx context.Context, parts map[partkey.Key]*ledger.Partition, names []string) (map[string][]partkey.Key, ask.Listed, error) {
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	starts, _ := ask.Offsets(ctx, w.s.m.client, logread.Start, names...)
	failed := starts.Unanswered()
	var meta *engine.Cluster
	ahead := map[string][]partkey.Key{}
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
				if meta, err = metadata(ctx, w.s.m.client, names); err != nil {
					return ahead, starts, err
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
		if w.fronts[k].deleted > e.Log.Start {
			ahead[k.Topic] = append(ahead[k.Topic], k)
		} else {
			delete(w.losses, k)
		}
	}
	return ahead, starts, failed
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
			if b, err = batchFrom(ctx, c, l, e, at); err != nil {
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
			"A failover would lose them. Let retention.ms and retention.bytes follow the source, then see \"Start a topic anew\" in docs/troubleshooting.md",
			plural.Of(sum.kept, "offset"), plural.Of(sum.partitions, "partition"), sum.first, l.kept, l.to-1)
		all = append(all, Warning{Topic: topic, Text: text})
		if w.shown[topic].kept == 0 {
			w.s.log.Warn("the destination has deleted records that the source still keeps", "topic", topic, "detail", text)
		}
	}
	w.shown = sums
	w.s.warn("retention", all...)
}

// pinEmptied pins the starts of this instance's mirrored logs that retention has emptied.
func (w *retentionWatch) pinEmptied(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts ask.Listed) error {
	m := w.s.m
	var notes []*ledger.Note
	for k, e := range parts {
		cp, physical := e.Checkpoint, starts.Of(k.Topic, k.Partition).Offset
		if !m.owned.Has(e.Home) || e.Log.Open().Kind != epoch.Mirrored || e.Record.Shadow != nil || physical <= e.Log.Spans[0].PStart ||
			cp == nil || cp.Lineage != e.Record.Lineage || cp.StateEpoch < e.Record.CutAt || cp.P != physical {
			continue
		}
		if n := engine.Pin(m.opts.View, e.Record, cp.V, physical); n != nil {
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
