package cutover

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/admin"
	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// PairOptions configures a [Pair]. All fields but Site are required.
type PairOptions struct {
	Mirror string
	Names  [2]string
	Site   string // the name of the cluster next to this instance
	// Halves are the services whose destinations the two clusters are. They must have no front of their own.
	Halves [2]*Service
	Front  Front // its source is the first cluster
	Logger *slog.Logger
}

// Pair runs the switches of an installation at two sites. Every switch there is an attempt of the half that clients go to,
// with the other half as its peer. Package sites has the rules.
type Pair struct {
	o     PairOptions
	whole *part
	parts atomic.Pointer[[]*part] // whole, and then its waves
	// named has their names, and those of the waves that only a ledger knows. Where clients are must not depend on one file.
	named    atomic.Pointer[[]string]
	arranged chan struct{} // tells Run of a new layout
}

// part steers the front of the mirror, or of one of its waves. Each has its own switch in both ledgers.
type part struct {
	*Pair
	mirror   string
	front    Front
	effect   atomic.Pointer[effect]
	enlisted [2]atomic.Bool   // this front is registered in the cluster's ledger
	news     [3]chan struct{} // for each cluster's acknowledge, and for steer
}

// NewPair joins two services. It must be called before they run.
func NewPair(o PairOptions) *Pair {
	p := &Pair{o: o, arranged: make(chan struct{}, 1)}
	p.whole = p.newPart(o.Mirror, o.Front)
	p.parts.Store(&[]*part{p.whole})
	p.named.Store(&[]string{o.Mirror})
	for c, s := range o.Halves {
		s.pair, s.cluster = p, sites.Cluster(c)
	}
	return p
}

func (p *Pair) newPart(mirror string, front Front) *part {
	x := &part{Pair: p, mirror: mirror, front: front}
	x.effect.Store(&effect{course: course{shut: errUnread}})
	for i := range x.news {
		x.news[i] = make(chan struct{}, 1)
	}
	return x
}

func (p *Pair) view(c sites.Cluster) *ledger.View { return p.o.Halves[c].o.View }

// stored returns what this instance has last read of a switch in a cluster's ledger.
func (p *Pair) stored(mirror string, c sites.Cluster) ledger.Switch {
	switch {
	case !p.view(c).Ready():
		return ledger.Switch{}
	case p.inherits(mirror, c):
		mirror = p.o.Mirror
	}
	return p.view(c).Switch(mirror)
}

func (p *Pair) states(mirror string) sites.States {
	return sites.States{p.stored(mirror, sites.First).Switch, p.stored(mirror, sites.Second).Switch}
}

// Run takes part in the switches until ctx ends. It needs neither ledger to be ready.
func (p *Pair) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for c, s := range p.o.Halves {
		wg.Go(func() {
			if p.view(sites.Cluster(c)).WaitReady(ctx) == nil {
				s.Run(ctx)
			}
		})
	}
	wg.Go(func() { p.runWaves(ctx) })
	p.whole.run(ctx)
}

func (p *part) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		wg.Go(func() {
			if p.view(c).WaitReady(ctx) != nil {
				return
			}
			wg.Go(func() { p.acknowledge(ctx, c) })
			p.agree(ctx, c)
		})
	}
	p.steer(ctx)
}

// await returns a function that waits until either switch has changed since, until who has news, or for a pause. That
// function returns false if ctx has ended.
func (p *Pair) await(ctx context.Context, who <-chan struct{}) func() bool {
	first, second := p.view(sites.First).SwitchChanged(), p.view(sites.Second).SwitchChanged()
	return func() bool {
		select {
		case <-first:
		case <-second:
		case <-who:
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}
}

// agree copies the other ledger's decisions into c's. Every instance does so, because any of them may be the only one
// that has heard of a decision before its site was lost.
func (p *part) agree(ctx context.Context, c sites.Cluster) {
	var doubted time.Time
	for more := true; more; {
		wait := p.await(ctx, nil)
		next, due, unusual := p.due(c)
		switch {
		case !due || !p.view(c).Fresh():
			doubted = time.Time{}
		case unusual && doubted.IsZero():
			doubted = time.Now()
		case unusual && (!p.view(c).FreshAt().After(doubted) || !p.view(c.Other()).FreshAt().After(doubted)):
		default:
			try, cancel := context.WithTimeout(ctx, askLimit)
			err := p.o.Halves[c].propose(try, p.mirror, next)
			cancel()
			if err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
				p.o.Logger.Warn("this cluster's ledger does not know yet where the clients are", "cluster", p.o.Names[c], "err", err)
				backoff.Sleep(ctx, retryPause)
			}
		}
		more = wait()
	}
}

