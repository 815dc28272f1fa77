//go:build long

//test:part holds

package libraries_test

import (
	"context"
	"fmt"
	"net"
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
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

const (
	// longHold is the one in which new readers start, and in which clients ask for the latest offset.
	longHold = 40 * time.Second
	// laterBy is how much later than at the real cluster a client may go on. Libraries pause for up to 5 s between two tries.
	laterBy = 10 * time.Second
)

// side is a cast whose writes need a broker that the test can freeze.
type side struct {
	*cast
	cluster *testkafka.Cluster
	frozen  int

	safe    int            // the input's records when the long hold began
	answers map[string]int // of each new client in the long hold: the records that it has read, or the offset that it was told
}

// Every library meets the same holds at a cluster whose follower is frozen, and at two fronts whose standby is. None may lose a
// record or fare worse at the fronts. Both sides play at the same time, so that they have the same machine.
func TestAHoldIsASlowFollower(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	steady := startSteady(t)
	sides := []*side{withFollower(ctx, t, steady), withStandby(ctx, t, steady)}
	both := func(do func(*side)) {
		for _, s := range sides {
			do(s)
		}
	}
	begin(ctx, sides[0].cast, sides[1].cast)

	var stories []story
	for _, holds := range [][]time.Duration{
		{3 * time.Second},
		{8 * time.Second},
		{6 * time.Second, 6 * time.Second, 6 * time.Second},
		{longHold},
	} {
		st := story{title: fmt.Sprintf("%.0f s", holds[0].Seconds()), from: time.Now()}
		if len(holds) > 1 {
			st.title = fmt.Sprintf("%d × %s", len(holds), st.title)
		}
		closeGates(ctx, sides[0].cast, sides[1].cast)
		for i, hold := range holds {
			if i > 0 {
				backoff.Sleep(ctx, time.Second)
			}
			both(func(s *side) { require.NoError(t, s.cluster.Pause(s.frozen)) })
			t.Log("a hold of", hold, "begins at", time.Now().Format("15:04:05.000"))
			sides[0].openGates()
			during, over := context.WithTimeout(ctx, hold)
			var newcomers sync.WaitGroup
			if hold == longHold {
				both(func(s *side) { s.welcome(during, &newcomers) })
			}
			<-during.Done()
			newcomers.Wait()
			over()
			both(func(s *side) { require.NoError(t, s.cluster.Continue(s.frozen)) })
		}
		st.over = time.Now()
		both(func(s *side) { s.goOn(ctx, st.over, time.Minute) })
		st.end = time.Now()
		stories = append(stories, st)
	}
	both(func(s *side) { s.end(ctx) })
	e2e.Publish(t, "cmd/internal/test/libraries/holds.md", "the holds", compare(t, sides[0], sides[1], stories))
}

// withFollower starts a cluster whose broker 1 leads every partition and can't go on without broker 2. Only the groups that
// commit outside of transactions, and the share groups, do without broker 2, as they do without a standby.
func withFollower(ctx context.Context, t *testing.T, steady *foreign.Steady) *side {
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	// Only the leader has the clients' listener, so that nobody waits for the frozen broker itself.
	address := ports.Addr(0)
	s := &side{cast: newCast(t, steady, "real", address), frozen: 2, cluster: testkafka.Start(t, testkafka.Options{
		Name: "real", Brokers: 2, Listeners: []testkafka.Listener{{Name: "CLIENTS", Listen: address, Advertised: address}},
		// By default a frozen follower leaves the ISR with its session, after 9 s. So short a session would also end the leader's
		// on a busy machine, so here the follower leaves for its lag, after 8 to 12 s.
		Props: patient("min.insync.replicas", "2", "replica.lag.time.max.ms", "8000", "offsets.topic.num.partitions", "2"),
	})}
	adm, cl := adminOf(t, s.cluster.Addr(1))
	req := kmsg.NewPtrCreateTopicsRequest()
	add := func(name string, partitions int, replicas ...int32) {
		topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
		for p := range int32(partitions) {
			topic.ReplicaAssignment = append(topic.ReplicaAssignment,
				kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: p, Replicas: replicas})
		}
		req.Topics = append(req.Topics, topic)
	}
	for name, partitions := range s.topics() {
		add(name, partitions, 1, 2)
	}
	add("__transaction_state", 4, 1, 2)
	add("__consumer_offsets", 2, 1, 2)
	add("__share_group_state", 4, 1)
	resp, err := req.RequestWith(ctx, cl)
	require.NoError(t, err)
	for _, topic := range resp.Topics {
		require.NoError(t, kerr.ErrorForCode(topic.ErrorCode), topic.Topic)
	}
	moved, err := adm.AlterPartitionAssignments(ctx, kadm.AlterPartitionAssignmentsReq{"__consumer_offsets": {0: {1}}})
	require.NoError(t, err)
	require.NoError(t, moved.Error())
	// A front holds acks=1 too.
	for i, p := range s.parts {
		if p.Role == foreign.Producer && p.Option == "" && slices.Contains([]string{"java-2.8", "sarama", "aiokafka"}, p.Library) {
			s.parts[i].Option = "all"
		}
	}
	return s
}

