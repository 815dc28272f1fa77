package attempt

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/admin"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// Routes returns the switch's part of the admin API.
func (s *Service) Routes() admin.Routes {
	second := s.leaders[sites.Second]
	routes := admin.Routes{
		"POST " + switchover.PathSwitch: admin.Action(s.Begin),
		"POST " + switchover.PathCancel: admin.Action(s.Cancel),
		"POST " + switchover.PathLogins: admin.Action(s.tryLogins),
		"POST " + switchover.PathWatch:  admin.Action(second.Watch),
		"GET " + switchover.PathCheck:   admin.Query(s.checkRoute),
		"GET " + switchover.PathSwitch: admin.Query(func(_ context.Context, q url.Values) (*switchover.Report, error) {
			l, mirror, err := s.reporter(q.Get("mirror"), q.Get("to"))
			if err != nil {
				return nil, err
			}
			return l.report(mirror)
		}),
		"GET " + switchover.PathWaves: admin.Query(func(ctx context.Context, q url.Values) (*switchover.Proposals, error) {
			return second.Propose(ctx, q.Get("mirror"))
		}),
	}
	if s.Paired() {
		routes["GET "+switchover.PathClusters] = admin.Query(func(context.Context, url.Values) (switchover.Sites, error) { return second.fronts.Sites(), nil })
	} else {
		routes["POST "+switchover.PathFollow] = admin.Action(second.follow)
	}
	return routes
}

// Begin checks the gates and arms a switch, which then goes on without the caller.
func (s *Service) Begin(ctx context.Context, asked switchover.Request) (*switchover.Report, error) {
	l, r, err := s.leaderOf(asked)
	if err != nil {
		return nil, err
	}
	return l.begin(ctx, r)
}

// Cancel gives an attempt up, unless it has been decided.
func (s *Service) Cancel(ctx context.Context, c switchover.Cancel) (*switchover.Report, error) {
	l, mirror, err := s.reporter(c.Mirror, c.To)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, control.MaxWait)
	defer cancel()
	if err := l.abandon(ctx, mirror, c.Attempt, "it was cancelled by "+cmp.Or(c.By, "an operator")); err != nil {
		return nil, switchover.Unavailable(err)
	}
	return l.report(mirror)
}

func (s *Service) checkRoute(ctx context.Context, q url.Values) (*switchover.Check, error) {
	set := func(name string) bool { return q.Get(name) == "true" }
	pause, err := strconv.ParseInt(cmp.Or(q.Get("max_pause_ms"), "0"), 10, 64)
	if err != nil {
		return nil, &control.Error{Kind: control.BadRequest, Cause: "max_pause_ms is no whole number", Remedy: "give milliseconds, or leave it out"}
	}
	l, r, err := s.leaderOf(switchover.Request{
		Mirror: q.Get("mirror"), To: q.Get("to"), MaxPauseMillis: pause, Back: set("back"), SourceLost: set("source_lost"), DiscardLocal: set("discard_local"),
	})
	if err != nil {
		return nil, err
	}
	return l.check(ctx, r)
}

func (s *Service) tryLogins(ctx context.Context, asked switchover.Request) (*switchover.Check, error) {
	l, r, err := s.leaderOf(asked)
	if err != nil {
		return nil, err
	}
	m, err := l.requested(r)
	if err != nil {
		return nil, err
	}
	if l.awaitsClients(r) { // otherwise the check says where the clients are
		if err := m.TryLogins(ctx); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}
	return l.check(ctx, r)
}

// leaderOf returns the half that leads an attempt, and the request as that one takes it. At two sites that is the half which the
// clients go to, and the flags of an installation in two parts name the first cluster as the source.
func (s *Service) leaderOf(asked switchover.Request) (*leader, request, error) {
	r, to := request{Request: asked}, slices.Index(s.Names[:], asked.To)
	switch {
	case !s.Paired():
		return s.leaders[sites.Second], r, nil
	case r.DiscardLocal:
		return nil, r, &control.Error{Kind: control.BadRequest, Cause: "nothing needs to be discarded, because each cluster follows the other", Remedy: "leave out --discard-local"}
	case r.To == "" && (r.Back || r.DestinationLost):
		to = int(sites.First)
	case r.To == "":
		to = int(sites.Second)
	case to < 0:
		return nil, r, &control.Error{Kind: control.BadRequest, Cause: "there is no cluster " + switchover.Quote(r.To), Remedy: "write --to " + s.Names[0] + " or --to " + s.Names[1]}
	}
	r.To, r.SourceLost, r.Back, r.DestinationLost = "", r.SourceLost || r.DestinationLost, false, false
	if r.unnamed = r.Mirror == ""; r.unnamed || r.SourceLost && s.leaders[to].IsWave(r.Mirror) { // the mirror's claim lifts the hold, so it comes first
		r.Mirror = s.Whole
	}
	return s.leaders[to], r, nil
}

// reporter returns the half that has led a switch's newest attempt towards a cluster, or towards either if to is empty.
func (s *Service) reporter(mirror, to string) (*leader, string, error) {
	l, r, err := s.leaderOf(switchover.Request{Mirror: mirror, To: to})
	if states := s.States(r.Mirror); s.Paired() && to == "" && (states[sites.Second].Leader != "" || states[sites.First].Attempt > states[sites.Second].Attempt) {
		l = s.leaders[sites.First]
	}
	return l, r.Mirror, err
}
