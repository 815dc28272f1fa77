//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testhaproxy"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testprometheus"
)

// These topics last for the whole life, beside the workload's. Each has lastingPartitions.
const (
	expiringTopic     = "clicks"
	purgedTopic       = "tasks"
	compactedTopic    = "profiles"
	lastingPartitions = 2
)

func lastingTopics() []string {
	return []string{workloadTopic, expiringTopic, purgedTopic, compactedTopic}
}

// standbyLife is the installation of docs/standby.md at work: two sites, each with three brokers, two instances and HAProxy.
type standbyLife struct {
	*firstHour // where init runs
	random     *rand.Rand
	began      time.Time
	logs       string // the folder for the instances' logs

	primary, standby *lifeSite
	inUse            *lifeSite
	instances        []*lifeInstance
	prometheus       *testprometheus.Prometheus

	workload    *workload
	stopWriting func() // ends the producer of the other lasting topics

	facts     map[string]lifeFact // what clients must find after a switch, by its subject
	deletions lifeDeletions
	played    []playedEvent
	switches  []time.Time // when each has ended
}

// lifeSite is one site of a standbyLife.
type lifeSite struct {
	name     string
	kafka    *testkafka.Cluster
	balancer string // the host of its HAProxy
	// lasting runs for the whole life, because a restart would hide what its memory gains. changing is restarted and replaced.
	lasting, changing *lifeInstance
	// witnessed holds the kind of each thing that was deleted through a front while this cluster was in use.
	witnessed map[string]string
}

// lifeInstance is a machine that runs Lockstep.
type lifeInstance struct {
	*firstHour
	site, id string
	process  *testkafka.Process
}

// startStandbyLife returns when the standby is ready, and the steady clients are at work.
func startStandbyLife(ctx context.Context, t *testing.T, seed uint64) *standbyLife {
	testkafka.Require(t, "prometheus")
	built := &e2e.Binary{WithoutRace: true} // The race detector would distort memory and times.
	t.Cleanup(built.Remove)
	machine := func() *firstHour {
		h := newFolderWith(t, built)
		h.ctx = ctx
		return h
	}
	s := &standbyLife{
		firstHour: machine(),
		random:    rand.New(rand.NewPCG(seed, 0)),
		logs:      cmp.Or(os.Getenv("LOCKSTEP_KEEP_LOGS"), t.TempDir()),
		facts:     map[string]lifeFact{},
	}
	s.primary = s.newSite("primary", s.host, machine)
	s.standby = s.newSite("standby", machine().host, machine)
	s.inUse = s.primary
	createReplicated(ctx, t, s.primary.kafka, workloadTopic, workloadPartitions, nil)
	createReplicated(ctx, t, s.primary.kafka, purgedTopic, lastingPartitions, nil)
	// Brokers expire and compact only whole segments.
	createReplicated(ctx, t, s.primary.kafka, expiringTopic, lastingPartitions, map[string]string{"segment.ms": "10000"})
	createReplicated(ctx, t, s.primary.kafka, compactedTopic, lastingPartitions,
		map[string]string{"segment.ms": "60000", "cleanup.policy": "compact"})

	s.once(fmt.Sprintf("lockstep init --standby --source %s --destination %s --address %s --hosts %s --hosts %s",
		s.primary.kafka.Bootstrap(), s.standby.kafka.Bootstrap(), s.address(), s.primary.hosts(), s.standby.hosts()), "^Wrote lockstep.yaml")
	var targets []string
	for _, in := range s.instances {
		in.install(s.read("lockstep.yaml"))
		s.launch(in)
		targets = append(targets, in.host+adminPort)
	}
	for _, site := range s.sites() {
		file := "lockstep-haproxy-" + site.name + ".cfg"
		s.save(file, strings.ReplaceAll(s.read(file), s.host+":", site.balancer+":"))
		s.serve(testhaproxy.Path(t) + " -f " + file)
	}
	s.awaitFirstReady()
	s.prometheus = testprometheus.StartAsDeployed(t, targets...)
	s.workload = workloadWith(ctx, t, s.dialerAt(s.primary))
	// Each record costs six brokers a request or more. At 50 records a second, two cores are full, and the times say nothing.
	s.workload.pause = 250 * time.Millisecond
	s.workload.start(s.address())
	s.startWriting()
	s.workload.commits()
	s.awaitFirstReady() // Until the group's first commit, the verdict is right to warn of it.
	s.began = time.Now()
	return s
}

func (s *standbyLife) awaitFirstReady() {
	require.NoError(s, await.Poll{Every: 500 * time.Millisecond, Limit: 5 * time.Minute}.For(s.ctx, func(context.Context) error {
		return s.verdicts()
	}))
}

