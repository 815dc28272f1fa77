package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// A front obeys the ledger of the cluster that it shows, unless the other one holds a later decision. So a planned switch
// can't pass a front that is registered there (W6), and the loss of the other site stops no client.
//
// A front can't tell a lost site from a cut link, behind which the clients may have failed over. So it does without the
// other ledger only while its cluster has been in use without a break. Otherwise a site whose power returns before its link
// would draw the clients back to old data (W24).

const (
	// inUseFor is how long that break may be.
	inUseFor = time.Minute
	// servedEvery is how often some front notes that it shows a cluster.
	servedEvery = 10 * time.Second
)

// servedNote holds when a front last showed the ledger's own cluster.
var servedNote = ledger.Declare[time.Time]("served", ledger.PerLedger, "82ef4e8a")

// These say why a front shows neither cluster.
var (
	errUnread   = errors.New("the ledger of the cluster with the clients has not been read yet")
	errUnknown  = errors.New("the ledgers don't agree on a cluster for the clients")
	errBroken   = errors.New("the switch's state can't be read: run the release that wrote it")
	errDisputed = errors.New("each cluster was put in use without the other's knowledge")
	errAlone    = errors.New("the other site does not answer, and the clients may have moved there while this cluster was out of use")
	errNew      = errors.New("the front is not registered in the ledger yet")
)

// course is what the ledgers ask of this instance's front.
type course struct {
	at    sites.Cluster // where the clients are
	shut  error
	step  epoch.SwitchStep
	raise int32
	// by is the ledger that the front obeys, and seq its state. That is the other cluster's while it claims the clients.
	by  sites.Cluster
	seq int64
}

// effect is a course that the front follows, with its acknowledgement.
type effect struct {
	course
	ack   ledger.Member
	shown bool // the front has been open, last to at
}

// Ready returns nil if the clients of the mirror or of any wave can work through this instance. A planned switch only lets them wait.
func (p *Pair) Ready() error {
	if slices.ContainsFunc((*p.parts.Load())[1:], func(x *part) bool { return x.ready() == nil }) {
		return nil
	}
	return p.whole.ready()
}

func (p *part) ready() error {
	switch e := p.effect.Load(); {
	case e.shut != nil:
		return fmt.Errorf("the front is shut: %w", e.shut)
	case !p.view(e.at).Fresh():
		return fmt.Errorf("the ledger of cluster %s has not been read to its end within the last %s", p.o.Names[e.at], ledger.DefaultLease)
	}
	return nil
}

func (p *Pair) served(c sites.Cluster) time.Time {
	at, _ := servedNote.Value(p.view(c), p.o.Mirror) // a note that can't be read vouches for nothing
	return at
}

// usedLately reports whether c has had clients within inUseFor. own is when this front last knew that.
func (p *part) usedLately(c sites.Cluster, own time.Time) bool {
	recent := func(t time.Time) bool { return time.Since(t).Abs() < inUseFor }
	st := p.stored(p.mirror, c)
	return recent(own) || recent(p.served(c)) || st.Side == epoch.SideDestination && recent(st.At)
}

// decide reads the ledgers. worked is when the front last showed each cluster and could read its ledger.
func (p *part) decide(worked [2]time.Time) course {
	was, first, second := p.effect.Load(), p.stored(p.mirror, sites.First), p.stored(p.mirror, sites.Second)
	s := sites.States{first.Switch, second.Switch}
	by, ok := s.Later()
	if !ok {
		by, ok = p.inDispute(was, worked)
	}
	at := s.Says(by)
	c := course{at: at, by: at, seq: s[at].Seq, step: s[at].Step, raise: s.Raise(at)}
	shut := func(why error) course { return course{at: at, shut: why} }
	switch {
	case first.Err != nil || second.Err != nil:
		return shut(errBroken)
	case !ok:
		return shut(errDisputed)
	case s[by].Lost:
		return course{at: at, step: epoch.SwitchFenced, by: by, seq: s[by].Seq}
	case !p.view(at).Ready(), at == sites.First && p.blind():
		return shut(errUnread)
	case s[at].Side != epoch.SideDestination:
		return shut(errUnknown)
	case !p.enlisted[at].Load():
		return shut(errNew)
	case !p.view(at.Other()).Fresh() && !p.usedLately(at, worked[at]):
		return shut(errAlone)
	case !s[at].Passes(p.view(at).Fresh()):
		c.step = max(c.step, epoch.SwitchFenced)
	}
	return c
}

// inDispute chooses the ledger to obey while neither is the later one. Nobody moves, unless only one can be read: the
// operator has then spoken for that one.
func (p *part) inDispute(was *effect, worked [2]time.Time) (c sites.Cluster, ok bool) {
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		if p.view(c).Fresh() && !p.view(c.Other()).Fresh() {
			return c, true
		}
	}
	if was.shown && was.shut == nil {
		return was.at, true
	}
	first, second := p.usedLately(sites.First, worked[sites.First]), p.usedLately(sites.Second, worked[sites.Second])
	if second && (!first || p.o.Site == p.o.Names[sites.Second]) {
		return sites.Second, true
	}
	return sites.First, first && (!second || p.o.Site == p.o.Names[sites.First])
}

