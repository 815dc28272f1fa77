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
	watchEvery = 5 * time.Second // or the mirror's refresh interval, if that is shorter
	lateLogGap = time.Minute     // between two log lines about one topic
	lookWait   = time.Minute
	answerWait = 10 * time.Second
)

// lateWatch counts what is written to a source after its partitions stopped here.
type lateWatch struct {
	s      *Mirror
	logged map[string]time.Time // by topic
	aborts abortTails
}

func (s *Mirror) watchStopped(ctx context.Context) {
	w := lateWatch{s: s, logged: map[string]time.Time{}, aborts: abortTails{}}
	for s.WatchAfterStop > 0 && ctx.Err() == nil {
		backoff.Sleep(ctx, min(watchEvery, s.Refresh))
		if err := w.look(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("writes to the source after the failover could not be counted", "err", err)
		}
	}
}

// watched returns this instance's STOPPED partitions whose former source is still watched for late records.
func (s *Mirror) watched() (recs []*ledger.PartitionState) {
	if s.Topics.Deleted() {
		return nil
	}
	view := s.co.View
	mine := s.co.Owned.Mine()
	view.Each(func(e *ledger.Partition) {
		switch r := e.Record; {
		case !mine[e.LedgerPartition]:
			// Another instance owns the partition.
		case !latenote.Stopped(r):
			// It is not STOPPED, or it is not known at which source offset its copy ends, from which late records are counted.
		case view.WritesBlocked(e):
			// A switch still keeps clients from writing to it here.
		case r.Mirror == s.Name && time.Since(r.Left.At) < s.WatchAfterStop:
			// It belongs to this mirror, and its failover at Left.At is recent enough.
			recs = append(recs, r)
		}
	})
	return slices.DeleteFunc(recs, func(r *ledger.PartitionState) bool {
		return latenote.SeenOf(view, r).Over || ledger.IsDrillTopic(r.Topic)
	})
}

func (w *lateWatch) look(ctx context.Context) error {
	s, view := w.s, w.s.co.View
	recs := s.watched()
	if len(recs) == 0 || s.co.Owned.OlderInstance() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookWait)
	defer cancel()
	ends := s.Source.Ends(ctx, recs, Patience{Silence: answerWait, Knock: time.Second})
	recs = slices.DeleteFunc(recs, func(r *ledger.PartitionState) bool {
		_, answered := ends.High[partkey.Of(r.Topic, r.Partition)]
		return !answered
	})
	if len(recs) == 0 {
		return nil // a silent source is normal after a failover
	}
	forks := latenote.Forks(ctx, s.admin, recs)
	moved := map[*ledger.PartitionState]latenote.Seen{}
	for _, r := range recs {
		was := latenote.SeenOf(view, r)
		end := ends.High[partkey.Of(r.Topic, r.Partition)]
		from, ok := forks[r.Key()]
		if !ok {
			from = was.From
		}
		if end != was.End || from != was.From {
			moved[r] = latenote.Seen{Stop: was.Stop, From: from, End: end, At: ends.At.UTC()}
		}
	}
	if err := w.markFailbacks(ctx, recs, moved); err != nil {
		return err
	}
	w.aborts.discount(ctx, s, ends, moved)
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

// markFailbacks ends the watch of partitions that the source now mirrors from here, because the copies would count as late records.
// moved holds the findings that are about to be stored, and one with Over set ends the watch.
func (w *lateWatch) markFailbacks(ctx context.Context, recs []*ledger.PartitionState, moved map[*ledger.PartitionState]latenote.Seen) error {
	var since time.Time
	if len(moved) > 0 {
		since = time.Now() // only a ledger that is newer than the ends can explain them
	}
	theirs, bare, err := w.s.Source.Ledger(ctx, since)
	if err != nil && len(moved) > 0 {
		return err
	}
	for _, r := range recs {
		// theirs is the source's ledger, which shows a failback. It is nil if the source is reached without a Lockstep in front of it.
		// Then bare names the topics that are copies there, and each of those counts as failed back.
		if bare[r.Topic] || (theirs != nil && latenote.FailedBack(w.s.co.ClusterID(), r, theirs.Partition(r.Topic, r.Partition))) {
			moved[r] = latenote.Seen{Stop: r.Left.At, Over: true}
		}
	}
	return nil
}

func (w *lateWatch) log(recs []*ledger.PartitionState, moved map[*ledger.PartitionState]latenote.Seen) {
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

// lateCollector reports the late offsets of the watched partitions.
type lateCollector struct {
	co   *Coordinator
	desc *prometheus.Desc
}

// Collector returns the metric of late records.
func (co *Coordinator) Collector() prometheus.Collector {
	return lateCollector{co, prometheus.NewDesc("lockstep_mirror_late_records",
		"Offsets that the source of a STOPPED partition is known to have and that are not here.",
		[]string{"mirror", "topic", "partition"}, nil)}
}

func (c lateCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

func (c lateCollector) Collect(ch chan<- prometheus.Metric) {
	for _, s := range c.co.mirrors {
		for _, r := range s.watched() {
			var n int64
			if count := latenote.CountOf(c.co.View, r); count != nil {
				n = count.Offsets
			}
			ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue,
				float64(n), r.Mirror, r.Topic, strconv.Itoa(int(r.Partition)))
		}
	}
}
