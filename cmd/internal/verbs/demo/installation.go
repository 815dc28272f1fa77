package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

const (
	mirrorName = "demo"
	topic      = "orders"
	partitions = 3
	brokers    = 3
)

// These are the clusters' indexes, in the order of the configuration.
const (
	primary = iota
	standby
)

func clusterName(c int) string { return [...]string{primary: "primary", standby: "standby"}[c] }

// These are the demo's ports, relative to the front's port. Each listener has three consecutive ports for the brokers. The demo has no load
// balancer, so the clients and the web page use the standby's instance, which keeps running when the primary is killed.
const (
	pagePort                                      = -1
	frontPort, frontBrokers, adminPort            = 0, 8, 7
	primaryPort, primaryBrokers, primaryAdminPort = 5, 11, 6
)

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// installation is the Lockstep installation that the demo runs inside its own process: two fake Kafka clusters, with a Lockstep instance
// next to each.
type installation struct {
	o         Options
	dir       string // the folder with the instances' configuration files
	clusters  [2]*kfake.Cluster
	instances [2]*instance
	// clientOpts holds the options for a client that reads one particular cluster, whichever cluster the front leads to. Such a client goes
	// through a proxy of that cluster, so it sees the same offsets as the front's clients.
	clientOpts   [2][]kgo.Opt
	closeProxies []func()
	api          *admin.Client // a client of the admin API of the standby's instance
	log          lastLines
}

// instance is a Lockstep instance that the demo runs in a goroutine. It lets the demo wait until the instance is ready, and shut the
// instance down.
type instance struct {
	cancel context.CancelFunc
	ready  chan struct{}
	ended  chan struct{}
	err    error
}

func (s *installation) start(ctx context.Context) (err error) {
	s.dir, err = os.MkdirTemp("", "lockstep-demo-")
	if err != nil {
		return err
	}
	quiet := kfake.WithLogger(kfake.BasicLogger(io.Discard, kfake.LogLevelNone))
	for c := range s.clusters {
		s.clusters[c], err = kfake.NewCluster(quiet, kfake.NumBrokers(brokers), kfake.ClusterID("demo-"+clusterName(c)))
		if err != nil {
			return fmt.Errorf("start the %s: %w", clusterName(c), err)
		}
		withoutAuthorizer(s.clusters[c])
	}
	if err := s.seedPrimary(ctx); err != nil {
		return fmt.Errorf("write the primary's past: %w", err)
	}
	s.api, err = admin.NewClient(network.OS{}, address(s.o.Port+adminPort), "")
	if err != nil {
		return err
	}
	for c := range s.instances {
		if err := s.startInstance(ctx, c); err != nil {
			return err
		}
	}
	for c, cluster := range s.clusters {
		opts, end, err := s.o.ClientOptions(ctx, config.Destination{Bootstrap: cluster.ListenAddrs()}, stepTimeout)
		if err != nil {
			return fmt.Errorf("look at the %s: %w", clusterName(c), err)
		}
		s.clientOpts[c] = opts
		s.closeProxies = append(s.closeProxies, end)
	}
	return nil
}

// withoutAuthorizer makes a fake cluster respond to DescribeACLs like a cluster without an authorizer. Otherwise kfake would list its ACLs,
// and Lockstep would find none that grants the clients their rights.
func withoutAuthorizer(c *kfake.Cluster) {
	c.ControlKey(kmsg.DescribeACLs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return &kmsg.DescribeACLsResponse{Version: q.GetVersion(), ErrorCode: kerr.SecurityDisabled.Code}, nil, true
	})
}

// configTemplate is the format string for an instance's configuration file. The ports differ between the instances only because they share
// a machine.
const configTemplate = `
listeners: [{address: %[1]q, advertised_host: 127.0.0.1, broker_ports: %[2]d-%[3]d}]
clusters:
  - {name: primary, bootstrap: [%[4]q]}
  - {name: standby, bootstrap: [%[5]q]}
mirrors: [{name: %[6]s, topics: {include: [".*"]}, metadata_refresh: 1s, retry_backoff_max: 1s%[9]s}]
admin: {address: %[7]q}
instance: {site: %[8]s, id: %[8]s-1}
limits: {drain_timeout: 200ms}
log: {level: warn}
`