// withStandby starts two clusters with zero_loss.transactions, and an instance at each. Clients' connections go to the two fronts in turn.
func withStandby(ctx context.Context, t *testing.T, steady *foreign.Steady) *side {
	props := patient()
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: props})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: props})
	ports, err := testkafka.ReservePorts(3)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	s := &side{cast: newCast(t, steady, "front", ports.Addr(0)), cluster: standby, frozen: 1}
	s.create(ctx, primary)
	built, hosts := usersBinary(t), []string{"127.0.0.2", "127.0.0.3"}
	var fronts []*e2e.Lockstep
	for i, site := range []string{"primary", "standby"} {
		fronts = append(fronts, e2e.Prepare(t, built, e2e.Setup{
			Source:      primary,
			Destination: standby, Instance: site, Site: site, Config: func(string) string {
				return fmt.Sprintf("listeners: [{address: '%s:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d}]\n"+
					"clusters: [{name: primary, bootstrap: [%q]}, {name: standby, bootstrap: [%q]}]\n"+
					"mirrors: [{name: dc1, topics: {include: ['.*']}, zero_loss: {transactions: true}}]\nlimits: {drain_timeout: 1s}\n",
					hosts[i], ports.First, ports.First+1, ports.First+2, primary.Bootstrap(), standby.Bootstrap())
			},
		}))
	}
	for _, l := range fronts {
		l.Launch()
	}
	for i := range 3 {
		var turn atomic.Int64
		_, err := (&relay.Relay{Via: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, fmt.Sprintf("%s:%d", hosts[turn.Add(1)%2], ports.First+i))
		}}).Listen(t, ports.Addr(i), fmt.Sprintf("%s:%d", hosts[0], ports.First+i))
		require.NoError(t, err)
	}
	for _, l := range fronts {
		says(ctx, t, l, "Transactions are protected", "status")
	}
	return s
}

// patient returns the settings of brokers that are not taken for dead when they were frozen or the machine is busy, and further
// keys and values.
func patient(more ...string) map[string]string {
	props := map[string]string{
		"broker.session.timeout.ms": "120000", "broker.heartbeat.interval.ms": "2000", "controller.quorum.fetch.timeout.ms": "30000",
		"replica.lag.time.max.ms": "30000", "replica.fetch.wait.max.ms": "500", "log.cleaner.backoff.ms": "15000",
	}
	for i := 0; i < len(more); i += 2 {
		props[more[i]] = more[i+1]
	}
	return props
}

// usersBinary is built without the race detector, which would lengthen the times that a test compares.
func usersBinary(t *testing.T) *e2e.Binary {
	b := &e2e.Binary{WithoutRace: true}
	t.Cleanup(b.Remove)
	return b
}

// create makes the cast's topics with a replica on each broker.
func (c *cast) create(ctx context.Context, at *testkafka.Cluster) {
	adm, _ := adminOf(c.t, at.Addr(1))
	bySize := map[int][]string{}
	for name, partitions := range c.topics() {
		bySize[partitions] = append(bySize[partitions], name)
	}
	for partitions, names := range bySize {
		made, err := adm.CreateTopics(ctx, int32(partitions), int16(at.Brokers()), nil, names...)
		require.NoError(c.t, err)
		require.NoError(c.t, made.Error())
	}
}

// says repeats a command line until its output has some words.
func says(ctx context.Context, t *testing.T, l *e2e.Lockstep, words, line string) {
	t.Helper()
	await.Poll{Every: 3 * time.Second, Limit: 3 * time.Minute}.Until(ctx, t, "lockstep "+line+" says "+words, func() bool {
		out, _ := l.CLI(ctx, strings.Fields(line)...)
		return strings.Contains(out, words)
	})
}

// welcome starts new clients once the input has a record that is not safe, and notes what they have got when the hold ends.
func (s *side) welcome(during context.Context, done *sync.WaitGroup) {
	s.safe, s.answers = len(s.said(s.feeder, time.Time{}, "ACKED")), map[string]int{}
	var parts []part
	for _, l := range foreign.SteadyClients() {
		parts = append(parts, s.part(l, foreign.Reader, "new", "new consumer"), s.part(l, foreign.OffsetLister, "", "latest offset"))
	}
	done.Go(func() {
		backoff.Sleep(during, 2*time.Second)
		for _, p := range parts {
			assert.NoError(s.t, s.steady.Start(p.Actor))
		}
		s.answers["kafka-consumer-groups.sh, latest offset"] = s.describeGroup(during)
		<-during.Done()
		for _, p := range parts {
			got := map[int]bool{}
			for _, e := range s.said(p, time.Time{}, "GOT", "END", "ERROR") {
				switch e.What {
				case "ERROR":
					s.t.Logf("%s: %v: %s", s.prefix, p, e.Text)
				case "END":
					s.answers[p.String()] = e.Number
				default:
					got[e.Number] = true
				}
			}
			s.answers[p.String()] += len(got)
			assert.NoError(s.t, s.steady.Stop(p.Actor))
		}
	})
}

