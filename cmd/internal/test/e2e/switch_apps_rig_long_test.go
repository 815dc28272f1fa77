//go:build long

package e2e_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Each application writes to the topic app.NAME. The frameworks read app.in, to which the test writes ten numbers a second.
//
// The producers play the role foreign.Repeater: they run numbered transactions, each of which writes its number to two partitions.
// Their events go to the same log as the frameworks' output. foreign.Event explains them.
const (
	appsInput      = "app.in"
	appsPartitions = 3
)

func appProducers() []string {
	return []string{"java", "librdkafka", "franz-go", "sarama", "kafka-python", "aiokafka", "kafkajs"}
}

func appFrameworks() []string { return []string{"streams", "connect", "flink"} }

func allApps() []string { return append(appFrameworks(), appProducers()...) }

// appsSite has two clusters with SASL_SSL, SCRAM and ACLs, an instance next to each, and applications at the front of b,
// which is the standby's. Lockstep's user has exactly the documented rights.
type appsSite struct {
	t    *testing.T
	dir  string
	ca   *tlstest.CA
	old  *testkafka.Cluster
	a, b *e2e.Lockstep

	cl       *kgo.Client // at the front
	number   atomic.Int64
	feeding  sync.Mutex
	apps     map[string]foreign.App
	running  map[string]*testkafka.Process
	warnings int // about Flink, which the test has acted on

	producers []*foreign.SteadyDriver
	rests     int // how often the producers have been made to wait

	mu     sync.Mutex
	output map[string]appOutput
}

// appOutput is what a read_committed consumer at the front has seen of an application.
type appOutput struct {
	at      time.Time     // when it last got a record
	written time.Time     // the newest timestamp
	still   time.Duration // the longest time without a record
}

func newAppsSite(ctx context.Context, t *testing.T, built *e2e.Binary) *appsSite {
	testkafka.Require(t, "python3", "node", "npm")
	s := &appsSite{
		t:       t,
		dir:     t.TempDir(),
		ca:      tlstest.NewCA(t),
		apps:    map[string]foreign.App{},
		running: map[string]*testkafka.Process{},
		output:  map[string]appOutput{},
	}
	tlstest.Write(t, filepath.Join(s.dir, "ca.pem"), s.ca.PEM)
	tlstest.Write(t, filepath.Join(s.dir, "password"), []byte(lockstepPassword))
	s.ca.Files(t, s.dir, "server", "lockstep", "127.0.0.1")
	old, oldAddr := s.cluster(ctx, "old")
	fresh, freshAddr := s.cluster(ctx, "new")
	for _, name := range append(allApps(), "in") {
		_, err := adminOf(t, old).CreateTopic(ctx, appsPartitions, 1, nil, "app."+name)
		require.NoError(t, err)
	}
	s.old = old
	file := func(bootstrap string) string {
		const login = "tls: {enabled: true, ca_file: DIR/ca.pem}, sasl: {mechanism: SCRAM-SHA-512, username: lockstep, password_file: DIR/password}"
		return strings.ReplaceAll(fmt.Sprintf(`listeners:
  - {address: %q, broker_ports: %s, tls: {enabled: true, cert_file: DIR/server.crt, key_file: DIR/server.key}}
clusters:
  - {name: primary, bootstrap: [%q], %s}
  - {name: standby, bootstrap: [%q], %[4]s}
mirrors:
  - {name: dc1, topics: {include: ['app\..*']}, retry_backoff_max: 1s, metadata_refresh: 3s}
limits: {drain_timeout: 1s}
`, bootstrap, brokerPortsAfter(bootstrap), oldAddr, login, freshAddr), "DIR", s.dir)
	}
	s.a = e2e.Start(t, built, e2e.Setup{Source: old, Destination: fresh, Site: e2e.Primary, Config: file})
	s.b = e2e.Start(t, built, e2e.Setup{Source: old, Destination: fresh, Site: e2e.Standby, Config: file})
	return s
}

