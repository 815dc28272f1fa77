package groups

import (
	"cmp"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
)

// Status is a group's offset of one partition as this instance knows it.
// Partition is -1, and Topic empty, when it stands for a whole group.
type Status struct {
	Mirror    string
	Group     string
	Topic     string
	Partition int32

	SourceOffset      int64 // -1: none, or not known
	SourceEpoch       int32
	DestinationOffset int64 // -1: none, or not known
	DestinationEpoch  int32
	Lag               int64 // records here behind the destination's offset; -1: not known
	Reason            Reason
	Error             string
	Since             time.Time // since when Reason
	Synced            time.Time // last time in step; zero: never
}

// Status returns the offsets that keep selects.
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
				Lag: e.lag(), Reason: s.shown(e), Since: time.Unix(e.since, 0),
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
			if e.skips > 0 && r.Error == "" && !e.part.stopped {
				r.Error = groupreport.WouldSkip(e.skips)
			}
			if r.Reason == BeforeBegin {
				r.Error = wouldMiss(e.missed())
			}
			if g.reason != 0 && !e.part.stopped {
				r.Reason = g.reason
				r.Since = time.Unix(g.since, 0)
			}
			out = append(out, r)
		}
	}
	return out
}

// shown is the state that operators see of an offset. mu is held.
//
// A new commit of the source is held until the records that its group may have written are mirrored, and then becomes e.src.
// Operators see that wait as OutputBehind.
func (s *Sync) shown(e *entry) Reason {
	switch {
	case e.owed && e.part.stopped:
		return cmp.Or(e.reason, NoAnswerHere)
	case e.part.reason != 0:
		return e.part.reason
	case e.unread != 0:
		return e.unread
	case e.reason == Synced && s.health.blind:
		return NoAnswerHere
	case e.held && e.src.At == -1:
		return OutputBehind // The group's first offset is held, so none has been copied yet.
	case e.held && e.reason == Synced && s.health.held >= heldShown:
		return OutputBehind // An older offset is copied. A short wait of the newer one is normal, so only a long one is shown.
	case e.reason == Synced && e.missed() > 0:
		return BeforeBegin
	}
	return cmp.Or(e.reason, NotReady)
}

// lag is how many offsets the group has before it here, counted from the log's
// start if its commit lies below that.
func (e *entry) lag() int64 {
	if e.dst.At < 0 || e.part.seen == nil {
		return -1
	}
	b := &e.part.bounds
	return max(b.End-max(e.dst.At, b.Start), 0)
}

// reasons counts the offsets by reason, for the metrics. mu is not held.
func (s *Sync) reasons() (by map[Reason]int, synced int, h health) {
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
			r := s.shown(&g.entries[i])
			by[r]++
			all = all && r == Synced
		}
		if all {
			synced++
		}
	}
	return by, synced, s.health
}

// Metrics are those of all mirrors; mirrorMetrics one mirror's.
type Metrics struct {
	commits, failed *prometheus.CounterVec
	errors          *prometheus.CounterVec
	cycle           *prometheus.GaugeVec

	mu    sync.Mutex
	syncs map[string]*Sync
	start time.Time
}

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

func (m *Metrics) of(mirror string) *mirrorMetrics {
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
	descSkips = prometheus.NewDesc("lockstep_groups_offsets",
		"Offsets of groups (one for each group and partition) by what became of them: synced, or why not.",
		[]string{"mirror", "reason"}, nil)
	descAge = prometheus.NewDesc("lockstep_groups_sync_age_seconds",
		"Time since the newest whole sync of group offsets.", []string{"mirror"}, nil)
	descDenied = prometheus.NewDesc("lockstep_groups_source_denied",
		"1 while the source's user may not describe groups that should be carried over.", []string{"mirror"}, nil)
	descHeld = prometheus.NewDesc("lockstep_groups_held_seconds",
		"How long the oldest group offsets have waited for partitions to catch up.", []string{"mirror"}, nil)
	descOwed = prometheus.NewDesc("lockstep_groups_owed",
		"Groups whose last offsets from the source are still to be written after a failover.", []string{"mirror"}, nil)
	descFeed = prometheus.NewDesc("lockstep_groups_following",
		"1 while the source's offsets topic is followed, 0 while groups are polled.", []string{"mirror"}, nil)
)

type groupsCollector struct{ m *Metrics }

func (c groupsCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- descGroups
	ch <- descSkips
	ch <- descAge
	ch <- descDenied
	ch <- descHeld
	ch <- descOwed
	ch <- descFeed
}

func (c groupsCollector) Collect(ch chan<- prometheus.Metric) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	for name, s := range c.m.syncs {
		by, synced, h := s.reasons()
		done := h.swept
		if done.IsZero() {
			done = c.m.start
		}
		ch <- prometheus.MustNewConstMetric(descGroups, prometheus.GaugeValue, float64(synced), name)
		ch <- prometheus.MustNewConstMetric(descAge, prometheus.GaugeValue, time.Since(done).Seconds(), name)
		ch <- prometheus.MustNewConstMetric(descDenied, prometheus.GaugeValue, float64(count(h.denied)), name)
		ch <- prometheus.MustNewConstMetric(descHeld, prometheus.GaugeValue, h.held.Seconds(), name)
		ch <- prometheus.MustNewConstMetric(descOwed, prometheus.GaugeValue, float64(h.owed), name)
		ch <- prometheus.MustNewConstMetric(descFeed, prometheus.GaugeValue, float64(count(s.feed.live.Load())), name)
		for r := Synced; r < reasonEnd; r++ {
			ch <- prometheus.MustNewConstMetric(descSkips, prometheus.GaugeValue, float64(by[r]), name, r.String())
		}
	}
}