// describeGroup returns the input's end as Kafka's tool shows it, or -1.
func (s *side) describeGroup(ctx context.Context) int {
	group := s.parts[slices.IndexFunc(s.parts, func(p part) bool { return p.Role == foreign.Reader })].Group
	out, err := clients.JavaTool(ctx, "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
		"--bootstrap-server", s.address, "--describe", "--group", group)
	for line := range strings.Lines(out) {
		if w := strings.Fields(line); len(w) > 4 && w[0] == group {
			if end, err := strconv.Atoi(w[4]); err == nil {
				return end
			}
		}
	}
	s.t.Logf("%s: kafka-consumer-groups.sh: %v\n%s", s.prefix, err, out)
	return -1
}

// more says whether a count is worse than the real cluster's. What a library does there too, it does once for each retry or
// each second of the hold, and so a little more or less often.
func more(front, real int) bool { return front > 0 && (real == 0 || front > real+real/2+2) }

// knownToBeWorse names the differences that are not mended yet. holds.md has each with what is known of its cause.
func knownToBeWorse(p part, st story, f fate) bool {
	if st.title != fmt.Sprintf("%.0f s", longHold.Seconds()) {
		return false
	}
	switch p.Library {
	case "franz-go", "franz-go-old":
		return p.writes() && p.Role != foreign.Producer && f.lost+f.doubled == 0
	case "aiokafka":
		return p.Role == foreign.Producer && p.Option == "" && f.lost+f.doubled == 0
	case "kafkajs":
		return p.writes() && f.lost == 0 && f.doubled <= 1
	case "librdkafka-old":
		return p.Option == "idempotent" && f.lost+f.errors == 0 && f.doubled == 1
	}
	return false
}

// compare fails the test for each client that has fared worse at the front, and returns the result for the manual.
func compare(t *testing.T, cluster, front *side, stories []story) string {
	for _, s := range []*side{cluster, front} {
		for who, n := range s.answers {
			assert.Equal(t, s.safe, n, "%s: %s: the safe records", s.prefix, who)
		}
		for _, st := range stories {
			assert.Empty(t, s.fate(s.feeder, st).harm(), "%s: the input in the hold of %s", s.prefix, st.title)
		}
	}
	times := "| hold | median, cluster | median, front | longest, cluster | longest, front |\n|---|---:|---:|---:|---:|\n"
	harms := "| client | hold | cluster | front |\n|---|---|---|---|\n"
	var backs [2][]time.Duration
	for _, st := range stories {
		for i, p := range front.parts {
			r, f := cluster.fate(cluster.parts[i], st), front.fate(p, st)
			line := fmt.Sprintf("%s, %v: at the cluster %v; at the front %v", st.title, p, r, f)
			worse := f.lost > r.lost || more(f.doubled, r.doubled) || more(f.errors, r.errors) || more(f.replaced, r.replaced)
			mark := ""
			switch {
			case f.lost > 0, !r.hangs && (f.hangs || f.back > r.back+laterBy), worse && !knownToBeWorse(p, st, f):
				t.Error("WORSE:", line)
			case worse:
				t.Log("KNOWN TO BE WORSE:", line)
				mark = " (worse)"
			default:
				t.Log(line)
			}
			if r.harm()+f.harm() != "" {
				harms += fmt.Sprintf("| %v | %s | %s | %s |\n", p, st.title, orNothing(r.harm()), orNothing(f.harm())+mark)
			}
			backs[0], backs[1] = append(backs[0], r.back), append(backs[1], f.back)
		}
		n := len(front.parts)
		slices.Sort(backs[0])
		slices.Sort(backs[1])
		times += fmt.Sprintf("| %s | %.1f s | %.1f s | %.1f s | %.1f s |\n",
			st.title, backs[0][n/2].Seconds(), backs[1][n/2].Seconds(), backs[0][n-1].Seconds(), backs[1][n-1].Seconds())
		backs = [2][]time.Duration{}
	}
	return fmt.Sprintf("Of %d clients, these had an error, or lost or doubled a record:\n\n%s\nAfter a hold's end, clients had written or read a new record within these times:\n\n%s",
		len(front.parts), harms, times)
}

func orNothing(harm string) string {
	if harm == "" {
		return "-"
	}
	return harm
}
