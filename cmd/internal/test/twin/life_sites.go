package twin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These words name a site in a life's steps.
const (
	inUse   = "used"
	theCopy = "copy"
)

const (
	balancerIP   = "127.0.4.10"
	frontAddress = balancerIP + ":9092"
	// siteDelay is the time that a packet takes from one site to the other.
	siteDelay = 5 * time.Millisecond
	// never is an interval that is longer than any life.
	never = 20 * 365 * day
)

// lifeCluster returns the options of a cluster whose records and offsets expire only when a step says so, because the plain cluster must
// lose the same ones.
func lifeCluster(name, ip string) world.ClusterOptions {
	return world.ClusterOptions{ID: name, Site: name, IP: ip, Brokers: 1, OffsetsTopic: true, Fake: []kfake.Opt{
		kfake.MaxVersions(kversion.V4_3_0()),
		kfake.AllowAutoTopicCreation(),
		kfake.DefaultNumPartitions(1),
		kfake.BrokerConfigs(map[string]string{
			"log.cleaner.backoff.ms": strconv.FormatInt(never.Milliseconds(), 10),
			"offset.retention.ms":    strconv.FormatInt(never.Milliseconds(), 10),
		}),
	}}
}

// site is one of the two sites of a life: a cluster, and a machine for Lockstep.
type site struct {
	name, ip string
	cluster  *world.Cluster
	instance *world.Instance // nil while it is meant to be down
	replaced int             // how often the machine was replaced, which changes the instance's id
	logRead  int64           // how many bytes of the log have been checked
}

// topics returns the metadata of all topics at the site's brokers.
func (at *site) topics(ctx context.Context) (map[string]kmsg.MetadataResponseTopic, error) {
	brokers := &client{address: at.cluster.Addr(0)}
	defer brokers.close()
	return brokers.topics(ctx)
}

// standbySites is the installation of a life, as docs/standby.md describes it: two sites behind one load balancer.
type standbySites struct {
	w          *world.World
	dir        string
	used, copy *site // the site whose cluster has the clients, and the other one
	balancer   *simnet.Balancer
	clients    clientNet
	web        *http.Client
	night      bool          // the site with the copy is down
	slept      time.Duration // for how long no instance has run

	ca     *tlstest.CA // nil if the listeners have no certificate
	expiry time.Time   // when the listeners' certificate expires
}

// clientNet is the network of a life's clients. It adds TLS to the connections to the fronts, if those need it.
type clientNet struct {
	*simnet.Host
	secure *tls.Config
}

func (n clientNet) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Host.DialContext(ctx, network, address)
	host, _, _ := net.SplitHostPort(address)
	if err != nil || n.secure == nil || host != balancerIP {
		return c, err
	}
	return tls.Client(c, n.secure), nil
}

func newStandbySites(w *world.World, dir string, secure bool) *standbySites {
	s := &standbySites{
		w:        w,
		dir:      dir,
		used:     &site{name: "primary", ip: "127.0.1.11", cluster: w.Cluster(lifeCluster("primary", "127.0.1.1"))},
		copy:     &site{name: "standby", ip: "127.0.2.11", cluster: w.Cluster(lifeCluster("standby", "127.0.2.1"))},
		balancer: w.Net.Balancer(balancerIP),
		clients:  clientNet{Host: w.Net.Host("clients", "clients")},
	}
	s.web = &http.Client{Transport: s.clients.Transport()}
	w.Net.SetLink(s.used.name, s.copy.name, simnet.Link{Delay: siteDelay})
	w.Net.SetLink(s.copy.name, s.used.name, simnet.Link{Delay: siteDelay})
	if secure {
		s.ca = tlstest.NewCAValid(w, nil, -never, never)
		s.clients.secure = &tls.Config{RootCAs: s.ca.Pool, ServerName: balancerIP}
	}
	return s
}

func (s *standbySites) both() []*site { return []*site{s.used, s.copy} }

func (s *standbySites) side(word string) *site {
	if word == inUse {
		return s.used
	}
	return s.copy
}

// issue replaces the listeners' certificate with one that has lived for a year, and has the given time left.
func (s *standbySites) issue(left time.Duration) (cert, key string) {
	s.expiry = time.Now().Add(left)
	return s.ca.Issuing(-365*day, left).Files(s.w, s.dir, "listener", "front", balancerIP)
}

