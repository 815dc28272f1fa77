package app

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/keeper"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// routes returns the admin API, in which each request goes to one half.
func (a *app) routes(c *config.Config) admin.Routes {
	var each []admin.Routes
	for _, h := range a.halves {
		each = append(each, h.routes())
	}
	routes := admin.Routes{}
	for pattern := range each[0] {
		routes[pattern] = func(w http.ResponseWriter, r *http.Request) {
			h, err := a.asked(c, r)
			if err != nil {
				admin.Refuse(w, err)
				return
			}
			if c.HasClusterNames() {
				admin.SayWay(w, h.waves.Direction())
			}
			each[h.index][pattern](w, r)
		}
	}
	routes["POST "+keeper.PathLift] = admin.Action(a.lift)
	maps.Copy(routes, a.attempts.Routes())
	if c.TwoWay() {
		routes["POST /v1/instances/forget"] = admin.Action(a.forget)
		routes["GET "+switchover.PathClusters] = admin.Query(func(context.Context, url.Values) (switchover.Sites, error) {
			return a.fronts.Sites(), nil
		})
	}
	return routes
}

func (h *half) other() *half { return h.halves[1-h.index] }

// idle returns the half whose cluster lacks the clients of a wave, or else of the mirror. It is the one that copies their topics,
// so it answers unless a request names the other.
func (a *app) idle(wave string) *half {
	if len(a.halves) == 1 {
		return a.destination()
	}
	return a.halves[a.fronts.InUse(wave).Other()]
}

// waveOf returns the mirror or the wave that has a topic in either ledger, or "".
func (a *app) waveOf(topic string) string {
	if len(a.halves) == 1 {
		return ""
	}
	return cmp.Or(a.halves[0].leftWith(topic), a.halves[1].leftWith(topic))
}

// asked returns the half that a request is for, and takes the parameter cluster out of the request.
func (a *app) asked(c *config.Config, r *http.Request) (*half, error) {
	q := r.URL.Query()
	name := q.Get("cluster")
	q.Del("cluster")
	r.URL.RawQuery = q.Encode()
	if name == "" {
		return a.idle(cmp.Or(admin.WaveOf(r), a.waveOf(admin.TopicOf(r)))), nil
	}
	i, err := c.ClusterIndex(name)
	if err != nil {
		return nil, &control.Error{Kind: control.BadRequest, Cause: err.Error(), Remedy: "or leave out --cluster"}
	}
	return a.halves[slices.Index(c.LedgerClusters(), i)], nil
}

// forget removes an instance from both ledgers. It fails unless it is in neither afterwards.
func (a *app) forget(ctx context.Context, r control.ForgetRequest) (found *control.Instance, _ error) {
	var unknown, failed error
	for _, h := range a.halves {
		switch i, err := h.control.Forget(ctx, r); {
		case err == nil:
			found = i
		case notFound(err):
			unknown = err
		default:
			failed = err
		}
	}
	if failed == nil && found == nil {
		failed = unknown
	}
	return found, failed
}

func notFound(err error) bool {
	e, ok := errors.AsType[*control.Error](err)
	return ok && e.Kind == control.NotFound
}

// guest reports whether the half leaves its partitions to the instances next to its cluster. If it owned some, the loss
// of the other site would take owners along, and a failover would have to wait for their successors.
func (h *half) guest(c *config.Config) bool {
	return c.Instance.Site != "" && c.Instance.Site != h.name
}

// left returns the topics that have failed over to the other half's cluster. It first waits until this half's ledger has heard
// of that, which it does wave by wave.
func (h *half) left(ctx context.Context) (topics []string, _ error) {
	there, err := h.other().view.Sync(ctx, time.Now()) // a link that has just returned leaves the view behind
	if err != nil {
		return nil, err
	}
	h.view.UntilSwitch(ctx, func() bool { // if it never does, the verb refuses to cut
		return !slices.ContainsFunc(h.other().view.SwitchedMirrors(), func(name string) bool {
			return h.fronts.LedgerLags(name, sites.Cluster(h.index))
		})
	})
	there.Each(func(p *ledger.Partition) {
		if p.Partition == 0 && p.Record != nil && p.Record.State == epoch.StateStopped {
			topics = append(topics, p.Topic)
		}
	})
	return topics, nil
}

// leftAt returns the offset at which a partition failed over to the other half's cluster, or 0.
func (h *half) leftAt(topic string, partition int32) int64 {
	if p := h.other().view.Partition(topic, partition); p != nil && p.Record != nil && p.Record.Left != nil {
		return max(p.Record.Left.Offset, 0)
	}
	return 0
}

// leftWith returns the mirror or the wave that has a topic in the other half's ledger, or "".
func (h *half) leftWith(topic string) string {
	if p := h.other().view.Partition(topic, 0); p != nil && p.Record != nil {
		return p.Record.Mirror
	}
	return ""
}

// drain returns the function that waits for clients' writes to the half's mirror topics.
func (h *half) drain(c *config.Config) func(context.Context) error {
	if h != h.destination() {
		return h.proxy.Front(c.Mirrors[0].Name).DrainSource
	}
	return h.proxy.Drain
}

// source returns the way to a mirror's source. The other half's cluster has mirror topics, so it is read through the proxy.
func (h *half) source(m *config.Mirror) (network.Net, []kgo.Opt, brokerlogin.Security, error) {
	on, s := h.process.net, m.Source
	if len(h.halves) == 2 {
		dialer := h.proxy.Dialer
		if h == h.destination() {
			dialer = h.proxy.Front(m.MirrorName()).SourceDialer
		}
		on = inward{on, dialer(h.other().sec.TLSFor())}
		s.TLS = config.TLS{}
	}
	opts, sec, err := brokerlogin.Source(on, s)
	return on, opts, sec, err
}

// inward is a network whose connections all end in this process's proxy.
type inward struct {
	network.Net
	dial proxy.DialFunc
}

func (n inward) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.dial(ctx, network, addr)
}
