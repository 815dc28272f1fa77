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

// The places. Clients and the operator stand outside of both sites, so they outlive either.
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

// site is a cluster with the instances in front of it, and their load balancer.
type site struct {
	name      string
	address   string // of the balancer
	cluster   *world.Cluster
	balancer  *simnet.Balancer
	instances []*instance
	topicKeys string // what the operator has added to the key topics
	lost      bool
	unmoved   bool        // its ledger has the former name
	shunned   atomic.Bool // the operator has taken its instances out of the clients' address, until they know of the failover
}

// instance is a `lockstep serve`, whether it runs or not.
type instance struct {
	site          *site
	node          *world.Node
	name, ip, dir string
	running       *world.Instance // nil while it is down
	thaw          *time.Timer     // set if it has been frozen
	thawAt        time.Time
}

// install builds both sites, as the setting says.
func (r *run) install() {
	p := world.Plan{Shape: world.Alone, Brokers: 1, Balanced: true, Dir: r.dir, Mirrors: []world.Mirror{{Name: mirrorName}}}
	each := 1
	if r.Has("pair") {
		each = 2
	}
	p.Instances[1] = instanceNames()[:each]
	if r.goesBack() {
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
	r.inheritLedger(r.new)
}

func (r *run) siteAt(built *world.Site) *site {
	s := &site{name: built.Name, address: built.Host, cluster: built.Cluster, balancer: built.Balancer}
	for _, n := range built.Nodes {
		i := &instance{site: s, node: n, name: n.ID, ip: n.IP, dir: n.Dir}
		s.instances, r.instances[n.ID] = append(s.instances, i), i
	}
	return s
}

// configure writes an instance's file.
func (r *run) configure(i *instance) error {
	keys := `topics: {include: [".*"], delete_after: 7d` + i.site.topicKeys + "}" + r.zeroLossKey()
	if r.divided {
		keys += ", " + wavesKey
	}
	if i.site == r.new && r.Has("same") && !r.Has("sites") {
		keys += fmt.Sprintf(", same_offsets: {enabled: true, room: 20000, room_for: [%s, %s]}", ordersTopic, outputTopic)
	}
	f := i.node.File()
	f.Mirrors[0].Keys = keys
	return i.node.Save(f)
}

// start runs an instance that is down, and wakes one that is frozen.
func (r *run) start(i *instance) (err error) {
	if i.running == nil {
		i.running, err = i.node.Serve()
	} else if i.frozen() {
		i.thaw.Stop()
		i.running.SetFrozen(false)
	}
	i.thaw = nil
	return err
}

func (i *instance) frozen() bool { return i.thaw != nil && time.Now().Before(i.thawAt) }

func (i *instance) kill() {
	if i.running != nil {
		_ = i.running.Kill() // it can't fail
	}
	i.running, i.thaw = nil, nil
}

// died returns a fault if the instance has ended by itself.
func (i *instance) died() error {
	if i.running == nil || i.running.Alive() {
		return nil
	}
	return plot.Faultf("an instance ends by itself", "%s: %v", i.name, i.running.Err())
}

// awake returns an instance that can take a command, or nil.
func (s *site) awake() *instance {
	for _, i := range s.instances {
		if i.running != nil && !i.frozen() {
			return i
		}
	}
	return nil
}

// balance asks an instance's /readyz each second, and marks it up or down after two answers in a row.
func (i *instance) balance(ctx context.Context, from *simnet.Host) {
	for was := false; ; {
		began := time.Now()
		if i.site.shunned.Load() && i.knowsOfFailover(ctx, from) {
			i.site.shunned.Store(false)
		}
		ready := i.get(ctx, from, time.Second, "/readyz", nil) == nil && !i.site.shunned.Load()
		if ready == was {
			i.site.balancer.SetUp(i.ip, ready)
		}
		was = ready
		if !backoff.Sleep(ctx, time.Second-time.Since(began)) {
			return
		}
	}
}

// knowsOfFailover reports whether the instance's status says so. Until then, it would serve clients from the cluster that was left.
func (i *instance) knowsOfFailover(ctx context.Context, from *simnet.Host) bool {
	var v struct{ Situation string }
	err := i.get(ctx, from, time.Second, "/v1/verdict", &v)
	return err == nil && v.Situation == "failed_over"
}

// get asks the admin API.
func (i *instance) get(ctx context.Context, from *simnet.Host, limit time.Duration, path string, answer any) error {
	return plot.Get(ctx, &http.Client{Transport: from.Transport(), Timeout: limit}, "http://"+i.ip+":"+adminPort+path, answer)
}
