package engine

import (
	"maps"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/series"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Metrics holds the Prometheus collectors for mirroring, such as bytes copied, errors and lag. All mirrors of a process share one Metrics.
type Metrics struct {
	bytes, batches, records                     *prometheus.CounterVec
	slow, merged                                *prometheus.CounterVec
	gens, foreign, gaps, gapOffsets, lateCopies *prometheus.CounterVec
	fetchErrs, produceErrs, fails               *prometheus.CounterVec
	dials                                       *prometheus.CounterVec
	produced                                    *prometheus.HistogramVec

	// topics and brokers end the series of topics that have left the ledger, and of brokers that have left the destination.
	topics, brokers *series.Set
	hasTopic        func(topic string) bool
	destBrokers     atomic.Pointer[map[int32]string] // from the destination's newest metadata

	mu       sync.Mutex
	parts    map[*Partition]struct{}
	absent   func() []MirrorPartition
	hidden   func(topic string) bool
	lastLags map[MirrorPartition]lastLag // each partition's lag when it stopped running
	started  time.Time
}

// MirrorPartition identifies one partition of one mirror, by the mirror's name, the topic and the partition number. It labels the
// partition's lag metrics.
type MirrorPartition struct {
	Mirror string
	partkey.Key
}

// lastLag is the lag that a partition had when this instance ceased to run it. The metrics go on reporting this lag while the partition
// should run but doesn't, so that alerts keep firing.
type lastLag struct {
	since          time.Time // when the partition was last caught up, as far as is known
	offsets, bytes int64
}

// NewMetrics makes the collectors and registers them, if there is a registerer.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	vec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: "lockstep", Subsystem: "mirror", Name: name, Help: help}, labels)
	}
	m := &Metrics{
		bytes:   vec("bytes_total", "Bytes of record batches appended to the destination.", "mirror", "topic"),
		batches: vec("batches_total", "Record batches appended to the destination.", "mirror", "topic"),
		records: vec("offsets_total", "Source offsets of the batches appended.", "mirror", "topic"),
		slow:    vec("slow_batches_total", "Batches re-encoded: holes inside, or timestamp type LogAppendTime.", "mirror", "topic"),
		merged: vec("merged_batches_total", "Small source batches that were written together with their neighbours.",
			"mirror", "topic"),
		gens: vec("generations_total", "New generations by cause.", "mirror", "topic", "cause"),
		foreign: vec("foreign_batches_total",
			"Times that batches were found in a copy that a client had written at the brokers.", "mirror", "topic"),
		lateCopies: vec("late_copies_total", "Copies of compacted topics that took longer than the source keeps tombstones.",
			"mirror", "topic"),
		gaps:        vec("gaps_total", "Times that the source's retention passed the mirror.", "mirror", "topic"),
		gapOffsets:  vec("gap_offsets_total", "Source offsets that were removed before they were mirrored.", "mirror", "topic"),
		fetchErrs:   vec("fetch_errors_total", "Failed fetches from the source by code.", "mirror", "code"),
		produceErrs: vec("produce_errors_total", "Failed produces to the destination by code.", "mirror", "code"),
		fails:       vec("failed_total", "Times that a partition went FAILED, by reason.", "mirror", "topic", "reason"),
		dials:       vec("connect_errors_total", "Failed connections by side and cause.", "mirror", "side", "cause"),
		produced: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "lockstep",
			Subsystem: "mirror",
			Name:      "produce_seconds",
			Help:      "Time that a produce request to a destination broker took, failed ones included.",
			Buckets:   prometheus.ExponentialBuckets(0.001, 4, 8),
		}, []string{"mirror", "broker"}),
		parts:    map[*Partition]struct{}{},
		absent:   func() []MirrorPartition { return nil },
		hidden:   func(string) bool { return false },
		lastLags: map[MirrorPartition]lastLag{},
		started:  time.Now(),
		hasTopic: func(string) bool { return true },
	}
	m.topics = series.NewSet(series.Options{
		Label: "topic",
		Vecs: []series.Vec{
			m.bytes, m.batches, m.records, m.slow, m.merged, m.gens, m.foreign, m.gaps, m.gapOffsets, m.lateCopies, m.fails,
		},
		Exists: func(topic string) bool { return topic == ledger.DrillPrefix || m.hasTopic(topic) },
		Forget: m.forgetLags,
	})
	m.brokers = series.NewSet(series.Options{Label: "broker", Vecs: []series.Vec{m.produced}, Exists: m.hasBroker})
	if reg != nil {
		reg.MustRegister(m.topics, m.brokers, m.fetchErrs, m.produceErrs, m.dials, lagCollector{m})
	}
	return m
}

// SetAbsentLister sets the function that lists the partitions that should run but don't. The lag of these partitions is still reported, so
// that alerts see it. SetAbsentLister is called before any engine runs.
func (m *Metrics) SetAbsentLister(list func() []MirrorPartition) { m.absent = list }