func (s *appsSite) cluster(ctx context.Context, name string) (*testkafka.Cluster, string) {
	c, addr := saslKafka(s.t, s.ca, s.dir, name, map[string]string{
		"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS",
		"listener.name.secure.scram-sha-512.connections.max.reauth.ms": "0",
		"broker.session.timeout.ms":                                    "9000", // the default; a broker that was killed can't return sooner
	})
	adm := adminOf(s.t, c)
	for user, password := range map[string]string{"lockstep": lockstepPassword, "app": clientPassword} {
		made, err := adm.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
			{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password},
		})
		require.NoError(s.t, err)
		require.NoError(s.t, made.Error())
	}
	m := config.DefaultMirror()
	m.Topics.Include = []string{`app\..*`}
	for user, grants := range map[string][]rights.Grant{"lockstep": append(rights.Source(&m), rights.Destination(&m)...), "app": {
		{Kind: rights.Topic, Name: "app.", Prefix: true, Operations: []string{"Read", "Write", "Create", "Delete", "DescribeConfigs"}},
		{Kind: rights.Group, Name: "app.", Prefix: true, Operations: []string{"Read"}},
		{Kind: rights.Transaction, Name: "app.", Prefix: true, Operations: []string{"Write"}},
		{Kind: rights.Transaction, Name: "connect-cluster-app.connect", Operations: []string{"Write"}},
	}} {
		for _, g := range grants {
			acls := kadm.NewACLs().Allow("User:" + user).ResourcePatternType(kadm.ACLPatternLiteral)
			if g.Prefix {
				acls.ResourcePatternType(kadm.ACLPatternPrefixed)
			}
			map[rights.Kind]func(...string) *kadm.ACLBuilder{
				rights.Topic: acls.Topics, rights.Group: acls.Groups, rights.Transaction: acls.TransactionalIDs,
				rights.Cluster: func(...string) *kadm.ACLBuilder { return acls.Clusters() },
			}[g.Kind](g.Name)
			for _, name := range g.Operations {
				op, err := kmsg.ParseACLOperation(name)
				require.NoError(s.t, err)
				_, err = adm.CreateACLs(ctx, acls.Operations(op))
				require.NoError(s.t, err)
			}
		}
	}
	return c, addr
}

func (s *appsSite) log() string { return filepath.Join(s.dir, "apps.log") }

// start runs all applications. Connect's workers get some further settings.
func (s *appsSite) start(ctx context.Context, workers map[string]string) {
	s.startProducers(ctx)
	s.startFrameworks(ctx, workers)
	s.feedAndWatch()
	s.goOn(ctx, allApps())
}

func (s *appsSite) startProducers(ctx context.Context) {
	t := s.t
	t.Cleanup(func() {
		text, _ := os.ReadFile(s.log()) // without it, nobody has said anything
		lines := slices.DeleteFunc(strings.Split(string(text), "\n"), func(l string) bool {
			return strings.Contains(l, " ACKED ") || strings.HasSuffix(l, " WAITS") || strings.HasPrefix(l, "\tat ") ||
				strings.Contains(l, "retrying (") || strings.Contains(l, "Name collision")
		})
		if t.Failed() {
			t.Log(strings.Join(lines, "\n"))
		}
	})
	for _, name := range appProducers() {
		d, err := foreign.BuildSteadyDriver(ctx, s.dir, foreign.SteadyClient(name))
		require.NoError(t, err)
		require.NoError(t, d.Launch(t.Context(), nil, s.log()))
		t.Cleanup(d.Kill)
		s.producers = append(s.producers, d)
		require.NoError(t, d.Start(foreign.Actor{
			Name:            name,
			Role:            foreign.Repeater,
			Bootstrap:       s.b.Front(),
			Topic:           "app." + name,
			TransactionalID: "app." + name + "-first",
			Partitions:      appsPartitions,
			Tick:            200 * time.Millisecond,
			Login: foreign.Login{
				Mechanism: "SCRAM-SHA-512", User: "app", Password: clientPassword, Authority: filepath.Join(s.dir, "ca.pem"),
			},
		}))
	}
}

func (s *appsSite) startFrameworks(ctx context.Context, workers map[string]string) {
	for _, name := range appFrameworks() {
		app := foreign.App{
			Framework: foreign.Framework(name), ID: "app." + name,
			In: appsInput, Out: "app." + name, Dir: s.t.TempDir(), Client: map[string]string{
				"security.protocol":       "SASL_SSL",
				"sasl.mechanism":          "SCRAM-SHA-512",
				"ssl.truststore.type":     "PEM",
				"ssl.truststore.location": filepath.Join(s.dir, "ca.pem"),
				"sasl.jaas.config": `org.apache.kafka.common.security.scram.ScramLoginModule required username="app" password="` +
					clientPassword + `";`,
			},
		}
		if app.Framework == foreign.Connect {
			app.Client["task.shutdown.graceful.timeout.ms"] = "5000" // the default, which the driver raises for its own end
			maps.Copy(app.Client, workers)
		}
		s.run(ctx, app)
	}
}