// due returns the state that c's ledger lacks. An unusual one rests on an entry's absence, which only a full read proves.
func (p *part) due(c sites.Cluster) (next ledger.Switch, due, unusual bool) {
	own, theirs := p.stored(p.mirror, c), p.stored(p.mirror, c.Other())
	var s sites.States
	s[c], s[c.Other()] = own.Switch, theirs.Switch
	switch {
	case own.Err != nil || theirs.Err != nil || !theirs.Settled() || !p.born(p.mirror, c):
		return next, false, false
	case own.Seq == 0 && theirs.Seq == 0:
		next.Switch = sites.Start()
		return next, p == p.whole && c == sites.First && p.view(sites.Second).Fresh() && p.untouched(), false
	}
	next.Switch, due = s.Copy(c, p.o.Names[c.Other()])
	next.By, next.Why = theirs.By, theirs.Why
	return next, due, s.Behind(c)
}

// untouched reports whether nothing suggests that the clients have left the first cluster without a trace in a switch.
func (p *Pair) untouched() bool {
	lost := func(x *ledger.Partition) bool { return x.Lost() != nil }
	var copies []*ledger.Partition
	for _, name := range *p.named.Load() {
		copies = append(copies, p.o.Halves[sites.Second].partitions(name)...)
	}
	return !slices.ContainsFunc(p.view(sites.First).All(), lost) && !slices.ContainsFunc(p.view(sites.Second).All(), lost) &&
		(len(copies) == 0 || slices.ContainsFunc(copies, func(x *ledger.Partition) bool { return !stopped(x) }))
}

// half returns the service that moves the clients to a cluster, and the request as that one takes it. The flags of an
// installation in two parts name the first cluster as the source.
func (p *Pair) half(r Request) (*Service, Request, error) {
	to := slices.Index(p.o.Names[:], r.To)
	switch {
	case r.DiscardLocal:
		return nil, r, &control.Error{Kind: control.BadRequest, Cause: "nothing needs to be discarded, because each cluster follows the other", Remedy: "leave out --discard-local"}
	case r.To == "" && (r.Back || r.DestinationLost):
		to = int(sites.First)
	case r.To == "":
		to = int(sites.Second)
	case to < 0:
		return nil, r, &control.Error{Kind: control.BadRequest, Cause: "there is no cluster " + quote(r.To), Remedy: "write --to " + p.o.Names[0] + " or --to " + p.o.Names[1]}
	}
	r.To, r.SourceLost, r.Back, r.DestinationLost = "", r.SourceLost || r.DestinationLost, false, false
	if r.Mirror == "" || r.SourceLost && p.o.Halves[to].isWave(r.Mirror) { // the mirror's claim lifts the hold, so it comes first
		r.Mirror = p.o.Mirror
	}
	return p.o.Halves[to], r, nil
}

// reporter returns the service that has led a switch's newest attempt towards a cluster, or towards either if to is empty.
func (p *Pair) reporter(mirror, to string) (*Service, string, error) {
	s, r, err := p.half(Request{Mirror: mirror, To: to})
	if states := p.states(r.Mirror); to == "" && (states[sites.Second].Leader != "" || states[sites.First].Attempt > states[sites.Second].Attempt) {
		s = p.o.Halves[sites.First]
	}
	return s, r.Mirror, err
}

// Routes returns the switch's part of the admin API, in place of that of the halves.
func (p *Pair) Routes() admin.Routes {
	return admin.Routes{
		"POST " + PathSwitch: admin.Action(func(ctx context.Context, r Request) (*Report, error) {
			s, r, err := p.half(r)
			if err != nil {
				return nil, err
			}
			return s.Begin(ctx, r)
		}),
		"POST " + PathCancel: admin.Action(func(ctx context.Context, c Cancel) (*Report, error) {
			s, mirror, err := p.reporter(c.Mirror, c.To)
			if err != nil {
				return nil, err
			}
			c.Mirror = mirror
			return s.Cancel(ctx, c)
		}),
		"GET " + PathSwitch: admin.Query(func(_ context.Context, q url.Values) (*Report, error) {
			s, mirror, err := p.reporter(q.Get("mirror"), q.Get("to"))
			if err != nil {
				return nil, err
			}
			return s.Report(mirror)
		}),
		"GET " + PathCheck: checkRoute(func(ctx context.Context, r Request) (*Check, error) {
			s, r, err := p.half(r)
			if err != nil {
				return nil, err
			}
			return s.Check(ctx, r)
		}),
		"GET " + PathWaves:    admin.Query(p.o.Halves[sites.Second].proposeRoute),
		"POST " + PathWatch:   admin.Action(p.o.Halves[sites.Second].Watch),
		"GET " + PathClusters: admin.Query(func(context.Context, url.Values) (Standing, error) { return p.Standing(), nil }),
	}
}
