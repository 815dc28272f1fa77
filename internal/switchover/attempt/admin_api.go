package attempt

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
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
	maps.Copy(routes, s.peers)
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
		return nil, badRequest("max_pause_ms is no whole number", "give milliseconds, or leave it out")
	}
	l, r, err := s.leaderOf(switchover.Request{
		Mirror:         q.Get("mirror"),
		To:             q.Get("to"),
		MaxPauseMillis: pause,
		Back:           set("back"),
		SourceLost:     set("source_lost"),
		DiscardLocal:   set("discard_local"),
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
	// Otherwise the check says where the clients are, or that there is no such mirror.
	if m := l.Mirrors()[r.Mirror]; m != nil && l.awaitsClients(r) {
		if err := m.TryLogins(ctx); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}
	return l.check(ctx, r)
}

// leaderOf translates a request, and returns the half that leads its attempt. A half serves one cluster's ledger, and an attempt is one
// try of a switch. sites.First is the cluster on which the clients began, and sites.Second is the other one. No later code knows the
// older flags Back, SourceLost and DestinationLost.
func (s *Service) leaderOf(asked switchover.Request) (*leader, request, error) {
	r := request{unnamed: asked.Mirror == "", Move: switchover.Move{
		Mirror: cmp.Or(asked.Mirror, s.Whole), By: asked.By, To: sites.Second, Lost: asked.SourceLost || asked.DestinationLost,
		Force: asked.Force, AbortTransactions: asked.AbortTransactions, DiscardLocal: asked.DiscardLocal,
		MaxPause: cmp.Or(time.Duration(asked.MaxPauseMillis)*time.Millisecond, switchover.DefaultMaxPause),
	}}

	// Back and DestinationLost both ask for the way back to where the clients began. They count only without --to.
	backByFlag := asked.To == "" && (asked.Back || asked.DestinationLost)
	if asked.To == s.Name(sites.First) || backByFlag {
		r.To = sites.First
	}

	l := s.leaders[r.To]
	switch arrives := r.To == l.Cluster; {
	case asked.To != "" && asked.To != s.Name(r.To):
		return nil, r, badRequest("there is no cluster "+switchover.Quote(asked.To),
			"write --to "+s.Name(sites.First)+" or --to "+s.Name(sites.Second))
	case asked.To == "" && asked.SourceLost && !arrives:
		return nil, r, badRequest("clients can't go back to a source that is lost", "leave out --source-lost")
	case r.DiscardLocal && arrives:
		return nil, r, badRequest("nothing needs to be discarded on the way to "+l.called(r.To), "leave out --discard-local")
	case asked.MaxPauseMillis < 0 || asked.MaxPauseMillis > longestPause.Milliseconds():
		return nil, r, badRequest("--max-pause is out of range", "choose at most "+longestPause.String())
	case r.Lost && arrives:
		if r.Mirror == s.Whole || l.IsWave(r.Mirror) {
			// A switch with --lost moves the whole mirror and all its waves, whichever of them the request names. It begins with the
			// first that needs an attempt (claims). The mirror comes before its waves, because its attempt lifts the hold.
			all := append([]string{s.Whole}, l.Selection(s.Whole).Waves()...)
			if i := slices.IndexFunc(all, l.otherSide(nil).claims); i >= 0 {
				r.Mirror = cmp.Or(all[i], r.Mirror)
			}
		}
	}
	return l, r, nil
}

func badRequest(cause, remedy string) error {
	return &control.Error{Kind: control.BadRequest, Cause: cause, Remedy: remedy}
}

// reporter returns the half that has led a switch's newest attempt towards a cluster, or towards either if to is empty.
func (s *Service) reporter(mirror, to string) (*leader, string, error) {
	l, r, err := s.leaderOf(switchover.Request{Mirror: mirror, To: to})

	// leaderOf has chosen the second cluster if to is empty, but only the half that has led an attempt has its report. The first
	// cluster's has led the newest one if the second ledger only has a copy of its state (Leader is set), or an earlier attempt.
	states := s.States(r.Mirror)
	firstLedLast := states[sites.Second].Leader != "" || states[sites.First].Attempt > states[sites.Second].Attempt
	if to == "" && firstLedLast {
		l = s.leaders[sites.First]
	}
	return l, r.Mirror, err
}