// feedAndWatch writes the frameworks' input, and reads all applications' output, until the test ends.
func (s *appsSite) feedAndWatch() {
	t := s.t
	s.cl = s.reader(allApps()...)
	var wg sync.WaitGroup
	wg.Go(func() { s.watch(t.Context()) })
	wg.Go(func() {
		for backoff.Sleep(t.Context(), 100*time.Millisecond) {
			s.feeding.Lock()
			s.cl.Produce(t.Context(), s.nextInput(), nil)
			s.feeding.Unlock()
		}
	})
	t.Cleanup(func() { wg.Wait(); s.cl.Close() })
}

// run starts a framework's application in place of the one that runs.
func (s *appsSite) run(ctx context.Context, app foreign.App) {
	name := string(app.Framework)
	if p := s.running[name]; p != nil {
		require.NoError(s.t, p.Kill())
	}
	p, err := app.Start(ctx, s.b.Front(), s.log())
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = p.Kill() })
	s.apps[name], s.running[name] = app, p
}

func (s *appsSite) nextInput() *kgo.Record {
	n := s.number.Add(1)
	return &kgo.Record{Topic: appsInput, Partition: int32(n % appsPartitions), Value: strconv.AppendInt(nil, n, 10)}
}

func (s *appsSite) options(opts ...kgo.Opt) []kgo.Opt {
	return append(opts, kgo.SeedBrokers(s.b.Front()), kgo.DialTLSConfig(&tls.Config{RootCAs: s.ca.Pool}),
		kgo.SASL(scram.Auth{User: "app", Pass: clientPassword}.AsSha512Mechanism()))
}

// reader returns a client that reads some applications' committed output. Its pauses are short, because they count as theirs.
func (s *appsSite) reader(names ...string) *kgo.Client {
	var topics []string
	for _, name := range names {
		topics = append(topics, "app."+name)
	}
	cl, err := kgo.NewClient(s.options(kgo.ConsumeTopics(topics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.FetchMinBytes(1<<20), kgo.FetchMaxWait(250*time.Millisecond), kgo.MetadataMinAge(250*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 250 * time.Millisecond }))...)
	require.NoError(s.t, err)
	return cl
}

func (s *appsSite) watch(ctx context.Context) {
	for ctx.Err() == nil {
		s.cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			s.mu.Lock()
			defer s.mu.Unlock()
			name := strings.TrimPrefix(r.Topic, "app.")
			o := s.output[name]
			if !o.at.IsZero() {
				o.still = max(o.still, time.Since(o.at))
			}
			o.at = time.Now()
			if r.Timestamp.After(o.written) {
				o.written = r.Timestamp
			}
			s.output[name] = o
		})
	}
}

// standstills returns each application's longest time without output since the last call.
func (s *appsSite) standstills() map[string]time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string]time.Duration{}
	for name, o := range s.output {
		all[name], o.still = o.still.Round(100*time.Millisecond), 0
		s.output[name] = o
	}
	return all
}

func (s *appsSite) wroteAfter(name string, t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.output[name].written.After(t)
}

func (s *appsSite) await(ctx context.Context, what string, ok func() bool) {
	s.t.Helper()
	await.Poll{Every: 250 * time.Millisecond, Limit: 90 * time.Second}.Until(ctx, s.t, what, ok)
}

// goOn waits until the applications have committed what was written after the call. Producers reach every partition.
func (s *appsSite) goOn(ctx context.Context, names []string) {
	s.t.Helper()
	now, before := time.Now(), map[string]int{}
	for _, name := range names {
		before[name] = len(s.said(name, "ACKED"))
	}
	for _, name := range names {
		s.await(ctx, name+" goes on", func() bool {
			return s.wroteAfter(name, now) && (s.running[name] != nil || len(s.said(name, "ACKED")) >= before[name]+appsPartitions)
		})
	}
}

