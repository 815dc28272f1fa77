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
	"github.com/lockstep-kafka/lockstep/internal/version"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/keeper"
)

// half holds the components that belong to one destination cluster. An installation at two sites has one for each
// cluster, and any other has only one.
type half struct {
	*app
	name      string // of the cluster; "" unless the clusters have names
	index     int    // in halves
	log       *slog.Logger
	reg       *prometheus.Registry
	client    *kgo.Client
	adm       *kadm.Client
	opts      []kgo.Opt            // for Lockstep's kgo clients of the cluster
	sec       brokerlogin.Security // for its other connections there
	rf        int
	view      *ledger.View
	writer    *ledger.Writer
	urgent    *ledger.Writer // clients wait for a switch's decision, so it must not queue behind partitions that stop
	registrar *ledger.Registrar
	control   *control.Service
	waves     *routing.Service
	clients   *clientcheck.Service
	monitor   *monitor.Monitor
	keeper    *keeper.Keeper // nil unless there are two halves
	self      *selfCheck
	mirrors   *mirrorSlot
	policy    ledgerPolicy
}

// config returns the half's part of a configuration.
func (h *half) config(c *config.Config) *config.Config { return c.MirroringInto(h.index) }

// connect makes the clients of the half's cluster.
func (h *half) connect(c *config.Config) (err error) {
	h.opts, h.sec, err = brokerlogin.Destination(h.process.net, c.Destination)
	if err != nil {
		return err
	}
	h.follow(h.sec)
	h.client, err = transit.NewClient(h.opts...)
	if err != nil {
		return fmt.Errorf("client for the destination: %w", err)
	}
	h.closes = append(h.closes, h.client.Close)
	h.adm = kadm.NewClient(h.client)
	h.rf = c.Destination.LedgerReplicationFactor
	h.view = ledger.NewView(ledger.ViewOptions{Client: h.opts, Logger: h.log, Guard: h.surveyLedger})
	for _, w := range []**ledger.Writer{&h.writer, &h.urgent} {
		*w, err = ledger.NewWriter(ledger.WriterOptions{Client: h.opts, View: h.view, Logger: h.log})
		if err != nil {
			return err
		}
		h.closes = append(h.closes, (*w).Close)
	}
	return nil
}

// assemble makes the parts that need the proxy.
func (h *half) assemble(c *config.Config) error {
	h.newKeeper(c)
	first, err := h.newMirrors(c)
	if err != nil {
		return err
	}
	h.protect(first)
	h.mirrors = newMirrorSlot(first)
	h.registrar = ledger.NewRegistrar(ledger.RegistrarOptions{
		ID: h.id, Version: version.String(), Address: c.Admin.Address, Mirrors: fingerprints(c),
		View: h.view, Writer: h.writer, Drain: h.drain(c), Logger: h.log,
	})
	h.control = newControl(c, h)
	h.newMonitor(c)
	return nil
}

// routes returns the half's part of the admin API, but for the switch.
func (h *half) routes() admin.Routes {
	all := admin.API(h.control)
	maps.Copy(all, h.ledgerRoutes())
	maps.Copy(all, h.monitor.Routes())
	all["GET /v1/status"] = admin.Query(func(context.Context, url.Values) (any, error) { return h.status(), nil })
	return all
}

// waitView waits for the first full read of the ledger. It returns false if ctx ends first.
func (h *half) waitView(ctx context.Context) bool { return h.view.WaitReady(ctx) == nil }

// onlyOne fails if a live instance at another admin address has the same id, because the two would push each other
// out of the instances' consumer group for ever. A restart at the same address passes at once.
func (h *half) onlyOne(address string) error {
	for _, i := range h.view.Instances() {
		// Each instance renews an entry in the ledger, with its admin address. It counts as alive until the entry's Lease. An
		// entry without an address may be this instance's own, from before a restart.
		elsewhere := i.Address != "" && i.Address != address
		if i.ID == h.id && elsewhere && time.Now().Before(i.Lease) {
			return fmt.Errorf("instance.id %q is in use by a live instance (admin address %s, seen alive until %s): "+
				"give each its own id; if that one is gone, start again after that time",
				h.id, i.Address, i.Lease.Format(time.RFC3339))
		}
	}
	return nil
}

// ensureFirst and ensureWait are the timeouts of the first and of later tries to reach the destination. The first is
// short, so that a wrong address is logged quickly.
const (
	ensureFirst = 2 * time.Second
	ensureWait  = 10 * time.Second
)

// ensureBackoff is the longest pause between two tries. Tries slow down because brokers count each failed login.
const ensureBackoff = 30 * time.Second

// ensureLedger creates the ledger's topic. While the destination is unreachable or the ledger is being moved, it logs
// that and retries.
func (h *half) ensureLedger(ctx context.Context) error {
	limit := ensureFirst
	for pauses := backoff.New(time.Second, ensureBackoff); ; {
		try, cancel := context.WithTimeout(ctx, limit)
		err := ledger.EnsureTopic(try, h.adm, h.rf)
		if err != nil && try.Err() != nil {
			err = fmt.Errorf("not within %v: %w", limit, err)
		}
		limit = ensureWait
		cancel()
		var wrong *ledger.TopicError
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.As(err, &wrong) && !ledger.IsTwoLedgers(err) {
			return h.despitePolicy(ctx, err)
		}
		wait := pauses.Next()
		h.log.Warn("the ledger's topic is not ready: nothing is mirrored, and mirror topics are not served", "err", err, "retry_in", wait)
		if !backoff.Sleep(ctx, backoff.Jitter(wait, 2)) {
			return ctx.Err()
		}
	}
}
