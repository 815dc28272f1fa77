package failover

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
)

const (
	// watchEvery is how often the former source is checked for diverged records after a failover, unless the mirror's refresh interval is
	// shorter.
	watchEvery      = 5 * time.Second
	lateLogGap      = time.Minute // the shortest time between two log lines about one topic
	checkTimeout    = time.Minute
	responseTimeout = 10 * time.Second
)

// lateRecordCounter periodically counts the records that exist only on the former source after a failover, and stores the counts in the
// ledger.
type lateRecordCounter struct {
	s      *Mirror
	logged map[string]time.Time // when diverged records were last logged, by topic
	aborts abortOnlyRanges
}

func (s *Mirror) watchLateRecords(ctx context.Context) {
	w := lateRecordCounter{s: s, logged: map[string]time.Time{}, aborts: abortOnlyRanges{}}
	for s.WatchAfterStop > 0 && ctx.Err() == nil {
		backoff.Sleep(ctx, min(watchEvery, s.Refresh))
		if err := w.check(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("writes to the source after the failover could not be counted", "err", err)
		}
	}
}

// watchedPartitions returns this instance's STOPPED partitions whose former source is still checked for diverged records.
func (s *Mirror) watchedPartitions() (recs []*ledger.PartitionState) {
	if s.Topics.Deleted() {
		return nil
	}
	view := s.co.View
	mine := s.co.Owned.Mine()
	view.Each(func(e *ledger.Partition) {
		switch r := e.Record; {
		case !mine[e.LedgerPartition]:
			// Another instance is responsible for the partition.
		case !latenote.Stopped(r):
			// The partition is not STOPPED, or the source offset at which its copy ends is unknown. Without that offset, diverged records
			// can't be counted.
		case view.WritesBlocked(e):
			// A switch still keeps clients from writing to the partition on this cluster.
		case r.Mirror == s.Name && time.Since(r.Left.At) < s.WatchAfterStop:
			// The partition belongs to this mirror, and its failover is recent enough.
			recs = append(recs, r)
		}
	})
	return slices.DeleteFunc(recs, func(r *ledger.PartitionState) bool {
		return latenote.SeenOf(view, r).FailedBack || ledger.IsDrillTopic(r.Topic)
	})
}

func (w *lateRecordCounter) check(ctx context.Context) error {
	s, view := w.s, w.s.co.View
	recs := s.watchedPartitions()
	if len(recs) == 0 || s.co.Owned.HasOlderInstance() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	ends := s.Source.Ends(ctx, recs, SourceTimeouts{Total: responseTimeout, DialAfter: time.Second})
	recs = slices.DeleteFunc(recs, func(r *ledger.PartitionState) bool {
		_, responded := ends.High[partkey.Of(r.Topic, r.Partition)]
		return !responded
	})
	if len(recs) == 0 {
		return nil // After a failover, it is normal that the source doesn't respond.
	}
	divergeAt := latenote.DivergeOffsets(ctx, s.admin, recs)
	moved := map[*ledger.PartitionState]latenote.Seen{}
	for _, r := range recs {
		was := latenote.SeenOf(view, r)
		end := ends.High[partkey.Of(r.Topic, r.Partition)]
		from, ok := divergeAt[r.Key()]
		if !ok {
			from = was.From
		}
		if end != was.End || from != was.From {
			moved[r] = latenote.Seen{FailoverAt: was.FailoverAt, From: from, End: end, At: ends.At.UTC()}
		}
	}
	if err := w.markFailbacks(ctx, recs, moved); err != nil {
		return err
	}
	w.aborts.exclude(ctx, s, ends, moved)
	var notes []*ledger.Note
	for r, seen := range moved {
		notes = append(notes, latenote.SeenNote.New(r.Key(), seen))
	}
	if err := s.co.Writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	w.log(recs, moved)
	return nil
}

// markFailbacks finds the partitions that the former source now mirrors from this cluster. New records on the former source are then
// copies, and must not be counted as diverged records. The map moved holds the counts that are about to be stored in the ledger.
// markFailbacks sets FailedBack in the entries of these partitions.
func (w *lateRecordCounter) markFailbacks(
	ctx context.Context,
	recs []*ledger.PartitionState,
	moved map[*ledger.PartitionState]latenote.Seen,
) error {
	var since time.Time
	if len(moved) > 0 {
		// The source's ledger must be read after the source's end offsets. Otherwise the ledger might not yet show a failback that has
		// changed these offsets.
		since = time.Now()
	}
	theirs, bare, err := w.s.Source.Ledger(ctx, since)
	if err != nil && len(moved) > 0 {
		return err
	}
	for _, r := range recs {
		// theirs is the source's ledger, which shows whether a partition has failed back. theirs is nil if the source is not reached
		// through Lockstep. In that case, bare holds the source's topics that are mirrored copies, and each of these counts as failed back.
		if bare[r.Topic] || (theirs != nil && latenote.FailedBack(w.s.co.ClusterID(), r, theirs.Partition(r.Topic, r.Partition))) {
			moved[r] = latenote.Seen{FailoverAt: r.Left.At, FailedBack: true}
		}
	}
	return nil
}

func (w *lateRecordCounter) log(recs []*ledger.PartitionState, moved map[*ledger.PartitionState]latenote.Seen) {
	offsets := map[string]int64{}
	for _, r := range recs {
		if c := latenote.CountOf(w.s.co.View, r); c != nil {
			offsets[r.Topic] += c.Offsets
		}
	}
	for r := range moved {
		if offsets[r.Topic] > 0 && time.Since(w.logged[r.Topic]) >= lateLogGap {
			w.logged[r.Topic] = time.Now()
			w.s.log.Warn("the source has records that the destination lacks: the failover left them behind, or somebody still writes there",
				"topic", r.Topic, "offsets", offsets[r.Topic], "see", problem.Run("late list --topic", r.Topic).String())
		}
	}
}

// lateCollector is the Prometheus collector that reports, for each recently failed-over partition, how many offsets exist only on the
// former source.
type lateCollector struct {
	co   *Coordinator
	desc *prometheus.Desc
}

// Collector returns the metric of the diverged records on former sources.
func (co *Coordinator) Collector() prometheus.Collector {
	return lateCollector{co, prometheus.NewDesc("lockstep_mirror_late_records",
		"Offsets that the source of a STOPPED partition is known to have and that are not here.",
		[]string{"mirror", "topic", "partition"}, nil)}
}

func (c lateCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

func (c lateCollector) Collect(ch chan<- prometheus.Metric) {
	for _, s := range c.co.mirrors {
		for _, r := range s.watchedPartitions() {
			var n int64
			if count := latenote.CountOf(c.co.View, r); count != nil {
				n = count.Offsets
			}
			ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue,
				float64(n), r.Mirror, r.Topic, strconv.Itoa(int(r.Partition)))
		}
	}
}
