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
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/status/page"
	"github.com/lockstep-kafka/lockstep/internal/switchover/attempt"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// Options holds the arguments of [Run] that don't come from the configuration file, such as where to write the log.
type Options struct {
	LogTo io.Writer
	Ready chan<- struct{} // Ready is closed when clients can be served. It may be nil.
	// Reload specifies the configuration file to watch for changes. If Reload is nil, the configuration never changes.
	Reload *Reload
	// Sockets configures how the listening sockets stay open across a restart of the process.
	Sockets sockets.Options
	// StayAfterHandover makes Run wait until its context ends, even after a new process has taken over.
	StayAfterHandover bool
	// SetGCPercent sets the garbage collector's target. Run lowers the target for a large mirror, to save memory. If SetGCPercent is nil,
	// Run doesn't tune the collector.
	SetGCPercent func(percent int)
}

// app holds the running components of a Lockstep instance: the proxy, the admin server, and each destination cluster's ledger and mirrors.
// [Run] builds a new app when a destination cluster or its ledger is replaced.
type app struct {
	id       string // this instance's id
	log      *slog.Logger
	settings *runtimeSettings
	process  *process
	reg      *prometheus.Registry
	// parts has one element for each cluster that this instance mirrors into. If there are two such clusters, the proxy is configured with
	// the second as its destination.
	parts       []*clusterPart
	promise     *ledger.Promise // nil if only an operator may forget this instance
	fronts      *front.Service
	attempts    *attempt.Service
	proxy       *proxy.Proxy
	proxyFronts []*proxy.Front
	admin       *admin.Server // nil if admin.address is not configured
	tls         []tlsconf.Reloader
	// certificates has the TLS files of the listeners and of their clients' connections. Each cluster's watch has those of Lockstep's login.
	certificates []certificateHolder
	// ownNames has the user names with which Lockstep itself logs in at the brokers. It is filled only if a listener has a client_identity.
	ownNames     tlsconf.OwnNames
	users        *users.Files // nil unless logins are swapped
	loginChecker *usercheck.Checker
	closers      []func()
	needs        needs.Table
	adopted      waves.Adoptions
	ending       atomic.Bool
	reloadErr    atomic.Pointer[error] // why the latest configuration reload was rejected, or nil
}

func (a *app) destination() *clusterPart { return a.parts[len(a.parts)-1] }

func (a *app) ready() error {
	if a.ending.Load() {
		return admin.ErrShuttingDown
	}
	if err := a.proxy.Ready(); err != nil {
		return err
	}
	if len(a.parts) == 2 {
		return a.fronts.Ready()
	}
	if slices.ContainsFunc(a.proxyFronts, (*proxy.Front).ServesSource) {
		return nil // Clients that use the source through a front must still reach this instance while the destination is down.
	}
	if !a.destination().view.Fresh() {
		return fmt.Errorf("the ledger has not been read to its end within the last %s", timing.Lease)
	}
	return nil
}

func (a *app) signalWhenReady(ctx context.Context, signal func()) {
	for a.ready() != nil {
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
	signal()
}

func (a *app) close() {
	for i := len(a.closers) - 1; i >= 0; i-- {
		a.closers[i]()
	}
}

func build(c *config.Config, p *process) (_ *app, err error) {
	a := &app{id: p.id, log: p.log, settings: p.settings, process: p, reg: prometheus.NewRegistry()}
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
		h := &clusterPart{app: a, name: c.ClusterNames()[cluster], index: i, log: a.log, reg: prometheus.NewRegistry()}
		if c.HasClusterNames() {
			h.log = directionLogger(a.log, c.ClusterNames()[1-cluster], h.name)
		}
		a.parts = append(a.parts, h)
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
	a.promise = a.newPromise(c)
	err = a.newLoginChecker(c)
	if err != nil {
		return nil, err
	}
	for _, h := range a.parts {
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

// discard releases the resources that build has acquired. It is for an app that will never be run.
func (a *app) discard() {
	if a.proxy != nil {
		a.proxy.Close()
	}
	for _, h := range a.parts {
		if h.mirrors != nil {
			h.mirrors.current.close()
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

// warnMissingID logs a warning if a mirror supports unclean leader elections and instance.id is not set. With that support, failbacks and
// recoveries wait for an acknowledgement from every registered instance. Without instance.id, a killed process restarts under a new id, so
// the old id's acknowledgement never comes. That matters only for an instance that the others can't forget by themselves.
func warnMissingID(log *slog.Logger, c *config.Config, unclean func(mirror string) bool) {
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

// instanceID returns the configured instance id, or else a random id that no other process has.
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
		return slog.New(throttleWarnings(slog.NewJSONHandler(to, o)))
	}
	return slog.New(throttleWarnings(slog.NewTextHandler(to, o)))
}