// SetHiddenTest sets the function that recognises the hidden copies of deleted topics. They have no lag and no failures to report.
func (m *Metrics) SetHiddenTest(hidden func(topic string) bool) { m.hidden = hidden }

// SetTopicLookup sets the function that reports whether the ledger has a topic. A topic's series end when the ledger lacks the topic and
// none of its partitions runs. SetTopicLookup is called before any engine runs.
func (m *Metrics) SetTopicLookup(has func(topic string) bool) { m.hasTopic = has }

func (m *Metrics) hasBroker(label string) bool {
	brokers := m.destBrokers.Load()
	if brokers == nil {
		return true
	}
	for id := range *brokers {
		if itoa(id) == label {
			return true
		}
	}
	return false
}

func (m *Metrics) forgetLags(topics map[string]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.lastLags, func(k MirrorPartition, _ lastLag) bool { return topics[k.Topic] })
}

// SourceDialFailed counts a failed attempt to connect to a source. It is for connections that are made outside an engine.
func (m *Metrics) SourceDialFailed(mirror, cause string) {
	m.dials.WithLabelValues(mirror, "source", cause).Inc()
}

// topicMetrics holds the Prometheus counters for the mirroring of one topic, already bound to the labels of the mirror and the topic. All
// partitions of the topic share them.
type topicMetrics struct {
	pipeline.Counters
	m                *Metrics
	mirror, topic    string
	gaps, gapOffsets prometheus.Counter
	release          func() // is called when the engine runs no partition of the topic any more
}

func (m *Metrics) forTopic(mirror, topic string) *topicMetrics {
	if ledger.IsDrillTopic(topic) {
		topic = ledger.DrillPrefix // each drill has new topic names, whose time series would pile up
	}
	release := m.topics.Hold(topic)
	of := func(v *prometheus.CounterVec) prometheus.Counter { return v.WithLabelValues(mirror, topic) }
	return &topicMetrics{
		m: m, mirror: mirror, topic: topic, gaps: of(m.gaps), gapOffsets: of(m.gapOffsets), release: release,
		Counters: pipeline.Counters{
			Bytes: of(m.bytes), Batches: of(m.batches), Records: of(m.records), Slow: of(m.slow), Merged: of(m.merged),
			Foreign: of(m.foreign), LateCopies: of(m.lateCopies),
		},
	}
}

// workers returns the metrics of one mirror's fetchers and writers.
func (m *Metrics) workers(mirror string) pipeline.Metrics {
	labels := prometheus.Labels{"mirror": mirror}
	return pipeline.Metrics{
		FetchErrors: m.fetchErrs.MustCurryWith(labels), ProduceErrors: m.produceErrs.MustCurryWith(labels),
		Dials: m.dials.MustCurryWith(labels),
		Produced: func(broker string, took time.Duration) {
			m.brokers.Use(broker, func() { m.produced.WithLabelValues(mirror, broker).Observe(took.Seconds()) })
		},
	}
}

func (p *topicMetrics) countGeneration(cause string) {
	p.m.topics.Use(p.topic, func() { p.m.gens.WithLabelValues(p.mirror, p.topic, cause).Inc() })
}

func (p *topicMetrics) countFailure(reason string) {
	p.m.topics.Use(p.topic, func() { p.m.fails.WithLabelValues(p.mirror, p.topic, reason).Inc() })
}

func (m *Metrics) add(p *Partition) {
	m.mu.Lock()
	m.parts[p] = struct{}{}
	m.mu.Unlock()
}

// remove ends the collection of a partition's metrics, and remembers the partition's last lag. The caller holds p.mu.
func (m *Metrics) remove(p *Partition) {
	l := p.lag()
	k := MirrorPartition{p.eng.Mirror, p.Key()}
	m.topics.Use(p.met.topic, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.parts, p)
		if !ledger.IsDrillTopic(p.topic) {
			m.lastLags[k] = lastLag{since: time.Now().Add(-l.Time), offsets: l.Offsets, bytes: l.Bytes}
		}
	})
}

// Lag says how far the copy of a partition is behind the source, in offsets, bytes and time.
type Lag struct {
	Offsets int64         // offsets still to copy, up to the source's last stable offset
	Bytes   int64         // estimated from the mean record size so far
	Time    time.Duration // time since the copy was last caught up
	// Unknown says that the source has not reported its end offset recently. Offsets and Bytes are then based on the last known end.
	Unknown bool
}

// staleAfter is how long after its last successful fetch a partition may count as caught up. Even a partition without new records is
// fetched more often.
const staleAfter = 5 * time.Second

// Lag returns the partition's lag. The lag is zero if the copy has caught up, or if the partition is STOPPING or STOPPED. While fetches
// fail, the lag's Time grows.
func (p *Partition) Lag() Lag {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lag()
}

