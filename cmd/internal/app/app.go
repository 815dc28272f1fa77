// Package app builds a Lockstep process from its configuration. It starts and ends the ledger, mirrors, proxy and admin
// server in the order of their dependencies.
package app

import (
	"context"
	crand "crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app/sockets"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/status/page"
	"github.com/lockstep-kafka/lockstep/internal/switchover/attempt"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// Options holds the arguments of Run that are not in the configuration.
type Options struct {
	LogTo io.Writer
	Ready chan<- struct{} // closed when clients can be served; may be nil
	// Reload names a configuration file to follow. If it is nil, the configuration never changes.
	Reload *Reload
	// Sockets says how listening sockets outlive the process.
	Sockets sockets.Options
	// StayAfterHandover makes Run wait for its context's end after a new process
	// has taken over.
	StayAfterHandover bool
	// SetGCPercent lets a large mirror save memory. It is nil unless the collector is Run's to tune.
	SetGCPercent func(percent int)
}

// app holds the components that last as long as the clusters behind them stay the same.
type app struct {
	id       string // of this instance
	log      *slog.Logger
	switches *switches
	process  *process
	reg      *prometheus.Registry
	halves   []*half // the last one's cluster is the proxy's destination
	fronts   *front.Service
	attempts *attempt.Service
	proxy    *proxy.Proxy
	switched []*proxy.Front
	admin    *admin.Server // nil: no address
	tls      []tlsconf.Reloader
	own      tlsconf.OwnNames // filled only if a listener has a client_identity
	users    *users.Files     // nil unless logins are swapped
	prover   *usercheck.Checker
	closes   []func()
	needs    needs.Table
	adopted  waves.Adoptions
	ending   atomic.Bool
	refused  atomic.Pointer[error] // why the newest reload changed nothing
}

func (a *app) destination() *half { return a.halves[len(a.halves)-1] }

func (a *app) ready() error {
	if a.ending.Load() {
		return admin.ErrEnding
	}
	if err := a.proxy.Ready(); err != nil {
		return err
	}
	if len(a.halves) == 2 {
		return a.fronts.Ready()
	}
	if slices.ContainsFunc(a.switched, (*proxy.Front).ServesSource) {
		return nil // the clients of the source must not lose their address because the destination is down
	}
	if !a.destination().view.Fresh() {
		return fmt.Errorf("the ledger has not been read to its end within the last %s", timing.Lease)
	}
	return nil
}

func (a *app) tellReady(ctx context.Context, tell func()) {
	for a.ready() != nil {
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
	tell()
}

func (a *app) close() {
	for i := len(a.closes) - 1; i >= 0; i-- {
		a.closes[i]()
	}
}

func build(c *config.Config, p *process) (_ *app, err error) {
	a := &app{id: p.id, log: p.log, switches: p.switches, process: p, reg: prometheus.NewRegistry()}
	a.reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	defer func() {
		if err != nil {
			a.discard()
		}
	}()
	a.users, err = users.Open(c)
	if err != nil {
		return nil, err
	}
	for i, cluster := range c.LedgerClusters() {
		h := &half{app: a, name: c.ClusterNames()[cluster], index: i, log: a.log, reg: prometheus.NewRegistry()}
		if c.HasClusterNames() {
			h.log = halfLog(a.log, c.ClusterNames()[1-cluster], h.name)
		}
		a.halves = append(a.halves, h)
		if err == nil {
			err = h.connect(h.config(c))
		}
	}
	if err != nil {
		return nil, err
	}
	a.proxy, err = newProxy(c, a)
	if err != nil {
		return nil, err
	}
	err = a.newProver(c)
	if err != nil {
		return nil, err
	}
	for _, h := range a.halves {
		if err := h.assemble(h.config(c)); err != nil {
			return nil, err
		}
	}
	a.newSwitch(c)
	if c.Admin.Address != "" {
		a.admin, err = admin.New(admin.Options{
			Address:       c.Admin.Address,
			HealthAddress: c.Admin.HealthAddress,
			TokenFile:     c.Admin.TokenFile,
			ReadTokenFile: c.Admin.ReadTokenFile,
			Gatherer:      prometheus.GathererFunc(a.gather),
			Ready:         a.ready,
			Routes:        a.routes(c),
			Listen:        p.listen,
		})
		if err != nil {
			return nil, err
		}
		page.Mount(a.admin.Public)
	}
	return a, nil
}

// discard releases what build has made, if run does not follow.
func (a *app) discard() {
	if a.proxy != nil {
		a.proxy.Close()
	}
	for _, h := range a.halves {
		if h.mirrors != nil {
			h.mirrors.now.close()
		}
	}
	a.close()
}

func proxyLimits(l *config.Limits) proxy.Limits {
	p := proxy.Limits{
		MaxFrameBytes:       int(l.MaxFrameBytes),
		MaxConnections:      l.MaxConnections,
		MaxConnectionsPerIP: l.MaxConnectionsPerIP,
		MaxInFlight:         l.MaxInFlight,
		Memory:              int64(l.ProxyMemory),
		ClientOutboundMax:   int(l.ClientOutboundMax),
		IdleTimeout:         l.IdleTimeout.Std(),
		HandshakeTimeout:    l.HandshakeTimeout.Std(),
		FetchUpstreamMax:    int32(l.FetchUpstreamMaxBytes),
		StalledFrameTimeout: l.StalledFrameTimeout.Std(),
		DrainTimeout:        l.DrainTimeout.Std(),
		DrainDelay:          l.DrainDelay.Std(),
		MaxAge:              l.MaxConnectionAge.Std(),
	}
	if p.DrainTimeout == 0 {
		p.DrainTimeout = -1
	}
	return p
}

// warnNameless warns if unclean elections are supported without an instance.id. A killed process then restarts under a
// new id, and owners keep waiting for the old one.
func warnNameless(log *slog.Logger, c *config.Config, unclean func(mirror string) bool) {
	if c.Instance.ID != "" {
		return
	}
	for i := range c.Mirrors {
		if m := c.Mirrors[i].Name; unclean(m) {
			log.Warn("instance.id is not set, and unclean elections are supported: "+
				"once this process was killed, failbacks and recoveries wait for it under its old name until `lockstep forget`; "+
				"set instance.id to a name that outlives a restart", "mirror", m)
		}
	}
}

// instanceID is the configured id, or a name that no other process has.
func instanceID(c *config.Config) string {
	if c.Instance.ID != "" {
		return c.Instance.ID
	}
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "lockstep"
	}
	return host + "-" + crand.Text()[:8]
}

func newLogger(c config.Log, level slog.Leveler, to io.Writer) *slog.Logger {
	o := &slog.HandlerOptions{Level: level, ReplaceAttr: plainCauses}
	if c.Format == "json" {
		return slog.New(quiet(slog.NewJSONHandler(to, o)))
	}
	return slog.New(quiet(slog.NewTextHandler(to, o)))
}