// steer makes the front follow the ledgers.
func (p *part) steer(ctx context.Context) {
	// The ledger that is read first may lack a decision that the other holds.
	both, cancel := context.WithTimeout(ctx, unreadWait)
	_ = errors.Join(p.view(sites.First).WaitReady(both), p.view(sites.Second).WaitReady(both))
	cancel()
	var worked [2]time.Time
	var entering sync.WaitGroup
	var last course
	stop, m := context.CancelFunc(func() {}), &doorman{p: p}
	defer func() { stop(); entering.Wait() }()
	for first, more := true, true; more; first = false {
		wait := p.await(ctx, p.news[2])
		if e := p.effect.Load(); e.shown && e.shut == nil && p.view(e.at).Fresh() {
			worked[e.at] = time.Now()
		}
		if c := p.decide(worked); c != last || first {
			stop()
			entering.Wait()
			during, cancel := context.WithCancel(ctx)
			last, stop = c, cancel
			entering.Go(func() {
				if e := m.enter(during, c); during.Err() == nil {
					p.effect.Store(e)
					wake(p.news[:]...)
				}
				if c.shut != nil && backoff.Sleep(during, 2*time.Second) { // a start passes through such states
					p.sayShut(c)
				}
			})
		}
		more = wait()
	}
}

// doorman opens and shuts the front. Only one goroutine at a time uses it.
type doorman struct {
	p             *part
	at            sites.Cluster
	shown, fenced bool
	figures       Clients
}

func (m *doorman) enter(ctx context.Context, c course) *effect {
	front, half, log := m.p.front, m.p.o.Halves[c.at], m.p.o.Logger
	var err error
	switch {
	case c.shut != nil:
		m.abandon(ctx)
	case c.by != c.at:
		m.abandon(ctx)
	case c.step >= epoch.SwitchFenced:
		m.fenced = true
		if err = front.Fence(ctx); err == nil {
			err = m.p.closeSource(ctx, c.at)
		}
		if err == nil {
			err = half.o.Drain(ctx)
		}
	default:
		if m.shown && m.at != c.at {
			m.abandon(ctx) // it may have missed the fence
			half.awaitStopped(ctx, m.p.mirror)
		}
		if c.step == epoch.SwitchArmed && m.shown && !m.fenced {
			half.other().readAhead(ctx, m.p.mirror)
		}
		if ctx.Err() != nil {
			return nil
		}
		if !m.shown || m.at != c.at || m.fenced {
			log.Info("the clients are served", "mirror", m.p.mirror, "cluster", m.p.o.Names[c.at])
		}
		half.forward().setRules()
		openFront(ctx, front, c.at.Side(), c.raise, c.step == epoch.SwitchArmed)
		if m.fenced {
			m.figures = front.Clients()
		}
		m.at, m.shown, m.fenced = c.at, true, false
	}
	if c.step == epoch.SwitchArmed {
		m.figures = Clients{}
	}
	return &effect{course: c, ack: acknowledgement(c.seq, true, m.figures, err), shown: m.shown && m.at == c.at}
}

func (m *doorman) abandon(ctx context.Context) {
	m.fenced = m.shown
	abandonFront(ctx, m.p.front)
}

func (p *part) sayShut(c course) {
	p.o.Logger.Warn("the front is shut: `lockstep status` says what to do", "mirror", p.mirror, "why", c.shut, "cluster", p.o.Names[c.at])
}

// acknowledge registers the front in c's ledger, and tells there what it has put into effect.
func (p *part) acknowledge(ctx context.Context, c sites.Cluster) {
	s := p.o.Halves[c]
	m := &member{s: s, mirror: p.mirror, front: p.front}
	if m.register(ctx); m.begin(ctx) && c == sites.First {
		s.meetSiblings(ctx, p.mirror)
	}
	p.enlisted[c].Store(ctx.Err() == nil)
	wake(p.news[:]...)
	ack := ledger.Member{Front: true}
	for more := true; more; {
		wait := p.await(ctx, p.news[c])
		e, st := p.effect.Load(), p.stored(p.mirror, c)
		switch {
		case !st.Settled() && !st.Lost && st.Leader == "":
			// An attempt of this installation asks only the other ledger. One that asks here would not reach this front.
			ack = ledger.Member{Seq: st.Seq, Front: true, Error: "it serves both clusters: give the command to such an instance, once all are"}
		case e.shut != nil:
		case e.by == c:
			ack = e.ack
		case st.Settled() && e.step == epoch.SwitchSettled && e.at == p.inUse():
			ack, ack.Seq = e.ack, st.Seq
		}
		// Comparing with the ledger also mends a note that a late write has replaced.
		if st.Step != epoch.SwitchHeld && s.o.View.Members(p.mirror)[s.o.ID] != ack && m.store(ctx, ack) != nil {
			backoff.Sleep(ctx, retryPause)
		}
		if e.shown && e.shut == nil && e.at == c && e.step == epoch.SwitchSettled && time.Since(p.served(c)) > servedEvery {
			try, cancel := context.WithTimeout(ctx, time.Second)
			_ = s.o.Writer.PutNotes(try, servedNote.New(p.o.Mirror, time.Now().UTC())) // the next round tries again
			cancel()
		}
		more = wait()
	}
}
