package sim

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These are the locations in the simulated network. The clients and the operator are outside both sites, so they survive the loss of either
// site.
const (
	oldSite = "old"
	newSite = "new"
	outside = "clients"
)

const (
	mirrorName = "dc1"
	frontPort  = "9092"
	proxyPort  = "9192"
	adminPort  = "9644"
)

// site is one simulated site: a cluster, the Lockstep instances in front of it, and their load balancer.
type site struct {
	name         string
	address      string // the load balancer's address
	cluster      *world.Cluster
	balancer     *simnet.Balancer
	instances    []*instance
	topicKeys    string // the YAML that the operator has added under the configuration key topics
	lost         bool
	legacyLedger bool // the site's ledger topic still has its former name
	// unrouted is true while the operator keeps the site's instances out of the load balancer, until one of them reports the failover.
	unrouted atomic.Bool
}

// instance is one simulated Lockstep process, `lockstep serve`, with its address and folder. The value persists while the steps kill,
// freeze and restart the process.
type instance struct {
	site          *site
	node          *world.Node
	name, ip, dir string
	running       *world.Instance // nil while the instance is down
	resumeTimer   *time.Timer     // set if the instance has been frozen
	resumeAt      time.Time
}

// install builds both sites according to the history's setting.
func (r *run) install() {
	p := world.Plan{Shape: world.Alone, Brokers: 1, Balanced: true, Dir: r.dir, Mirrors: []world.Mirror{{Name: mirrorName}}}
	each := 1
	if r.Has("pair") {
		each = 2
	}
	p.Instances[1] = instanceNames()[:each]
	if r.mirrorsBack() {
		p.Shape, p.Instances[0] = world.WithPeer, instanceNames()[2:2+each]
	}
	if r.Has("sites") {
		p.Shape = world.TwoSites
	}
	if r.Has("brokers") {
		p.Brokers = 3
	}
	if level := os.Getenv("SIM_LOG"); level != "" {
		p.Lines = []string{"log: {level: " + level + "}"}
	}
	in := r.w.Install(p)
	r.old, r.new = r.siteAt(in.Sites[0]), r.siteAt(in.Sites[1])
	r.createLegacyLedger(r.new)
}

func (r *run) siteAt(built *world.Site) *site {
	s := &site{name: built.Name, address: built.Host, cluster: built.Cluster, balancer: built.Balancer}
	for _, n := range built.Nodes {
		i := &instance{site: s, node: n, name: n.ID, ip: n.IP, dir: n.Dir}
		s.instances, r.instances[n.ID] = append(s.instances, i), i
	}
	return s
}

// configure writes an instance's configuration file.
func (r *run) configure(i *instance) error {
	keys := `topics: {include: [".*"], delete_after: 7d` + i.site.topicKeys + "}" + r.zeroLossKey()
	if r.wavesEnabled {
		keys += ", " + wavesKey
	}
	if i.site == r.new && r.Has("same") && !r.Has("sites") {
		keys += fmt.Sprintf(", same_offsets: {enabled: true, room: 20000, room_for: [%s, %s]}", ordersTopic, outputTopic)
	}
	f := i.node.File()
	f.Mirrors[0].Keys = keys
	return i.node.Save(f)
}

// startInstance starts i if it is down, and resumes i if it is frozen.
func (r *run) startInstance(i *instance) (err error) {
	if i.running == nil {
		i.running, err = i.node.Serve()
	} else if i.frozen() {
		i.resumeTimer.Stop()
		i.running.SetFrozen(false)
	}
	i.resumeTimer = nil
	return err
}

func (i *instance) frozen() bool { return i.resumeTimer != nil && time.Now().Before(i.resumeAt) }

func (i *instance) kill() {
	if i.running != nil {
		_ = i.running.Kill() // Kill never fails
	}
	i.running, i.resumeTimer = nil, nil
}

// unexpectedExit returns an error if the instance has ended without being killed or shut down.
func (i *instance) unexpectedExit() error {
	if i.running == nil || i.running.Alive() {
		return nil
	}
	return plot.Faultf("an instance ends by itself", "%s: %v", i.name, i.running.Err())
}

// activeInstance returns an instance of the site that is running and not frozen, or nil.
func (s *site) activeInstance() *instance {
	for _, i := range s.instances {
		if i.running != nil && !i.frozen() {
			return i
		}
	}
	return nil
}

// runHealthChecks requests the instance's /readyz once a second. After two equal results in a row, it marks the instance as up or down in
// the load balancer.
func (i *instance) runHealthChecks(ctx context.Context, from *simnet.Host) {
	for was := false; ; {
		began := time.Now()
		if i.site.unrouted.Load() && i.reportsFailover(ctx, from) {
			i.site.unrouted.Store(false)
		}
		ready := i.get(ctx, from, time.Second, "/readyz", nil) == nil && !i.site.unrouted.Load()
		if ready == was {
			i.site.balancer.SetUp(i.ip, ready)
		}
		was = ready
		if !backoff.Sleep(ctx, time.Second-time.Since(began)) {
			return
		}
	}
}

// reportsFailover reports whether the instance's verdict shows that a failover has happened. Until then, the instance would serve clients
// from the former source.
func (i *instance) reportsFailover(ctx context.Context, from *simnet.Host) bool {
	var v struct{ Situation string }
	err := i.get(ctx, from, time.Second, "/v1/verdict", &v)
	return err == nil && v.Situation == "failed_over"
}

// get sends a GET request to the instance's admin API, and decodes the response into result.
func (i *instance) get(ctx context.Context, from *simnet.Host, limit time.Duration, path string, result any) error {
	return plot.Get(ctx, &http.Client{Transport: from.Transport(), Timeout: limit}, "http://"+i.ip+":"+adminPort+path, result)
}
