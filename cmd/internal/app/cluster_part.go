package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/clients/clientcheck"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/upkeep"
	"github.com/lockstep-kafka/lockstep/internal/version"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
)

// clusterPart is the part of an instance that serves one destination cluster. It holds the connections to that cluster, its ledger, and the
// mirrors that copy into it. An instance has two such parts in an installation at two sites, and otherwise only one.
type clusterPart struct {
	*app
	name   string // the cluster's name, or "" if the configuration doesn't name the clusters
	index  int    // this part's index in app.parts
	log    *slog.Logger
	reg    *prometheus.Registry
	client *kgo.Client
	adm    *kadm.Client
	opts   []kgo.Opt            // options for Lockstep's own kgo clients of the cluster
	sec    brokerlogin.Security // TLS and SASL for Lockstep's other connections to the cluster
	rf     int
	view   *ledger.View
	writer *ledger.Writer
	// urgentWriter is a second ledger writer, which stores the decision to switch the clients. Clients wait for that write, so it must not
	// queue behind the ledger writes for partitions that are failing over.
	urgentWriter *ledger.Writer
	registrar    *ledger.Registrar
	control      *control.Service
	waves        *routing.Service
	clients      *clientcheck.Service
	monitor      *monitor.Monitor
	enforcer     *enforcer.Enforcer // enforces zero loss; nil unless the installation has two sites
	selfCheck    *selfCheck
	watch        *upkeep.Watch
	mirrors      *mirrorSlot
	ledgerConfig ledgerConfigCheck
}

// config returns the part of configuration c that applies to mirroring into h's cluster.
func (h *clusterPart) config(c *config.Config) *config.Config { return c.MirroringInto(h.index) }

// connect creates the Kafka client, the ledger reader and the ledger writers for h's cluster.
func (h *clusterPart) connect(c *config.Config) (err error) {
	_, h.sec, err = brokerlogin.Destination(h.process.net, c.Destination)
	if err != nil {
		return err
	}
	h.opts = h.clientOptions(c, h.process.net, c.Destination.Bootstrap, h.sec)
	h.watchTLS(h.sec)
	h.client, err = transit.NewClient(h.opts...)
	if err != nil {
		return fmt.Errorf("client for the destination: %w", err)
	}
	h.closers = append(h.closers, h.client.Close)
	h.adm = kadm.NewClient(h.client)
	h.rf = c.Destination.LedgerReplicationFactor
	h.view = ledger.NewView(ledger.ViewOptions{Client: h.opts, Logger: h.log, Guard: h.guardAgainstLedgerLoss})
	for _, w := range []**ledger.Writer{&h.writer, &h.urgentWriter} {
		*w, err = ledger.NewWriter(ledger.WriterOptions{Client: h.opts, View: h.view, Logger: h.log})
		if err != nil {
			return err
		}
		h.closers = append(h.closers, (*w).Close)
	}
	return nil
}

// assemble creates the mirrors into this cluster, and the services around them, such as the handler of operators' requests and the status
// monitor. The proxy must exist already.
func (h *clusterPart) assemble(c *config.Config) error {
	h.newEnforcer(c)
	first, err := h.newMirrors(c)
	if err != nil {
		return err
	}
	h.attachEnforcer(first)
	h.mirrors = newMirrorSlot(first)
	h.registrar = ledger.NewRegistrar(ledger.RegistrarOptions{
		ID: h.id, Version: version.String(), Address: c.Admin.Address, Mirrors: fingerprints(c),
		View: h.view, Writer: h.writer, Drain: h.drainFunc(c), Promise: h.promise, Logger: h.log,
	})
	h.control = newControl(c, h)
	h.newMonitor(c)
	return nil
}

// routes returns the admin API's routes for h's cluster, except the routes of the switch.
func (h *clusterPart) routes() admin.Routes {
	all := admin.API(h.control)
	maps.Copy(all, h.ledgerRoutes())
	maps.Copy(all, h.monitor.Routes())
	all["GET /v1/status"] = admin.Query(func(context.Context, url.Values) (any, error) { return h.status(), nil })
	return all
}

// waitView waits for the first full read of the ledger. It returns false if ctx ends first.
func (h *clusterPart) waitView(ctx context.Context) bool { return h.view.WaitReady(ctx) == nil }

// checkUniqueID returns an error if another live instance, at a different admin address, has this instance's id. The instances share their
// work as static members of a consumer group, so two with the same id would keep fencing each other. An instance that restarts with the
// same address passes the check at once.
func (h *clusterPart) checkUniqueID(address string) error {
	for _, i := range h.view.Instances() {
		// Each instance renews a ledger entry that contains its admin address, and is considered alive until the entry's Lease. An entry
		// without an address may be this instance's own, from before a restart.
		elsewhere := i.Address != "" && i.Address != address
		if i.ID == h.id && elsewhere && time.Now().Before(i.Lease) {
			return fmt.Errorf("instance.id %q is in use by a live instance (admin address %s, seen alive until %s): "+
				"give each its own id; if that one is gone, start again after that time",
				h.id, i.Address, i.Lease.Format(time.RFC3339))
		}
	}
	return nil
}

// ensureFirstTimeout limits the first attempt to reach the destination, and ensureTimeout limits each later attempt. The first timeout is
// short, so that a wrong address is logged quickly.
const (
	ensureFirstTimeout = 2 * time.Second
	ensureTimeout      = 10 * time.Second
)

// ensureMaxBackoff is the longest pause between two attempts to reach the destination. The pauses grow because brokers count each failed
// login.
const ensureMaxBackoff = 30 * time.Second

// ensureLedger creates the ledger's topic if it doesn't exist. While the destination is unreachable or the ledger is being moved,
// ensureLedger logs a warning and retries.
func (h *clusterPart) ensureLedger(ctx context.Context) error {
	limit := ensureFirstTimeout
	for pauses := backoff.New(time.Second, ensureMaxBackoff); ; {
		try, cancel := context.WithTimeout(ctx, limit)
		err := ledger.EnsureTopic(try, h.adm, h.rf)
		if err != nil && try.Err() != nil {
			err = fmt.Errorf("not within %v: %w", limit, err)
		}
		limit = ensureTimeout
		cancel()
		var wrong *ledger.TopicError
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.As(err, &wrong) && !ledger.IsTwoLedgers(err) {
			return h.tolerateUnsafeConfig(ctx, err)
		}
		wait := pauses.Next()
		h.log.Warn("the ledger's topic is not ready: nothing is mirrored, and mirror topics are not served", "err", err, "retry_in", wait)
		if !backoff.Sleep(ctx, backoff.Jitter(wait, 2)) {
			return ctx.Err()
		}
	}
}
