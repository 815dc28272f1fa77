package groups

import (
	"cmp"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
)

// Status describes one group's offset of one partition for operators: the offsets on both clusters, the lag, and whether the offset is
// synced. If it describes a whole group, Partition is -1 and Topic is empty.
type Status struct {
	Mirror    string
	Group     string
	Topic     string
	Partition int32

	SourceOffset      int64 // -1 if the group has no offset, or the offset is not known
	SourceEpoch       int32
	DestinationOffset int64 // -1 if the group has no offset, or the offset is not known
	DestinationEpoch  int32
	Lag               int64 // how many offsets the copy has after DestinationOffset, or -1 if that is not known
	Reason            Reason
	Error             string
	Since             time.Time // when Reason last changed
	Synced            time.Time // when the offset was last in sync, or zero if it never was
}

// Status returns the sync status of each group offset for which keep returns true.
func (s *Sync) Status(mirror string, keep func(mirror, group, topic string) bool) []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Status
	for name, g := range s.groups {
		if g.reason != 0 && len(g.entries) == 0 && keep(mirror, name, "") {
			out = append(out, Status{
				Mirror:            mirror,
				Group:             name,
				Partition:         -1,
				SourceOffset:      -1,
				SourceEpoch:       -1,
				DestinationOffset: -1,
				DestinationEpoch:  -1,
				Lag:               -1,
				Reason:            g.reason,
				Error:             g.err,
				Since:             time.Unix(g.since, 0),
			})
		}
		for i := range g.entries {
			e := &g.entries[i]
			if !keep(mirror, name, e.part.Topic) {
				continue
			}
			r := Status{
				Mirror: mirror, Group: name, Topic: e.part.Topic, Partition: e.part.Partition,
				SourceOffset: e.read.At, SourceEpoch: e.read.Epoch, DestinationOffset: e.dst.At, DestinationEpoch: e.dst.Epoch,
				Lag: e.lag(), Reason: s.displayedReason(e), Since: time.Unix(e.since, 0),
			}
			if r.Reason == e.part.reason {
				r.Since = time.Unix(e.part.since, 0)
			}
			if e.synced > 0 {
				r.Synced = time.Unix(e.synced, 0)
			}
			if e.reason != Synced || g.reason != 0 {
				r.Error = g.err
			}
			if e.skips > 0 && r.Error == "" && !e.part.lastSyncDone {
				r.Error = groupreport.WouldSkip(e.skips)
			}
			if r.Reason == BeforeBegin {
				r.Error = wouldMiss(e.missed())
			}
			if g.reason != 0 && !e.part.lastSyncDone {
				r.Reason = g.reason
				r.Since = time.Unix(g.since, 0)
			}
			out = append(out, r)
		}
	}
	return out
}

// displayedReason returns the sync state that operators see for an offset. The caller must hold mu.
//
// A new commit is copied only after the output that the group's application wrote before it is mirrored. Operators see that wait as
// OutputBehind.
func (s *Sync) displayedReason(e *offsetEntry) Reason {
	switch {
	case e.pending && e.part.lastSyncDone:
		return cmp.Or(e.reason, DestinationUnavailable)
	case e.part.reason != 0:
		return e.part.reason
	case e.unreadReason != 0:
		return e.unreadReason
	case e.reason == Synced && s.health.dstListFailed:
		return DestinationUnavailable
	case e.blocked && e.src.At == -1:
		return OutputBehind // The group's first offset is still waiting, so no offset has been copied yet.
	case e.blocked && e.reason == Synced && s.health.blockedFor >= blockedShowAfter:
		// An older offset is copied. It is normal that the newer offset waits briefly, so only a long wait is shown.
		return OutputBehind
	case e.reason == Synced && e.missed() > 0:
		return BeforeBegin
	}
	return cmp.Or(e.reason, NotReady)
}

// lag returns how many offsets the group has yet to read in the copy, or -1 if that is not known. If the group's commit lies below the log
// start, the lag is counted from the log start.
func (e *offsetEntry) lag() int64 {
	if e.dst.At < 0 || e.part.lastLog == nil {
		return -1
	}
	b := &e.part.bounds
	return max(b.End-max(e.dst.At, b.Start), 0)
}

// countReasons counts the offsets by sync state, for the metrics. The caller must not hold mu.
func (s *Sync) countReasons() (by map[Reason]int, synced int, h syncHealth) {
	s.mu.Lock()
	defer s.mu.Unlock()
	by = map[Reason]int{}
	for _, g := range s.groups {
		if g.reason != 0 {
			by[g.reason]++
			continue
		}
		all := true
		for i := range g.entries {
			r := s.displayedReason(&g.entries[i])
			by[r]++
			all = all && r == Synced
		}
		if all {
			synced++
		}
	}
	return by, synced, s.health
}