// install lets `lockstep init` write the file, and starts both sites.
func (s *standbySites) install(ctx context.Context) error {
	line := fmt.Sprintf("lockstep init --standby --source %s --destination %s --address %s --hosts primary=%s --hosts standby=%s",
		s.used.cluster.Addr(0), s.copy.cluster.Addr(0), frontAddress, s.used.ip, s.copy.ip)
	if s.ca != nil {
		cert, key := s.issue(certificateLeft)
		line += fmt.Sprintf(" --cert-file '%s' --key-file '%s'", cert, key)
	}
	if out := s.shell(ctx, s.used, line); out.Code != 0 {
		return fmt.Errorf("`%s` fails: %v", line, out)
	}
	return s.start(ctx, s.both()...)
}

// shell runs a command line on a site's machine.
func (s *standbySites) shell(ctx context.Context, at *site, line string) (out operator.Output) {
	out.Stdout, out.Stderr, out.Code = s.w.Shell(ctx, s.w.Net.HostOn(at.name, "shell", at.ip), s.dir, line)
	return out
}

func (s *standbySites) logFile(at *site) string { return filepath.Join(s.dir, at.name+".log") }

// start starts the instances of the given sites, and waits until they have clients.
func (s *standbySites) start(ctx context.Context, sites ...*site) error {
	if err := s.launch(sites...); err != nil {
		return err
	}
	return s.admit(ctx, sites...)
}

func (s *standbySites) launch(sites ...*site) error {
	file, err := os.ReadFile(filepath.Join(s.dir, "lockstep.yaml"))
	if err != nil {
		return err
	}
	for _, at := range sites {
		// All instances share the test's environment, so this line stands for LOCKSTEP_SITE and the machine's name.
		own := fmt.Sprintf("%s\ninstance: {site: %s, id: %[2]s-%d}\n", file, at.name, at.replaced)
		path := filepath.Join(s.dir, at.name+".yaml")
		if err := os.WriteFile(path, []byte(own), 0o600); err != nil {
			return err
		}
		at.instance, err = s.w.ServeOn(at.name, at.ip, path, s.logFile(at))
		if err != nil {
			return err
		}
	}
	return nil
}

// admit gives clients to the instances of the given sites when they are ready, as HAProxy does.
func (s *standbySites) admit(ctx context.Context, sites ...*site) error {
	for _, at := range sites {
		if err := poll(ctx, func() error { return s.get(ctx, at, "/readyz", nil) }); err != nil {
			return plot.Faultf("an instance does not get ready", "at %s: %v", at.name, err)
		}
		s.balancer.SetUp(at.ip, true)
	}
	return nil
}

// stop shuts the instances of the given sites down in order.
func (s *standbySites) stop(sites ...*site) error {
	for _, at := range sites {
		if at.instance == nil {
			continue
		}
		s.balancer.SetUp(at.ip, false)
		if err := at.instance.Stop(time.Minute); err != nil {
			return plot.Faultf("an instance does not shut down", "at %s: %v", at.name, err)
		}
		at.instance = nil
	}
	return nil
}

func (s *standbySites) crash(at *site) error {
	err := at.instance.Kill()
	at.instance = nil
	s.balancer.SetUp(at.ip, false)
	return err
}

// checkAlive returns a fault if an instance has ended by itself.
func (s *standbySites) checkAlive() (err error) {
	for _, at := range s.both() {
		if at.instance != nil && !at.instance.Alive() {
			err = errors.Join(err, plot.Faultf("a process dies", "at %s: %v", at.name, at.instance.Err()))
		}
	}
	return err
}

func adminURL(at *site, path string) string {
	return fmt.Sprint("http://", at.ip, ":", world.AdminPort, path)
}

func (s *standbySites) get(ctx context.Context, at *site, path string, result any) error {
	return plot.Get(ctx, s.web, adminURL(at, path), result)
}

func (s *standbySites) verdict(ctx context.Context, at *site) (v operator.Verdict, err error) {
	err = s.get(ctx, at, "/v1/verdict", &v)
	return v, err
}