func (s *standbyLife) newSite(name, balancer string, machine func() *firstHour) *lifeSite {
	props := map[string]string{
		// With Kafka's own limits, a busy machine makes no broker look dead.
		"broker.session.timeout.ms": "9000", "broker.heartbeat.interval.ms": "2000", "replica.lag.time.max.ms": "30000",
		"controller.quorum.fetch.timeout.ms": "10000", "replica.fetch.wait.max.ms": "500",
		"min.insync.replicas": "2",
		// Each election is an event of the life, so that the test knows which warnings have a reason.
		"auto.leader.rebalance.enable": "false",
		// A lowered retention takes effect within a round.
		"log.retention.check.interval.ms": "10000", "log.cleaner.backoff.ms": "15000",
	}
	maps.Copy(props, guarded)
	site := &lifeSite{
		name:      name,
		kafka:     testkafka.Start(s.T, testkafka.Options{Name: name, Brokers: 3, Props: props, LogRoot: s.TempDir()}),
		balancer:  balancer,
		witnessed: map[string]string{},
		lasting:   &lifeInstance{firstHour: machine(), site: name, id: name + "-1"},
		changing:  &lifeInstance{firstHour: machine(), site: name, id: name + "-2"},
	}
	s.instances = append(s.instances, site.lasting, site.changing)
	return site
}

// hosts returns the site's machines as --hosts takes them.
func (p *lifeSite) hosts() string { return p.name + "=" + p.lasting.host + "," + p.changing.host }

func (s *standbyLife) sites() []*lifeSite { return []*lifeSite{s.primary, s.standby} }

func (s *standbyLife) anySite() *lifeSite { return s.sites()[s.random.IntN(2)] }

// following returns the site whose cluster holds the copy.
func (s *standbyLife) following() *lifeSite {
	if s.inUse == s.primary {
		return s.standby
	}
	return s.primary
}

// address is the clients' one address.
func (s *standbyLife) address() string { return s.host + frontPort }

// dialerAt lets the one address lead to a site's own balancer.
func (s *standbyLife) dialerAt(site *lifeSite) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, strings.Replace(address, s.host+":", site.balancer+":", 1))
	})
}

// launch starts an instance's process. Its log goes on in the file of its id.
func (s *standbyLife) launch(in *lifeInstance) {
	line := fmt.Sprintf("env LOCKSTEP_SITE=%s LOCKSTEP_INSTANCE_ID=%s lockstep serve", in.site, in.id)
	in.process = in.serveWithLog(line, s.logOf(in.id))
}

func (s *standbyLife) logOf(id string) string {
	return filepath.Join(s.logs, fmt.Sprintf("life-%d-%s.log", os.Getpid(), id))
}

func (in *lifeInstance) awaitReady() {
	require.NoError(in, await.Poll{Every: 100 * time.Millisecond, Limit: 2 * time.Minute}.For(in.ctx, in.process.WhileAlive(
		func(ctx context.Context) error {
			_, err := in.get(ctx, "/readyz")
			return err
		})))
}

// get reads from the instance's admin API.
func (in *lifeInstance) get(ctx context.Context, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+in.host+adminPort+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return body, cmp.Or(err, await.Unless(resp.StatusCode == http.StatusOK, "%s: %s: %s", path, resp.Status, body))
}

// startWriting runs a producer at the standby's site, which writes to each partition of the other lasting topics once a second.
func (s *standbyLife) startWriting() {
	cl := groupClient(s.T, s.address(), s.dialerAt(s.standby), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	writing, stop := context.WithCancel(s.ctx)
	var writer sync.WaitGroup
	writer.Go(func() {
		for n := 0; backoff.Sleep(writing, time.Second); n++ {
			for _, topic := range []string{expiringTopic, purgedTopic, compactedTopic} {
				for p := range int32(lastingPartitions) {
					record := &kgo.Record{Topic: topic, Partition: p, Key: fmt.Append(nil, n%20), Value: fmt.Append(nil, n)}
					cl.Produce(s.ctx, record, func(_ *kgo.Record, err error) {
						if s.ctx.Err() == nil {
							assert.NoError(s, err, "record %d of %s/%d", n, topic, p)
						}
					})
				}
			}
		}
		_ = cl.Flush(s.ctx) // It fails only at the test's end.
	})
	s.stopWriting = func() {
		stop()
		writer.Wait()
	}
	s.Cleanup(s.stopWriting)
}

// machineLoad returns the load average of the last minute, without which the times can't be judged.
func machineLoad() (load float64) {
	text, _ := os.ReadFile("/proc/loadavg")
	if _, err := fmt.Sscan(string(text), &load); err != nil {
		return math.NaN() // Only Linux has the file.
	}
	return load
}