// lag is like Lag, but the caller holds p.mu.
func (p *Partition) lag() Lag {
	var l Lag
	if p.rec != nil && (p.rec.State == epoch.StateStopped || p.rec.State == epoch.StateStopping) {
		return l
	}
	s := p.syncState()
	end, current := p.measuredEnd(s)
	position := p.knownPosition(s)
	l.Unknown = !current || position < 0
	if l.Unknown || time.Since(s.LastFetch) > staleAfter {
		l.Time = time.Since(s.CaughtUp)
	}
	if position >= 0 && end > position {
		l.Offsets = end - position
		l.Time = time.Since(s.CaughtUp)
		if s.Records > 0 {
			l.Bytes = int64(float64(l.Offsets) * float64(s.Bytes) / float64(s.Records))
		}
	}
	return l
}

var (
	lagLabels = []string{"mirror", "topic", "partition"}
	descLag   = prometheus.NewDesc("lockstep_mirror_lag_records",
		"Source offsets not yet mirrored. While the lag is not known: the last value above 0, or NaN.", lagLabels, nil)
	descLagB     = prometheus.NewDesc("lockstep_mirror_lag_bytes", "Estimated bytes not yet mirrored.", lagLabels, nil)
	descLagT     = prometheus.NewDesc("lockstep_mirror_lag_seconds", "Time since the partition had caught up.", lagLabels, nil)
	descLagKnown = prometheus.NewDesc("lockstep_mirror_lag_known",
		"1 while the lag is measured, 0 while the source does not tell its end.", lagLabels, nil)
	descSpool = prometheus.NewDesc("lockstep_mirror_spool_bytes",
		"Bytes that wait in the spool behind an open transaction.", lagLabels, nil)
	descFull = prometheus.NewDesc("lockstep_mirror_window_full",
		"1 while records behind an open transaction can be neither held nor spooled.", lagLabels, nil)
	descFailed = prometheus.NewDesc("lockstep_mirror_partition_failed", "1 while the partition is FAILED.", lagLabels, nil)
)

// lagCollector is the Prometheus collector that computes the lag of every mirrored partition at each scrape.
type lagCollector struct{ m *Metrics }

func (c lagCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- descLag
	ch <- descLagB
	ch <- descLagT
	ch <- descLagKnown
	ch <- descFailed
	ch <- descSpool
	ch <- descFull
}

func (c lagCollector) Collect(ch chan<- prometheus.Metric) {
	c.m.mu.Lock()
	ps := make([]*Partition, 0, len(c.m.parts))
	for p := range c.m.parts {
		ps = append(ps, p)
	}
	c.m.mu.Unlock()
	for _, p := range ps {
		c.collectLag(ch, MirrorPartition{p.eng.Mirror, p.Key()}, p.Lag(), p.Status().Failed)
		p.collectTxnBuffer(ch)
	}
	for _, k := range c.m.absent() {
		c.m.mu.Lock()
		was, ok := c.m.lastLags[k]
		c.m.mu.Unlock()
		if !ok {
			was.since = c.m.started
		}
		c.collectLag(ch, k, Lag{Offsets: was.offsets, Bytes: was.bytes, Time: time.Since(was.since), Unknown: true}, false)
	}
}

func (c lagCollector) collectLag(ch chan<- prometheus.Metric, k MirrorPartition, l Lag, failed bool) {
	if ledger.IsDrillTopic(k.Topic) || c.m.hidden(k.Topic) {
		return
	}
	gauge := func(d *prometheus.Desc, v float64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, k.Mirror, k.Topic, itoa(k.Partition))
	}
	// While the lag is unknown, its last known value is reported, so that an alert doesn't end when the source goes down. If that value is
	// 0, NaN is reported instead, because the copy may no longer be caught up.
	lag := func(n int64) float64 {
		if l.Unknown && n == 0 {
			return math.NaN()
		}
		return float64(n)
	}
	gauge(descLag, lag(l.Offsets))
	gauge(descLagB, lag(l.Bytes))
	gauge(descLagT, l.Time.Seconds())
	gauge(descLagKnown, oneIf(!l.Unknown))
	gauge(descFailed, oneIf(failed))
}

// collectTxnBuffer reports the spool's size and whether the transaction buffer is full, if the partition has records that wait behind an
// open transaction.
func (p *Partition) collectTxnBuffer(ch chan<- prometheus.Metric) {
	if w := p.pipe.Snapshot().TxnBuffer; w.Open {
		labels := []string{p.eng.Mirror, p.topic, itoa(p.partition)}
		ch <- prometheus.MustNewConstMetric(descSpool, prometheus.GaugeValue, float64(w.Spooled), labels...)
		ch <- prometheus.MustNewConstMetric(descFull, prometheus.GaugeValue, oneIf(w.Full && w.SpoolErr != nil), labels...)
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func itoa(n int32) string { return strconv.Itoa(int(n)) }
