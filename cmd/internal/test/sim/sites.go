package sim

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// Sites is like [Series], but its fresh histories have one installation at both sites.
func Sites(main func(ctx context.Context, args []string, stdout, stderr io.Writer) int) plot.Series {
	s := Series(main)
	s.Generate = generateSites
	return s
}

func generateSites(seed uint64) plot.History {
	a := &author{Author: plot.NewAuthor(seed)}
	a.Set("sites", true)
	a.Set("peer", true)
	a.Set("pair", a.IntN(2) > 0)
	a.Set("brokers", a.IntN(2) > 0)
	a.Set("far", a.IntN(2) > 0)
	for range 2 + a.IntN(2) {
		a.Choose(
			plot.Weighted(5, func() { a.onNew = false; a.scene() }), // either cluster can be lost
			plot.Weighted(1, func() { a.Add("switch") }),
			plot.Weighted(1, func() {
				a.Add("strand")
				a.wait()
				a.Add("restart", a.instance(a.OneOf("front-1", "peer-1"), "front-2", "peer-2"))
			}),
			plot.Weighted(2, func() {
				a.Add("settle")
				a.Add("begin-switch", a.IntN(1<<(5+a.IntN(5))))
				a.Add("die", a.OneOf(oldSite, newSite))
			}),
		)
	}
	return a.History
}

// oneFile returns the keys of an installation at both sites. All its instances stand behind the new site's balancer.
func (r *run) oneFile(i *instance) string {
	return fmt.Sprintf(`listeners: [{address: "%[1]s:%[2]s", advertised_host: %[3]s, broker_ports: 9100-9102}]
clusters: [{name: %[4]s, bootstrap: %[5]q}, {name: %[6]s, bootstrap: %[7]q}]
mirrors: [{name: %[8]s, topics: {include: [".*"], delete_after: 7d}%[12]s}]
admin: {address: "%[1]s:%[9]s"}
instance: {id: %[10]s, site: %[11]s}
`, i.ip, frontPort, r.new.address, oldSite, strings.Join(r.old.cluster.Addrs(), ","), newSite, strings.Join(r.new.cluster.Addrs(), ","),
		mirrorName, adminPort, i.name, i.site.name, r.zeroLossKey())
}

// past returns a dialer that reaches one instance instead of the balancer.
func (r *run) past(i *instance) func(ctx context.Context, network, address string) (net.Conn, error) {
	host := r.w.Net.Host(i.site.name, "probe")
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return host.DialContext(ctx, network, strings.Replace(address, r.new.address, i.ip, 1))
	}
}

// strand takes away the site that has no clients. They must go on without any command.
func (r *run) strand(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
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
	l := r.beforeLoss(ctx, nil)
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
		}
		if err := i.get(ctx, r.terminal, 10*time.Second, "/v1/clusters", &s); err != nil {
			return err
		}
		at[s.InUse] = true
	}
	if r.onNew = at[newSite]; len(at) > 1 {
		return plot.Faultf("the instances never agree where the clients are", "%v", at)
	}
	return nil
}
