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

// directDialer returns a dialer that connects to the instance i instead of the load balancer.
func (r *run) directDialer(i *instance) func(ctx context.Context, network, address string) (net.Conn, error) {
	host := r.w.Net.Host(i.site.name, "probe")
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return host.DialContext(ctx, network, strings.Replace(address, r.new.address, i.ip, 1))
	}
}

// strand kills the site that has no clients, and checks that the clients can continue to write. They must need no command for that, except
// a lift if zero_loss holds their writes.
func (r *run) strand(ctx context.Context, s plot.Step) error {
	if err := r.reuniteWaves(ctx, s); err != nil {
		return err
	}
	if !r.Has("sites") {
		return errNothingToDo
	}
	r.killSite(ctx, r.other(r.inUse()))
	backoff.Sleep(ctx, 5*time.Second) // the load balancer removes the dead site's instances meanwhile
	if err := r.checkHoldThenLift(ctx, s); err != nil {
		return err
	}
	since := time.Now()
	return plot.Poll(ctx, time.Second, func() error {
		if !r.observed.acknowledgedSince(since, topics()...) {
			return plot.Faultf("clients stand still with a site that they don't use", "no write since %s", formatTime(since))
		}
		return nil
	})
}

// die kills a site, whatever is in progress, and then runs `lockstep switch --lost` at the other site.
func (r *run) die(ctx context.Context, s plot.Step) error {
	lost := r.siteOf(s.Args[0])
	if !r.Has("sites") || r.awaitsSalvage() || r.other(lost).lost {
		return errNothingToDo
	}
	var witness *instance
	if !r.attemptPending { // requesting a verdict would give the background switch time to advance
		witness = r.other(lost).activeInstance()
	}
	l := r.beginLoss(ctx, witness, lost)
	r.killSite(ctx, lost)
	err := r.failOver(ctx, l, r.other(lost))
	r.attempt.Wait()
	r.attemptPending = false
	return err
}

// findClients queries every instance for the cluster that the clients use, after a switch has ended. All instances must agree.
func (r *run) findClients(ctx context.Context) error {
	at := map[string]bool{}
	for _, i := range r.instances {
		var s struct {
			InUse string `json:"in_use"`
			Apart []string
		}
		if err := i.get(ctx, r.operatorHost, 10*time.Second, "/v1/clusters", &s); err != nil {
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