// Metrics holds the Prometheus metrics about the copying of group offsets, for all mirrors of an instance.
type Metrics struct {
	commits, failed *prometheus.CounterVec
	errors          *prometheus.CounterVec
	cycle           *prometheus.GaugeVec

	mu    sync.Mutex
	syncs map[string]*Sync
	start time.Time
}

// mirrorMetrics holds the Prometheus metrics that one mirror updates while it copies group offsets.
type mirrorMetrics struct {
	mirror          string
	commits, failed prometheus.Counter
	errors          *prometheus.CounterVec
	cycle           prometheus.Gauge
}

// NewMetrics registers the metrics with r, unless it is nil.
func NewMetrics(r prometheus.Registerer) *Metrics {
	m := &Metrics{
		commits: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "lockstep_groups_commits_total",
			Help: "Commits of group offsets sent to the destination: one for each group that changed.",
		}, []string{"mirror"}),
		failed: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "lockstep_groups_sync_failures_total", Help: "Syncs of group offsets that failed as a whole.",
		}, []string{"mirror"}),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "lockstep_groups_commit_errors_total",
			Help: "Commits of group offsets that the destination refused or didn't answer, by code.",
		}, []string{"mirror", "code"}),
		cycle: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "lockstep_groups_sync_seconds", Help: "Time that the newest sync of all groups took.",
		}, []string{"mirror"}),
		syncs: map[string]*Sync{}, start: time.Now(),
	}
	if r != nil {
		r.MustRegister(m.commits, m.failed, m.errors, m.cycle, groupsCollector{m})
	}
	return m
}

func (m *Metrics) forMirror(mirror string) *mirrorMetrics {
	return &mirrorMetrics{
		mirror: mirror, commits: m.commits.WithLabelValues(mirror), failed: m.failed.WithLabelValues(mirror), errors: m.errors,
		cycle: m.cycle.WithLabelValues(mirror),
	}
}

func (m *Metrics) add(mirror string, s *Sync) {
	m.mu.Lock()
	m.syncs[mirror] = s
	m.mu.Unlock()
}

var (
	descGroups = prometheus.NewDesc("lockstep_groups_synced",
		"Groups of which every offset is in step, of the partitions that this instance mirrors.", []string{"mirror"}, nil)
	descOffsets = prometheus.NewDesc("lockstep_groups_offsets",
		"Offsets of groups (one for each group and partition) by what became of them: synced, or why not.",
		[]string{"mirror", "reason"}, nil)
	descAge = prometheus.NewDesc("lockstep_groups_sync_age_seconds",
		"Time since the newest whole sync of group offsets.", []string{"mirror"}, nil)
	descDenied = prometheus.NewDesc("lockstep_groups_source_denied",
		"1 while the source's user may not describe groups that should be carried over.", []string{"mirror"}, nil)
	descBlocked = prometheus.NewDesc("lockstep_groups_held_seconds",
		"How long the oldest group offsets have waited for partitions to catch up.", []string{"mirror"}, nil)
	descPending = prometheus.NewDesc("lockstep_groups_owed",
		"Groups whose last offsets from the source are still to be written after a failover.", []string{"mirror"}, nil)
	descFeed = prometheus.NewDesc("lockstep_groups_following",
		"1 while the source's offsets topic is followed, 0 while groups are polled.", []string{"mirror"}, nil)
)

// groupsCollector is a Prometheus collector that computes the gauges about group offsets from each mirror's current state, at every scrape.
type groupsCollector struct{ m *Metrics }

func (c groupsCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- descGroups
	ch <- descOffsets
	ch <- descAge
	ch <- descDenied
	ch <- descBlocked
	ch <- descPending
	ch <- descFeed
}

func (c groupsCollector) Collect(ch chan<- prometheus.Metric) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	for name, s := range c.m.syncs {
		by, synced, h := s.countReasons()
		done := h.swept
		if done.IsZero() {
			done = c.m.start
		}
		ch <- prometheus.MustNewConstMetric(descGroups, prometheus.GaugeValue, float64(synced), name)
		ch <- prometheus.MustNewConstMetric(descAge, prometheus.GaugeValue, time.Since(done).Seconds(), name)
		ch <- prometheus.MustNewConstMetric(descDenied, prometheus.GaugeValue, float64(boolToInt(h.denied)), name)
		ch <- prometheus.MustNewConstMetric(descBlocked, prometheus.GaugeValue, h.blockedFor.Seconds(), name)
		ch <- prometheus.MustNewConstMetric(descPending, prometheus.GaugeValue, float64(h.pendingGroups), name)
		ch <- prometheus.MustNewConstMetric(descFeed, prometheus.GaugeValue, float64(boolToInt(s.feed.running.Load())), name)
		for r := Synced; r < reasonEnd; r++ {
			ch <- prometheus.MustNewConstMetric(descOffsets, prometheus.GaugeValue, float64(by[r]), name, r.String())
		}
	}
}
