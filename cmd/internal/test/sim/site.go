package sim

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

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
	shunned   atomic.Bool // the operator has taken its instances out of the clients' address
}

// instance is a `lockstep serve`, whether it runs or not.
type instance struct {
	site          *site
	name, ip, dir string
	running       *world.Instance // nil while it is down
	thaw          *time.Timer     // set if it has been frozen
	thawAt        time.Time
}

func (r *run) newSite(name string, number int, instances ...string) *site {
	ip := func(host int) string { return fmt.Sprintf("127.0.%d.%d", number, host) }
	s := &site{name: name, address: ip(10), balancer: r.w.Net.Balancer(ip(10))}
	brokers := 1
	if r.Has("brokers") {
		brokers = 3
	}
	s.cluster = r.w.Cluster(world.ClusterOptions{
		ID: name, Site: name, IP: ip(1), Brokers: brokers,
		// Left alone, kfake plays a Kafka that is not released yet.
		Fake: []kfake.Opt{kfake.MaxVersions(kversion.V4_3_0())},
	})
	if name == newSite {
		r.inheritLedger(s)
	}
	if !r.Has("pair") {
		instances = instances[:min(len(instances), 1)]
	}
	for n, id := range instances {
		i := &instance{site: s, name: id, ip: ip(11 + n), dir: filepath.Join(r.dir, id)}
		s.instances, r.instances[id] = append(s.instances, i), i
	}
	return s
}

// configure writes an instance's file, as the standby guide has it.
func (r *run) configure(i *instance) error {
	var b strings.Builder
	line := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	list := func(addresses []string) string { return `["` + strings.Join(addresses, `", "`) + `"]` }
	other := r.other(i.site)
	source := []string{other.address + ":" + proxyPort}
	if len(other.instances) == 0 {
		source = other.cluster.Addrs()
	}
	line("listeners:\n  - {address: \"%s:%s\", advertised_host: %s, broker_ports: 9200-9202}", i.ip, proxyPort, i.site.address)
	if i.site == r.new {
		line("  - {address: \"%s:%s\", advertised_host: %s, broker_ports: 9100-9102, cutover: %s}", i.ip, frontPort, i.site.address, mirrorName)
	}
	line("destination: {bootstrap: %s}", list(i.site.cluster.Addrs()))
	line("admin: {address: \"%s:%s\"}\ninstance: {id: %s}", i.ip, adminPort, i.name)
	line("mirrors:\n  - name: %s\n    source: {bootstrap: %s}", mirrorName, list(source))
	line("    topics: {include: [\".*\"], delete_after: 7d%s}", i.site.topicKeys)
	if i.site == r.new && r.Has("peer") {
		line("    source_admin: {address: \"%s:%s\"}", other.address, adminPort)
	}
	if i.site == r.new && r.Has("same") {
		line("    same_offsets: {enabled: true, room: 20000, room_for: [%s, %s]}", ordersTopic, outputTopic)
	}
	if r.Has("sites") {
		b.Reset()
		b.WriteString(r.oneFile(i))
	}
	if level := os.Getenv("SIM_LOG"); level != "" {
		line("log: {level: %s}", level)
	}
	return errors.Join(os.MkdirAll(i.dir, 0o755), os.WriteFile(filepath.Join(i.dir, "lockstep.yaml"), []byte(b.String()), 0o644))
}

// start runs an instance that is down, and wakes one that is frozen.
func (r *run) start(i *instance) (err error) {
	if i.running == nil {
		i.running, err = r.w.Serve(i.site.name, filepath.Join(i.dir, "lockstep.yaml"), filepath.Join(i.dir, "log"))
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
		ready := i.get(ctx, from, time.Second, "/readyz", nil) == nil && !i.site.shunned.Load()
		if ready == was {
			i.site.balancer.SetUp(i.ip, ready)
		}
		if was = ready; !backoff.Sleep(ctx, time.Second-time.Since(began)) {
			return
		}
	}
}

// get asks the admin API.
func (i *instance) get(ctx context.Context, from *simnet.Host, limit time.Duration, path string, answer any) error {
	return plot.Get(ctx, &http.Client{Transport: from.Transport(), Timeout: limit}, "http://"+i.ip+":"+adminPort+path, answer)
}