// said returns the lines in which an application, or any, has said something.
func (s *appsSite) said(name, what string) []string {
	text, _ := os.ReadFile(s.log()) // without it, nobody has said anything
	return slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool {
		who, rest, _ := strings.Cut(line, " ")
		if name != "" && who != name {
			return true // The line is another application's.
		}
		return !strings.HasPrefix(rest, what) || strings.Contains(who, ":")
	})
}

func (s *appsSite) count(words string) int {
	text, _ := os.ReadFile(s.log()) // without it, nobody has said anything
	return strings.Count(string(text), words)
}

// troubles returns the lines in which any application has told of one.
func (s *appsSite) troubles() []string {
	return slices.Concat(s.said("", "FAILED"), s.said("", "ERROR"), s.said("", "REPLACED"), s.said("", "DIED"), s.said("", "RESTARTED"))
}

// rest waits until every producer waits between two transactions.
func (s *appsSite) rest(ctx context.Context) {
	s.goOn(ctx, appProducers()) // a producer that has not yet left its last wait would not report a new one
	for _, d := range s.producers {
		require.NoError(s.t, d.SetProceed(false))
	}
	s.rests++
	for _, name := range appProducers() {
		s.await(ctx, name+" rests", func() bool { return len(s.said(name, "WAITS")) == s.rests })
	}
}

// resume lets the producers go on, if they rest.
func (s *appsSite) resume() {
	for _, d := range s.producers {
		require.NoError(s.t, d.SetProceed(true))
	}
}

// read returns the values of a topic's committed records. It finds the end of each partition by writing a record there,
// which is a further number in the input, and is left out in other topics.
func (s *appsSite) read(ctx context.Context, name string) (values []string) {
	const end = "end"
	ends := map[int32]int64{}
	for p := range int32(appsPartitions) {
		last := &kgo.Record{Topic: "app." + name, Partition: p, Value: []byte(end)}
		if last.Topic == appsInput {
			last = s.nextInput()
		}
		require.NoError(s.t, s.cl.ProduceSync(ctx, last).FirstErr())
		ends[last.Partition] = last.Offset
	}
	cl := s.reader(name)
	defer cl.Close()
	for len(ends) > 0 {
		require.NoError(s.t, ctx.Err(), "the end of app.%s", name)
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			if string(r.Value) != end {
				values = append(values, string(r.Value))
			}
			if r.Offset == ends[r.Partition] {
				delete(ends, r.Partition)
			}
		})
	}
	return values
}

// exact checks that the topics of producers that rest hold each committed transaction once.
func (s *appsSite) exact(ctx context.Context) {
	for _, name := range appProducers() {
		assert.Empty(s.t, s.surplus(ctx, name), name)
	}
}

// surplus returns how many records a resting producer's topic has too many of each value. The count is negative if records are lost.
func (s *appsSite) surplus(ctx context.Context, name string) map[string]int {
	surplus := map[string]int{}
	for n := range len(s.said(name, "ACKED")) {
		surplus[strconv.Itoa(n)] = -2
	}
	for _, value := range s.read(ctx, name) {
		surplus[value]++
	}
	maps.DeleteFunc(surplus, func(_ string, n int) bool { return n == 0 })
	return surplus
}

// tallies holds the input still until each framework has an output for all of it, and returns those outputs with their tallies.
func (s *appsSite) tallies(ctx context.Context) (map[string]foreign.Tally, map[string][]string) {
	s.feeding.Lock()
	defer s.feeding.Unlock()
	inputs := s.read(ctx, "in")
	tallies, outputs := map[string]foreign.Tally{}, map[string][]string{}
	for _, name := range appFrameworks() {
		assert.NoError(s.t, await.Poll{Every: time.Second, Limit: 30 * time.Second}.For(ctx, func(context.Context) error {
			outputs[name] = s.read(ctx, name)
			tallies[name] = foreign.TallyOf(inputs, outputs[name])
			if len(tallies[name].Missing) > 0 {
				return fmt.Errorf("%s has skipped %v", name, tallies[name].Missing)
			}
			return nil
		}))
		s.t.Logf("%s: of %d inputs, %d are missing and %d repeated",
			name, len(inputs), len(tallies[name].Missing), len(tallies[name].Repeated))
	}
	return tallies, outputs
}
