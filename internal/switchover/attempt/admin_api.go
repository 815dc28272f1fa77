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
			l, mirror, err := s.reportingLeader(q.Get("mirror"), q.Get("to"))
			if err != nil {
				return nil, err
			}
			return l.report(mirror)
		}),
		"GET " + switchover.PathWaves: admin.Query(func(ctx context.Context, q url.Values) (*switchover.Proposals, error) {
			return second.Propose(ctx, q.Get("mirror"))
		}),
	}
	maps.Copy(routes, s.peerRoutes)
	return routes
}

// Begin checks the gates and starts a switch. The switch continues in the background after Begin has returned.
func (s *Service) Begin(ctx context.Context, req switchover.Request) (*switchover.Report, error) {
	l, r, err := s.translateRequest(req)
	if err != nil {
		return nil, err
	}
	return l.begin(ctx, r)
}

// Cancel gives up a running switch, unless the switch has already moved the clients or been given up.
func (s *Service) Cancel(ctx context.Context, c switchover.CancelRequest) (*switchover.Report, error) {
	l, mirror, err := s.reportingLeader(c.Mirror, c.To)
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
	l, r, err := s.translateRequest(switchover.Request{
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

func (s *Service) tryLogins(ctx context.Context, req switchover.Request) (*switchover.Check, error) {
	l, r, err := s.translateRequest(req)
	if err != nil {
		return nil, err
	}
	// The logins are tried only if the mirror exists and its clients are still on the source. In the other cases, the check below reports
	// where the clients are, or that there is no such mirror.
	if m := l.Mirrors()[r.Mirror]; m != nil && l.bringsClients(r) {
		if err := m.TryLogins(ctx); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}
	return l.check(ctx, r)
}

// translateRequest validates an API request, converts it to a [request], and returns the switchLeader that must run the switch. It converts
// the older flags Back, SourceLost and DestinationLost too, so that no later code needs to handle them.
//
// sites.First is the cluster on which the clients began, and sites.Second is the other cluster.
func (s *Service) translateRequest(req switchover.Request) (*switchLeader, request, error) {
	r := request{allClients: req.Mirror == "", Move: switchover.Move{
		Mirror: cmp.Or(req.Mirror, s.Whole), By: req.By, To: sites.Second, Lost: req.SourceLost || req.DestinationLost,
		Force: req.Force, AbortTransactions: req.AbortTransactions, DiscardLocal: req.DiscardLocal,
		MaxPause: cmp.Or(time.Duration(req.MaxPauseMillis)*time.Millisecond, switchover.DefaultMaxPause),
	}}

	// Back and DestinationLost both request a switch back to the cluster on which the clients began. Neither flag chooses the direction if
	// --to is given.
	backByFlag := req.To == "" && (req.Back || req.DestinationLost)
	if req.To == s.Name(sites.First) || backByFlag {
		r.To = sites.First
	}

	l := s.leaders[r.To]
	switch arrives := r.To == l.Cluster; {
	case req.To != "" && req.To != s.Name(r.To):
		return nil, r, badRequest("there is no cluster "+switchover.Quote(req.To),
			"write --to "+s.Name(sites.First)+" or --to "+s.Name(sites.Second))
	case req.To == "" && req.SourceLost && !arrives:
		return nil, r, badRequest("clients can't go back to a source that is lost", "leave out --source-lost")
	case r.DiscardLocal && arrives:
		return nil, r, badRequest("nothing needs to be discarded on the way to "+l.clusterPhrase(r.To), "leave out --discard-local")
	case req.MaxPauseMillis < 0 || req.MaxPauseMillis > longestPause.Milliseconds():
		return nil, r, badRequest("--max-pause is out of range", "choose at most "+longestPause.String())
	case r.Lost && arrives:
		if r.Mirror == s.Whole || l.IsWave(r.Mirror) {
			// A switch with --lost always moves the mirror and all its waves, even if the request specifies only one wave. Begin with the
			// first of them that needs to be switched. The mirror comes before its waves, because the mirror's switch lifts the hold.
			all := append([]string{s.Whole}, l.Selection(s.Whole).Waves()...)
			if i := slices.IndexFunc(all, l.otherCluster(nil).needsLostSwitch); i >= 0 {
				r.Mirror = cmp.Or(all[i], r.Mirror)
			}
		}
	}
	return l, r, nil
}

func badRequest(cause, remedy string) error {
	return &control.Error{Kind: control.BadRequest, Cause: cause, Remedy: remedy}
}

// reportingLeader finds the part of this instance that has the report of a mirror's newest switch. The parameter `to` is the name of the
// cluster that the switch led to, or empty for either cluster. The second result is the mirror's name, with the default filled in.
func (s *Service) reportingLeader(mirror, to string) (*switchLeader, string, error) {
	l, r, err := s.translateRequest(switchover.Request{Mirror: mirror, To: to})

	// Each cluster has its own switchLeader, and only the one that ran a switch has its report. Without a cluster's name, translateRequest
	// has chosen sites.Second, so check whether sites.First ran the newest switch instead. There are two signs of that. The ledger of
	// sites.Second has copied its state from the other ledger, which sets the field Leader. Or sites.First has the higher attempt number.
	states := s.States(r.Mirror)
	firstLedLast := states[sites.Second].Leader != "" || states[sites.First].Attempt > states[sites.Second].Attempt
	if to == "" && firstLedLast {
		l = s.leaders[sites.First]
	}
	return l, r.Mirror, err
}
