// Package monitor keeps the verdict current, and serves it to the command line, the status page and Prometheus.
//
// It gathers the facts (facts.go), exchanges reports with the other instances through the ledger (instance_notes.go), and
// remembers the last hour (history.go) and what has happened lately (events.go). tables.go lists topics, partitions and
// groups, and progress.go notices what stands still. two_sites.go joins the verdicts of two sites. waves.go sums up each wave,
// refused_clients.go shares who was refused, and waves_unwritable.go finds topics that clients who have moved can't write.
// failback.go leaves out the advice that a failback has just outdated.
// No request waits for a broker, so the answers come at once even when both clusters are gone.
package monitor

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Mirrors are the mirrors that run in this process.
type Mirrors interface {
	Measure(entries []*ledger.Partition) []verdict.Sample
	// Glance is Measure at the cost of what has changed since then. It returns nil if Measure has to be called.
	Glance() []verdict.Sample
	GroupSums(mirror string) []verdict.Group
	Unselected(r *ledger.PartitionState) bool
}

// Options configures a [Monitor]. All fields are required.
type Options struct {
	ID          string // of this instance
	Destination string // its bootstrap addresses
	View        *ledger.View
	Writer      *ledger.Writer
	Control     *control.Service
	Mirrors     func() Mirrors                        // returns nil while none run
	Checks      func() []switchover.Check             // must not block
	Own         func() verdict.Findings               // the troubles of this instance itself; must not block
	Refusals    func() []waves.Refusal                // of this instance's fronts; must not block
	Clients     func(mirror string) []verdict.Trouble // what stands between its clients and this cluster; must not block
	Unknowns    func(mirror string) []string          // what could stop its clients at this cluster; must not block
	Way         func() sites.Direction                // empty unless the clusters have names
	First       bool                                  // the ledger is that of the first of two sites
	Swapped     bool                                  // a listener swaps logins at its cluster
	Logger      *slog.Logger
}

// Monitor judges one installation. It is safe for concurrent use.
type Monitor struct {
	o      Options
	pair   *Pair // nil unless it belongs to a half
	recent recentLook
	born   time.Time
	opened atomic.Bool // the ledger has been fresh, or nobody waits for it any more

	mu      sync.Mutex
	reports inbox
	// own is this instance's newest report that covered a partition, and former the last one of an earlier process
	// with its id.
	own, former *verdict.Report
	counted     verdict.Facts // what the last look has taken from the entries
	history     history
	journal     journal
	// underWay holds the partitions that are between two states, bare the mirrors without partitions, and unopened the topics
	// that a switch has left read-only.
	underWay, bare, unopened standstills
	first                    standstills                   // the first copies, by mirror
	fills                    map[string]*verdict.FillWatch // by mirror
}

// New returns a monitor. It starts no goroutine.
func New(o Options) *Monitor {
	return &Monitor{
		o:        o,
		born:     time.Now(),
		first:    standstills{},
		history:  history{},
		underWay: standstills{},
		bare:     standstills{},
		unopened: standstills{},
		fills:    map[string]*verdict.FillWatch{},
	}
}

// young reports whether the instance may still be starting. Whatever lasts longer needs a remedy.
func (m *Monitor) young(now time.Time) bool { return now.Sub(m.born) < verdict.StillAfter }

// look is everything that was known at one moment.
type look struct {
	*verdict.Result
	brief     bool // it is a glance, which has no entries, and readings of only some partitions
	now       time.Time
	entries   []*ledger.Partition
	instances []*ledger.Instance
	samples   []verdict.Sample
	censuses  []*verdict.Census
	own       *verdict.Report
	others    []*verdict.Report
	still     map[string]time.Duration // of the partitions that are between two states
	// otherAnswers says that the source's ledger is being read. After a failover, nothing else asks that cluster.
	otherAnswers bool
}

// current reports whether the ledger was up to date.
func (l *look) current() bool {
	return len(l.Troubles) == 0 || l.Troubles[0].Kind != verdict.KindLedger
}

// Verdict measures and judges now. A stored verdict could still say "ready" after the command that has ended that.
func (m *Monitor) Verdict() *verdict.Result {
	if m.pair != nil {
		res := m.pair.verdict(m)
		res.Qualify(func(mirror string) []string { // the half whose cluster has the clients adds none
			return slices.Concat(m.unknowns(mirror), m.pair.Other.unknowns(mirror))
		})
		res.ListCommands()
		return res
	}
	res := m.look().Result
	if way := m.o.Way(); way != (sites.Direction{}) {
		res.Word(way.Wording())
	}
	res.Qualify(m.unknowns)
	res.ListCommands()
	return res
}

