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
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// routes returns the admin API. Each request is passed to the [clusterPart] of the cluster that the request is about.
func (a *app) routes(c *config.Config) admin.Routes {
	var each []admin.Routes
	for _, h := range a.parts {
		each = append(each, h.routes())
	}
	routes := admin.Routes{}
	for pattern := range each[0] {
		routes[pattern] = func(w http.ResponseWriter, r *http.Request) {
			h, err := a.partForRequest(c, r)
			if err != nil {
				admin.RespondError(w, err)
				return
			}
			if c.HasClusterNames() {
				admin.SetDirectionHeaders(w, h.waves.Direction())
			}
			each[h.index][pattern](w, r)
		}
	}
	routes["POST "+enforcer.PathLift] = admin.Action(a.lift)
	maps.Copy(routes, a.attempts.Routes())
	if c.TwoWay() {
		routes["POST /v1/instances/forget"] = admin.Action(a.forget)
		routes["GET "+switchover.PathClusters] = admin.Query(func(context.Context, url.Values) (switchover.Sites, error) {
			return a.fronts.Sites(), nil
		})
	}
	return routes
}

func (h *clusterPart) other() *clusterPart { return h.parts[1-h.index] }

// standbyPart returns the instance's components for the standby, the cluster that a wave's clients don't use at the moment. If wave is "",
// it uses the standby of the whole mirror. The mirroring is managed at the standby, so admin requests go to these components unless they
// name a cluster.
func (a *app) standbyPart(wave string) *clusterPart {
	if len(a.parts) == 1 {
		return a.destination()
	}
	return a.parts[a.fronts.InUse(wave).Other()]
}

// waveOf returns the name of the mirror or wave to which either cluster's ledger assigns the topic, or "".
func (a *app) waveOf(topic string) string {
	if len(a.parts) == 1 {
		return ""
	}
	return cmp.Or(a.parts[0].failoverMirror(topic), a.parts[1].failoverMirror(topic))
}

// partForRequest returns the [clusterPart] that is to handle an admin request. It removes the query parameter "cluster" from the request.
func (a *app) partForRequest(c *config.Config, r *http.Request) (*clusterPart, error) {
	q := r.URL.Query()
	name := q.Get("cluster")
	q.Del("cluster")
	r.URL.RawQuery = q.Encode()
	if name == "" {
		return a.standbyPart(cmp.Or(admin.WaveOf(r), a.waveOf(admin.TopicOf(r)))), nil
	}
	i, err := c.ClusterIndex(name)
	if err != nil {
		return nil, &control.Error{Kind: control.BadRequest, Cause: err.Error(), Remedy: "or leave out --cluster"}
	}
	return a.parts[slices.Index(c.LedgerClusters(), i)], nil
}

// forget removes an instance's registration from both clusters' ledgers. It succeeds only if neither ledger contains the instance
// afterwards.
func (a *app) forget(ctx context.Context, r control.ForgetRequest) (found *control.Instance, _ error) {
	var unknown, failed error
	for _, h := range a.parts {
		switch i, err := h.control.Forget(ctx, r); {
		case err == nil:
			found = i
		case isNotFound(err):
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

func isNotFound(err error) bool {
	e, ok := errors.AsType[*control.Error](err)
	return ok && e.Kind == control.NotFound
}

// isGuest reports whether this instance runs at another site than h's cluster. Such a guest instance mirrors no partitions into that
// cluster, and leaves them to the instances at the cluster's own site. Otherwise, if the guest's site were lost, a failover would have to
// wait until other instances had taken over the guest's partitions.
func (h *clusterPart) isGuest(c *config.Config) bool {
	return c.Instance.Site != "" && c.Instance.Site != h.name
}

// failedOverTopics returns the topics that have failed over from this cluster to the other cluster, so that a failback can select them. It
// finds the topics in the other cluster's ledger.
//
// This cluster's own ledger may still say that the clients of some wave are here. failedOverTopics then waits for that ledger to catch up,
// or for ctx to end.
func (h *clusterPart) failedOverTopics(ctx context.Context) (topics []string, _ error) {
	// Sync is needed because this instance's copy of the other cluster's ledger is out of date just after an outage of the link between the
	// sites.
	otherLedger, err := h.other().view.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	h.view.UntilSwitch(ctx, func() bool {
		// Wait until this cluster's ledger shows that the clients have left. If the wait ends early, the caller's failback is still safe,
		// because it refuses to truncate records while the ledger says that the clients are here.
		return !slices.ContainsFunc(h.other().view.SwitchedMirrors(), func(name string) bool {
			return h.fronts.LedgerLags(name, sites.Cluster(h.index))
		})
	})
	otherLedger.Each(func(p *ledger.Partition) {
		if p.Partition == 0 && p.Record != nil && p.Record.State == epoch.StateStopped {
			topics = append(topics, p.Topic)
		}
	})
	return topics, nil
}

// failoverOffset returns the offset at which a partition failed over from this cluster to the other cluster. It returns 0 if the other
// cluster's ledger has no such offset for the partition.
func (h *clusterPart) failoverOffset(topic string, partition int32) int64 {
	if p := h.other().view.Partition(topic, partition); p != nil && p.Record != nil && p.Record.Left != nil {
		return max(p.Record.Left.Offset, 0)
	}
	return 0
}

// failoverMirror returns the name of the mirror or wave to which the other cluster's ledger assigns the topic, or "".
func (h *clusterPart) failoverMirror(topic string) string {
	if p := h.other().view.Partition(topic, 0); p != nil && p.Record != nil {
		return p.Record.Mirror
	}
	return ""
}

// drainFunc returns the function that waits until clients' writes in flight to the mirrored topics of h's cluster have finished.
func (h *clusterPart) drainFunc(c *config.Config) func(context.Context) error {
	if h != h.destination() {
		return h.proxy.Front(c.Mirrors[0].Name).DrainSource
	}
	return h.proxy.Drain
}

// sourceAccess returns the network, client options and security settings for connecting to a mirror's source.
//
// In an installation with two sites, a topic on the source may itself be a former copy. Its brokers then use different offsets from those
// that clients see, and Lockstep's proxy translates between the two. The mirror needs the clients' offsets, so it reads the source through
// the proxy in this process.
func (h *clusterPart) sourceAccess(c *config.Config, m *config.Mirror) (network.Net, []kgo.Opt, brokerlogin.Security, error) {
	on, s := h.process.net, m.Source
	if len(h.parts) == 2 {
		dialer := h.proxy.Dialer
		if h == h.destination() {
			dialer = h.proxy.Front(m.MirrorName()).SourceDialer
		}
		on = proxyNet{on, dialer(h.other().sec.TLSFor())}
		s.TLS = config.TLS{}
	}
	_, sec, err := brokerlogin.Source(on, s)
	return on, h.clientOptions(c, on, s.Bootstrap, sec), sec, err
}

// proxyNet is a [network.Net] whose outgoing connections all lead into this process's own proxy. Lockstep's Kafka clients use it to see
// mirrored topics with the same offsets as applications do.
type proxyNet struct {
	network.Net
	dial proxy.DialFunc
}

func (n proxyNet) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.dial(ctx, network, addr)
}
