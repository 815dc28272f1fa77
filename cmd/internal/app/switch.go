package app

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/attempt"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/switchover/gates"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/mirror"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// newSwitch creates all components that move clients between the clusters.
func (a *app) newSwitch(c *config.Config) {
	pair := &switchover.ClusterPair{ID: a.id, Site: c.Instance.Site, Names: c.ClusterNames()}
	for _, h := range a.parts {
		pair.Halves[h.cluster()] = &switchover.ClusterPart{
			ClusterPair: pair,
			Cluster:     h.cluster(),
			View:        h.view,
			Writer:      h.urgentWriter,
			Control:     h.control,
			Logger:      h.log,
			Drain:       h.drainFunc(h.config(c)),
			Copier: func() switchover.Copier {
				return h.mirrors.manager()
			},
			Progress:      h.monitor.Progress,
			ProgressSince: h.monitor.ProgressSince,
			Client:        h.client,
			Dialer:        a.newDialer(c, h.process.net, h.sec, nil),
			Sole:          func() error { return h.checkUniqueID(c.Admin.Address) },
		}
	}
	second := a.destination()
	fronts := map[string]switchover.Front{}
	for _, m := range second.config(c).Mirrors {
		if f := a.proxy.Front(m.Name); f != nil {
			f.UseLedger(second.urgentWriter)
			f.ServeWhile(a.promise.MayServe)
			fronts[m.Name] = switchedFront{f}
			a.proxyFronts = append(a.proxyFronts, f)
		}
		if c.HasClusterNames() {
			pair.Whole = m.Name
		}
	}
	services := routing.New(pair, routing.Options{
		Fronts: fronts, Uses: a.proxy.Uses(),
		Adopted: &a.adopted, Split: func(s *waves.Selection) map[string]switchover.Front {
			fronts := map[string]switchover.Front{}
			for name, f := range a.proxy.Front(s.Mirror()).SetWaves(s) {
				fronts[name] = switchedFront{f}
			}
			return fronts
		},
	})
	// systemd sets this variable, which may contain a list of directories.
	dir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":")
	a.attempts = attempt.New(services, front.Options{
		Logger: a.log, Dir: dir, StayRegistered: second.registrar.KeepRegistered, WatchWrites: a.proxy.WatchWrites, Passed: a.proxy.Passed,
		Promise: a.promise,
	})
	a.fronts = a.attempts.Fronts
	a.reg.MustRegister(a.attempts)
	for _, h := range a.parts {
		h.waves = services[h.cluster()]
		a.closers = append(a.closers, func() { h.waves.SetMirrors(nil) })
		h.waves.SetMirrors(h.mirrors.current.switchable)
		if c.TwoWay() {
			h.monitor.JoinSites(monitor.TwoSites{
				Other:     h.other().monitor,
				Sites:     a.fronts.Sites,
				ZeroLoss:  h.enforcer.Status,
				Migration: c.Mirrors[0].SameOffsets.Enabled,
			})
		}
	}
}

// newPromise returns the promise with which the other instances may forget this one, or nil if the instance can't afford to give it.
func (a *app) newPromise(c *config.Config) *ledger.Promise {
	hasFront := slices.ContainsFunc(a.destination().config(c).Mirrors, func(m config.Mirror) bool { return a.proxy.Front(m.Name) != nil })
	if hasFront && len(a.parts) == 1 {
		// The source has no ledger, so the instance can't tell whether the destination is down or only cut off from it. The promise would
		// shut the source's clients out whenever the destination is down.
		return nil
	}
	return ledger.NewPromise(hasFront)
}

// cluster returns the position of this cluster in the installation's pair of clusters: first or second, as in the configuration. In an
// installation that mirrors in one direction only, the source is first and the destination is second.
func (h *clusterPart) cluster() sites.Cluster { return sites.Cluster(h.index + 2 - len(h.parts)) }

// switchedFront is an adapter that gives a front of the proxy the interface [switchover.Front], through which a switch controls the front
// and gets statistics about its clients.
type switchedFront struct{ *proxy.Front }

func (f switchedFront) Clients() switchover.ClientStats {
	seen := f.Seen()
	return switchover.ClientStats{
		Connections:       seen.Connections,
		Moved:             seen.Moved,
		UnreadResponses:   seen.Unread,
		LongestWaitMillis: seen.LongestWait.Milliseconds(),
	}
}

// newSwitchMirror describes a mirror for the code that switches its clients. The description has the mirror's clusters, its topics and
// groups, and the checks to run before a switch.
func (h *clusterPart) newSwitchMirror(c *config.Config, m *config.Mirror, o *mirror.MirrorOptions) *switchover.Mirror {
	out := &switchover.Mirror{
		Clusters: switchover.Clusters{
			Mirror:         m.Name,
			Destination:    h.client,
			Topic:          o.Filter.Within(h.view, o.Waves, m.Name).Match,
			TopicOfAnyWave: o.Filter.Match,
		},
		Waves:         o.Waves,
		SourceOptions: o.Source.Client,
		SourceHasSASL: m.Source.SASL.Mechanism != "",
		Bootstrap:     m.Source.Bootstrap,
		MonitorFor:    o.WatchAfterStop,
		DeleteAfter:   o.DeleteAfter,
		BumpStep:      m.BumpStep,
		Gates: func(ctx context.Context, both switchover.Clusters) []switchover.Gate {
			return h.switchGates(ctx, c, both)
		},
	}
	out.RightsOnReturn = func(ctx context.Context, both switchover.Clusters, parts []*ledger.Partition) switchover.Gate {
		clusters := parity.Clusters{Config: m, Login: c.Destination, Source: both.Source, Destination: both.Destination}
		return gates.RightsOnReturn(ctx, parts, clusters.GainsOnReturn)
	}
	out.TryLogins = func(ctx context.Context) error { return h.clients.TryLogins(ctx, m.Name) }
	out.Coverage = func() verdict.Coverage { return h.monitor.Coverage(m.Name) }
	out.Unknowns = func() []string { return h.clients.Unknowns(m.Name) }
	out.Gains = func() []problem.Problem { return h.clients.Gains(m.Name) }
	out.RetestLogins = func(ctx context.Context) error { return h.clients.RenewLoginReports(ctx, m.Name) }
	out.LoginResults = func(since time.Time) ([]problem.Problem, int) { return h.clients.CheckMovedClients(m.Name, since) }
	if h.enforcer != nil {
		out.ReportLoss = h.enforcer.Report
	}
	if o.Groups != nil {
		out.Group = o.Groups.Filter.Match
	}
	if peer := m.SourceAdmin; peer.Address != "" {
		out.Peer = &switchover.Peer{
			Net:       h.process.net,
			Address:   peer.Address,
			TokenFile: peer.TokenFile,
			Mirror:    cmp.Or(peer.Mirror, m.Name),
		}
	}
	return out
}