// unknowns returns those of a mirror's clients in the clusters' names.
func (m *Monitor) unknowns(mirror string) (worded []string) {
	for _, unknown := range m.o.Unknowns(mirror) {
		worded = append(worded, m.o.Way().Wording().Text(unknown))
	}
	return worded
}

func (m *Monitor) look() *look {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := &look{entries: m.o.View.All(), instances: m.o.View.Instances(), still: map[string]time.Duration{}}
	mirrors := m.o.Mirrors()
	if mirrors != nil {
		l.samples = mirrors.Measure(l.entries)
	}
	l.now = time.Now()
	l.Result = m.judge(l, mirrors)
	l.otherAnswers = m.otherAnswers()
	m.history.add(l.Result)
	if l.current() {
		m.journal.observe(l, m.o.View, m.running(l), m.born)
	}
	return l
}

// judge gathers the facts, and returns the verdict on them. mu is held.
func (m *Monitor) judge(l *look, mirrors Mirrors) *verdict.Result {
	f := m.facts(l, mirrors)
	f.Reports = m.withoutDoneFailbacks(f.Reports)
	return verdict.Judge(f)
}

// running returns the instances that are live in any ledger. One that registers with a cluster that is back has not joined then.
func (m *Monitor) running(l *look) []string {
	ids := append(liveIDs(l.instances, l.now), m.o.ID) // its renewal may not have been read back yet
	if m.pair != nil {
		ids = append(ids, liveIDs(m.pair.Other.o.View.Instances(), l.now)...)
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}

// otherAnswers reports whether there is another half, and its ledger is being read.
func (m *Monitor) otherAnswers() bool { return m.pair != nil && !m.pair.Other.silent(time.Now()) }

// glance is a look that doesn't go over all partitions, and takes the ledger's census from the last look. Its verdict
// serves only the charts. It returns nil if a look is needed.
func (m *Monitor) glance(ledgerChanged bool) *look {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := &look{brief: true, instances: m.o.View.Instances()}
	mirrors := m.o.Mirrors()
	if mirrors != nil {
		l.samples = mirrors.Glance()
		if l.samples == nil {
			return nil
		}
	}
	l.now = time.Now()
	l.Result = m.judge(l, mirrors)
	if !ledgerChanged {
		m.history.add(l.Result)
	}
	return l
}

// Other instances need a report every second. A single instance measures only for its charts and events, unless
// somebody asks.
const (
	sharedPace = time.Second
	lonePace   = 5 * time.Second
)

// Mostly that is a glance. A look at all partitions follows a change in the ledger after changedEach for every one, and comes
// anyway after steadyEach.
const (
	changedEach, changedMost = 2 * time.Millisecond, historyStep * time.Second
	steadyEach, steadyMost   = 12 * time.Millisecond, time.Minute
)

// older reports whether a look is older than so much for each partition. That lies between lonePace and most.
func (l *look) older(each, most time.Duration) bool {
	return time.Since(l.now) >= min(max(each*time.Duration(len(l.entries)), lonePace), most)-sharedPace/2
}

// Run measures and publishes until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	if err := m.o.View.WaitReady(ctx); err != nil {
		return err
	}
	feed := m.o.View.NewChangeFeed()
	defer feed.Close()
	tick := time.NewTicker(sharedPace)
	defer tick.Stop()
	out := outbox{m: m}
	var whole *look // the last one that was no glance, without its readings
	for last, changed := (time.Time{}), false; ; {
		if !turn.Wait(ctx, tick.C) {
			return nil
		}
		live := liveIDs(m.o.View.Instances(), time.Now())
		shared := len(live) > 1
		if !shared && time.Since(last) < lonePace-sharedPace/2 {
			continue
		}
		feed.Take(func(string, int32, *ledger.Partition) { changed = true })
		var l *look
		switch {
		case whole == nil, whole.older(steadyEach, steadyMost), changed && whole.older(changedEach, changedMost):
		case whole.otherAnswers != m.otherAnswers():
		case !slices.Equal(live, liveIDs(whole.instances, whole.now)), shared && len(whole.own.Shares) > 0 && time.Now().After(out.details):
		default:
			l = m.glance(changed)
			if l != nil && !changed && outlineOf(l) != outlineOf(whole) {
				l = nil // the events need a look
			}
		}
		if l == nil {
			l = m.look()
			changed = false
			whole = &look{
				Result:       l.Result,
				now:          l.now,
				entries:      l.entries,
				instances:    l.instances,
				own:          l.own,
				otherAnswers: l.otherAnswers,
			}
		}
		last = l.now
		if l.current() {
			out.publish(ctx, l, shared)
		}
	}
}

func liveIDs(instances []*ledger.Instance, now time.Time) (ids []string) {
	for _, i := range instances {
		if now.Before(i.Lease) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}
