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

// These are the clusters, in the order of the configuration.
const (
	primary = iota
	standby
)

func clusterName(c int) string { return [...]string{primary: "primary", standby: "standby"}[c] }

// These are the ports, counted from the front's. A listener's brokers have three in a row. The demo has no load
// balancer, so clients and the page use the standby's instance, which outlives the story.
const (
	pagePort                                      = -1
	frontPort, frontBrokers, adminPort            = 0, 8, 7
	primaryPort, primaryBrokers, primaryAdminPort = 5, 11, 6
)

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// site holds the two clusters with an instance next to each.
type site struct {
	o         Options
	dir       string // has the instances' files
	clusters  [2]*kfake.Cluster
	instances [2]*process
	looks     [2][]kgo.Opt // for clients that see one cluster, with the offsets of the front
	endLooks  []func()
	api       *admin.Client // of the standby's instance
	log       lastLines
}

type process struct {
	end   context.CancelFunc
	ready chan struct{}
	ended chan struct{}
	err   error
}

func (s *site) start(ctx context.Context) (err error) {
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
	if err := s.writePast(ctx); err != nil {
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
		opts, end, err := s.o.Look(ctx, config.Destination{Bootstrap: cluster.ListenAddrs()}, stepLimit)
		if err != nil {
			return fmt.Errorf("look at the %s: %w", clusterName(c), err)
		}
		s.looks[c] = opts
		s.endLooks = append(s.endLooks, end)
	}
	return nil
}

// withoutAuthorizer lets a cluster say that it checks no rights. kfake would list its ACLs, and no ACL proves the clients' rights.
func withoutAuthorizer(c *kfake.Cluster) {
	c.ControlKey(kmsg.DescribeACLs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return &kmsg.DescribeACLsResponse{Version: q.GetVersion(), ErrorCode: kerr.SecurityDisabled.Code}, nil, true
	})
}

// file is the installation's configuration. The ports differ between the instances only because they share a machine.
const file = `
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

func (s *site) path(c int) string { return filepath.Join(s.dir, clusterName(c)+".yaml") }

// text returns an instance's file, with further keys of the mirror.
func (s *site) text(c int, keys string) []byte {
	front := frontPort
	first := frontBrokers
	api := adminPort
	if c == primary {
		front = primaryPort
		first = primaryBrokers
		api = primaryAdminPort
	}
	return fmt.Appendf(nil, file, address(s.o.Port+front), s.o.Port+first, s.o.Port+first+brokers-1,
		s.clusters[primary].ListenAddrs()[0], s.clusters[standby].ListenAddrs()[0], mirrorName, address(s.o.Port+api), clusterName(c), keys)
}

func (s *site) startInstance(ctx context.Context, c int) error {
	if err := os.WriteFile(s.path(c), s.text(c, ""), 0o600); err != nil {
		return err
	}
	conf, err := config.Parse(s.text(c, ""))
	if err != nil {
		return fmt.Errorf("%w: give another port with --port", err)
	}
	life, end := context.WithCancel(ctx)
	p := &process{end: end, ready: make(chan struct{}), ended: make(chan struct{})}
	s.instances[c] = p
	go func() {
		defer close(p.ended)
		p.err = s.o.Serve(life, conf, s.path(c), &s.log, p.ready)
	}()
	select {
	case <-p.ready:
		return nil
	case <-p.ended:
		return errors.New("an instance did not start; if a port is in use, give another with --port")
	}
}

// writePast gives the primary what makes offsets hard to keep: a log that doesn't start at 0, transactions of which one
// is aborted, and a change of leaders.
func (s *site) writePast(ctx context.Context) error {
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

// losePrimary ends the primary's brokers without a warning, and with them the instance at their site.
func (s *site) losePrimary() {
	s.clusters[primary].Close()
	s.instances[primary].end()
}

// close adds the end of the instances' log to its error if the demo has failed.
func (s *site) close(failed bool) (err error) {
	for _, end := range s.endLooks {
		end()
	}
	for _, p := range s.instances {
		if p != nil {
			p.end()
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

// lastLines keeps the log off the screen, where the primary's death would fill it with warnings.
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
