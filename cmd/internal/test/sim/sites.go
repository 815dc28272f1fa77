package sim

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// past returns a dialer that reaches one instance instead of the balancer.
func (r *run) past(i *instance) func(ctx context.Context, network, address string) (net.Conn, error) {
	host := r.w.Net.Host(i.site.name, "probe")
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return host.DialContext(ctx, network, strings.Replace(address, r.new.address, i.ip, 1))
	}
}

// strand takes away the site that has no clients. They must go on without any command.
func (r *run) strand(ctx context.Context, s plot.Step) error {
	if err := r.gather(ctx, s); err != nil {
		return err
	}
	if !r.Has("sites") {
		return errIdle
	}
	r.darken(ctx, r.other(r.inUse()))
	backoff.Sleep(ctx, 5*time.Second) // the balancer drops its instances
	if err := r.standStill(ctx, s); err != nil {
		return err
	}
	since := time.Now()
	return plot.Poll(ctx, time.Second, func() error {
		if !r.journal.acknowledgedSince(since, topics()...) {
			return plot.Faultf("clients stand still with a site that they don't use", "no write since %s", clock(since))
		}
		return nil
	})
}

// die takes a site away whatever is under way, and gives the one command at the other.
func (r *run) die(ctx context.Context, s plot.Step) error {
	lost := r.siteOf(s.Args[0])
	if !r.Has("sites") || r.unsalvaged() || r.other(lost).lost {
		return errIdle
	}
	var witness *instance
	if !r.attempted { // a question would let the switch get on
		witness = r.other(lost).awake()
	}
	l := r.beforeLoss(ctx, witness, lost)
	r.darken(ctx, lost)
	err := r.failOver(ctx, l, r.other(lost))
	r.attempt.Wait()
	r.attempted = false
	return err
}

// findClients asks every instance where the clients are, once a switch has ended.
func (r *run) findClients(ctx context.Context) error {
	at := map[string]bool{}
	for _, i := range r.instances {
		var s struct {
			InUse string `json:"in_use"`
			Apart []string
		}
		if err := i.get(ctx, r.terminal, 10*time.Second, "/v1/clusters", &s); err != nil {
			return err
		}
		at[fmt.Sprint(s)] = true
		r.onNew = s.InUse == newSite
		r.apart = s.Apart
	}
	if len(at) > 1 {
		return plot.Faultf("the instances never agree where the clients are", "%v", at)
	}
	return nil
}