func (s *installation) configPath(c int) string { return filepath.Join(s.dir, clusterName(c)+".yaml") }

// configText returns the configuration file of the instance next to cluster c. keys is YAML that is appended to the mirror's settings.
func (s *installation) configText(c int, keys string) []byte {
	front := frontPort
	first := frontBrokers
	api := adminPort
	if c == primary {
		front = primaryPort
		first = primaryBrokers
		api = primaryAdminPort
	}
	return fmt.Appendf(nil, configTemplate, address(s.o.Port+front), s.o.Port+first, s.o.Port+first+brokers-1,
		s.clusters[primary].ListenAddrs()[0], s.clusters[standby].ListenAddrs()[0], mirrorName, address(s.o.Port+api), clusterName(c), keys)
}

func (s *installation) startInstance(ctx context.Context, c int) error {
	if err := os.WriteFile(s.configPath(c), s.configText(c, ""), 0o600); err != nil {
		return err
	}
	conf, err := config.Parse(s.configText(c, ""))
	if err != nil {
		return fmt.Errorf("%w: give another port with --port", err)
	}
	life, end := context.WithCancel(ctx)
	p := &instance{cancel: end, ready: make(chan struct{}), ended: make(chan struct{})}
	s.instances[c] = p
	go func() {
		defer close(p.ended)
		p.err = s.o.Serve(life, conf, s.configPath(c), &s.log, p.ready)
	}()
	select {
	case <-p.ready:
		return nil
	case <-p.ended:
		return errors.New("an instance did not start; if a port is in use, give another with --port")
	}
}

// seedPrimary creates the topic on the primary, with a history that makes offsets hard to preserve: a log that doesn't start at 0,
// committed and aborted transactions, and a change of leaders.
func (s *installation) seedPrimary(ctx context.Context) error {
	first := s.clusters[primary]
	cl, err := kgo.NewClient(kgo.SeedBrokers(first.ListenAddrs()...), kgo.TransactionalID("past"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	if err != nil {
		return err
	}
	defer cl.Close()
	if _, err := kadm.NewClient(cl).CreateTopic(ctx, partitions, brokers, nil, topic); err != nil {
		return err
	}
	for _, value := range []string{"deleted", aborted, "committed"} {
		var records []*kgo.Record
		for i := range int32(100 * partitions) {
			records = append(records, &kgo.Record{Topic: topic, Partition: i % partitions, Value: []byte(value)})
		}
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		if err := errors.Join(cl.ProduceSync(ctx, records...).FirstErr(), cl.EndTransaction(ctx, value != aborted)); err != nil {
			return err
		}
	}
	for p := range int32(partitions) {
		err = errors.Join(err, first.DeleteRecords(topic, p, 101),
			first.MoveTopicPartition(topic, p, (first.LeaderFor(topic, p)+1)%brokers))
	}
	return err
}

// killPrimary closes the primary's brokers abruptly, and ends the instance at their site.
func (s *installation) killPrimary() {
	s.clusters[primary].Close()
	s.instances[primary].cancel()
}

// close shuts down the instances and the clusters. If the demo has failed, close returns the last lines of the instances' log as an error.
func (s *installation) close(failed bool) (err error) {
	for _, end := range s.closeProxies {
		end()
	}
	for _, p := range s.instances {
		if p != nil {
			p.cancel()
			<-p.ended
			err = errors.Join(err, p.err)
		}
	}
	for _, c := range s.clusters {
		if c != nil {
			c.Close()
		}
	}
	err = errors.Join(err, os.RemoveAll(s.dir))
	if failed && err == nil && len(s.log.lines) > 0 {
		return fmt.Errorf("the log ends with:\n%s", strings.Join(s.log.lines, ""))
	}
	return err
}

// lastLines is an io.Writer that keeps only the last lines of the instances' log, for the demo to print if it fails. The log is not written
// to the screen, because killing the primary cluster would fill the screen with warnings.
type lastLines struct {
	mu    sync.Mutex
	lines []string
}

func (l *lastLines) Write(line []byte) (int, error) {
	const kept = 10
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines[max(len(l.lines)-kept+1, 0):], string(line))
	return len(line), nil
}
