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

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/admin"
	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/epoch"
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
	o        PairOptions
	effect   atomic.Pointer[effect]
	enlisted [2]atomic.Bool   // this front is registered in the cluster's ledger
	news     [3]chan struct{} // for each cluster's acknowledge, and for steer
}

// NewPair joins two services. It must be called before they run.
func NewPair(o PairOptions) *Pair {
	p := &Pair{o: o}
	p.effect.Store(&effect{course: course{shut: errUnread}})
	for i := range p.news {
		p.news[i] = make(chan struct{}, 1)
	}
	for c, s := range o.Halves {
		s.pair, s.cluster = p, sites.Cluster(c)
	}
	return p
}

func (p *Pair) view(c sites.Cluster) *ledger.View { return p.o.Halves[c].o.View }

// stored returns what this instance has last read of a cluster's ledger.
func (p *Pair) stored(c sites.Cluster) ledger.Switch {
	if !p.view(c).Ready() {
		return ledger.Switch{}
	}
	return p.view(c).Switch(p.o.Mirror)
}

func (p *Pair) states() sites.States {
	return sites.States{p.stored(sites.First).Switch, p.stored(sites.Second).Switch}
}

// Run takes part in the switches until ctx ends. It needs neither ledger to be ready.
func (p *Pair) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		wg.Go(func() {
			if p.view(c).WaitReady(ctx) != nil {
				return
			}
			wg.Go(func() { p.o.Halves[c].Run(ctx) })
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

func (p *Pair) tell() {
	for _, c := range p.news {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// agree copies the other ledger's decisions into c's. Every instance does so, because any of them may be the only one
// that has heard of a decision before its site was lost.
func (p *Pair) agree(ctx context.Context, c sites.Cluster) {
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
			err := p.o.Halves[c].propose(try, p.o.Mirror, next)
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
func (p *Pair) due(c sites.Cluster) (next ledger.Switch, due, unusual bool) {
	own, theirs := p.stored(c), p.stored(c.Other())
	var s sites.States
	s[c], s[c.Other()] = own.Switch, theirs.Switch
	switch {
	case own.Err != nil || theirs.Err != nil || !theirs.Settled():
		return next, false, false
	case own.Seq == 0 && theirs.Seq == 0:
		next.Switch = sites.Start()
		return next, c == sites.First && p.view(sites.Second).Fresh() && p.untouched(), false
	}
	next.Switch, due = s.Copy(c, p.o.Names[c.Other()])
	next.By, next.Why = theirs.By, theirs.Why
	return next, due, s.Behind(c)
}

// untouched reports whether nothing suggests that the clients have left the first cluster without a trace in a switch.
func (p *Pair) untouched() bool {
	lost := func(x *ledger.Partition) bool { return x.Lost() != nil }
	copies := p.o.Halves[sites.Second].partitions(p.o.Mirror)
	return !slices.ContainsFunc(p.view(sites.First).All(), lost) && !slices.ContainsFunc(p.view(sites.Second).All(), lost) &&
		(len(copies) == 0 || slices.ContainsFunc(copies, func(x *ledger.Partition) bool { return !stopped(x) }))
}

// InUse returns the cluster that has the clients, as far as this instance knows.
func (p *Pair) InUse() sites.Cluster {
	s := p.states()
	if c, ok := s.Later(); ok {
		return s.Says(c)
	}
	return p.effect.Load().at
}

// Standing describes both clusters as one instance sees them.
type Standing struct {
	Clusters [2]ClusterStanding `json:"clusters"`
	InUse    string             `json:"in_use"`
	// Disputed says that each cluster was put in use without the other's knowledge. No front moves until an operator decides.
	Disputed bool   `json:"disputed"`
	Shut     string `json:"shut,omitempty"` // why this instance's front shows neither
}

// ClusterStanding is one cluster's part of a [Standing].
type ClusterStanding struct {
	Name     string    `json:"name"`
	Readable bool      `json:"readable"`        // this instance reads its ledger
	Served   time.Time `json:"served,omitzero"` // a front showed it then, and at most a few seconds longer
	// Claimed is when it was put in use with --lost, unless the other cluster's ledger has heard of that.
	Claimed time.Time `json:"claimed,omitzero"`
	// Silent are the instances whose fronts have not followed since it was last put in use with --lost.
	Silent []string `json:"silent,omitempty"`
	// Emptied says that its ledger lacks what the other one has heard from it, so the ledger or the whole cluster was replaced.
	Emptied bool `json:"emptied,omitempty"`
	// Unfenced says that the clients have left it without a fence, and that nobody has asked for a failback since.
	Unfenced bool `json:"unfenced"`
}

// Standing asks no cluster.
func (p *Pair) Standing() Standing {
	s := p.states()
	_, agreed := s.Later()
	out := Standing{InUse: p.o.Names[p.InUse()], Disputed: !agreed}
	if err := p.effect.Load().shut; err != nil {
		out.Shut = err.Error()
	}
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		x := ClusterStanding{Name: p.o.Names[c], Readable: p.view(c).Fresh(), Served: p.served(c), Unfenced: p.awaitsFailback(c, s[c])}
		if s[c].Claim > s[c.Other()].LeaderSeq {
			x.Claimed = p.stored(c).At
		}
		if s[c].Claim > 0 && s.Says(c) == c && s[c].Settled() && x.Readable {
			acks := p.view(c).Members(p.o.Mirror)
			x.Silent = slices.DeleteFunc(p.o.Halves[c].fronts(p.o.Mirror), func(id string) bool { return acks[id].Seq >= s[c].Claim })
		}
		x.Emptied = x.Readable && s[c].Seq == 0 && s.Behind(c)
		out.Clusters[c] = x
	}
	return out
}

// awaitsFailback reports whether a partition that the clients have left on c without a fence does not follow yet.
func (p *Pair) awaitsFailback(c sites.Cluster, st epoch.Switch) bool {
	return st.Unfenced && st.Side == epoch.SideSource && slices.ContainsFunc(p.o.Halves[c.Other()].partitions(p.o.Mirror), func(there *ledger.Partition) bool {
		here := p.view(c).Partition(there.Topic, there.Partition)
		return there.Mark() > 0 && stopped(there) && (here == nil || here.Record != nil && stopped(here) && here.Mark() <= st.Keep)
	})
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
	if r.Mirror == "" {
		r.Mirror = p.o.Mirror
	}
	return p.o.Halves[to], r, nil
}

// reporter returns the service that has led the newest attempt towards a cluster, or towards either if to is empty.
func (p *Pair) reporter(to string) (*Service, error) {
	s, _, err := p.half(Request{To: to})
	if states := p.states(); to == "" && (states[sites.Second].Leader != "" || states[sites.First].Attempt > states[sites.Second].Attempt) {
		s = p.o.Halves[sites.First]
	}
	return s, err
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
			s, err := p.reporter(c.To)
			if err != nil {
				return nil, err
			}
			c.Mirror = p.o.Mirror
			return s.Cancel(ctx, c)
		}),
		"GET " + PathSwitch: admin.Query(func(_ context.Context, q url.Values) (*Report, error) {
			s, err := p.reporter(q.Get("to"))
			if err != nil {
				return nil, err
			}
			return s.Report(p.o.Mirror)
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

// Describe sends nothing, as [Service.Describe] does.
func (p *Pair) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector], in place of the halves.
func (p *Pair) Collect(out chan<- prometheus.Metric) {
	s, e := p.Standing(), p.effect.Load()
	collectFront(out, p.o.Mirror, e.shut == nil && e.step < epoch.SwitchFenced)
	for _, c := range s.Clusters {
		labels := prometheus.Labels{"cluster": c.Name}
		out <- gauge("lockstep_cluster_in_use", "1 for the cluster that has the clients, and for both if each was put in use without the other.", c.Name == s.InUse || s.Disputed, labels)
		out <- gauge("lockstep_cluster_readable", "1 while this instance reads the cluster's ledger.", c.Readable, labels)
	}
	p.o.Halves[p.InUse().Other()].Collect(out)
}
