//go:build long

//test:part groups

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// runningGroups counts what the members of some groups get and notice.
type runningGroups struct {
	t                     *testing.T
	address               string
	got, assigned, errors atomic.Int64
	polling               sync.WaitGroup
}

func newRunningGroups(t *testing.T, address string) *runningGroups {
	g := &runningGroups{t: t, address: address}
	t.Cleanup(g.polling.Wait)
	return g
}

// join starts a member of a group that reads the topic "in". With byHand it commits after each poll.
func (g *runningGroups) join(ctx context.Context, group string, byHand bool, opts ...kgo.Opt) *kgo.Client {
	cl := groupClient(g.t, g.address, append(opts, kgo.ConsumerGroup(group), kgo.ConsumeTopics("in"), kgo.Dialer(dialUntilItListens),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { g.assigned.Add(1) }))...)
	g.polling.Go(func() {
		for fetches := cl.PollFetches(ctx); !fetches.IsClientClosed() && ctx.Err() == nil; fetches = cl.PollFetches(ctx) {
			err := fetches.Err()
			if err == nil && byHand {
				err = cl.CommitUncommittedOffsets(ctx)
			}
			g.got.Add(int64(fetches.NumRecords()))
			if err != nil {
				g.t.Log(group, err)
				g.errors.Add(1)
			}
		}
	})
	return cl
}

// dialUntilItListens bridges the restart of the only instance. franz-go would join again after about a second in which it reaches
// no address, as it does when a cluster's only broker restarts.
func dialUntilItListens(ctx context.Context, kind, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for {
		conn, err := new(net.Dialer).DialContext(ctx, kind, address)
		if !errors.Is(err, syscall.ECONNREFUSED) || !backoff.Sleep(ctx, 50*time.Millisecond) {
			return conn, err
		}
	}
}

// upgradable is a program that can be replaced at the same address.
type upgradable struct{ e2e.Program }

// firstSeats is the commit that first stored the notes about seats, and firstUpgrades did so for the consumer protocol.
const firstSeats, firstUpgrades = "9952a59d", "007bc549"

// The members join under release 0.5, and never again until the migration has ended.
func TestMembersOutlastAnUpgradeASwitchAndADetach(t *testing.T) {
	ctx := withTimeout(t, 10*time.Minute)
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: steady})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: steady})
	require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), "in", 2, nil))
	file := func(rest string) func(string) string {
		return func(bootstrap string) string {
			_, port, _ := net.SplitHostPort(bootstrap)
			first, _ := strconv.Atoi(port)
			return fmt.Sprintf("listeners: [{address: %q, broker_ports: %d-%d}]\nlimits: {drain_timeout: 1s}\n%s\n",
				bootstrap, first+2, first+15, rest)
		}
	}
	setup := e2e.Setup{
		Source: primary, Destination: standby,
		Config: file(fmt.Sprintf("clusters: [{name: primary, bootstrap: %q}, {name: standby, bootstrap: %q}]\n"+
			"mirrors: [{name: dc1, topics: {include: [in]}, same_offsets: {enabled: true}}]", primary.Bootstrap(), standby.Bootstrap())),
	}
	release := e2e.BinaryAt(t, e2e.Release05)
	first := e2e.BinaryAt(t, firstSeats)
	second := e2e.BinaryAt(t, firstUpgrades)
	binary.Path(t) // no member may wait for the compiler
	program := &upgradable{release}
	l := e2e.Prepare(t, program, setup)
	setup.Instance, setup.Site = "primary", "primary"
	older := e2e.Prepare(t, release, setup)
	l.Launch()
	older.Launch()

	g, hasty := newRunningGroups(t, l.Bootstrap()), kgo.HeartbeatInterval(time.Second)
	static := func(id string) *kgo.Client { return g.join(ctx, "static", true, hasty, kgo.InstanceID(id)) }
	statics := map[string]*kgo.Client{}
	for _, id := range []string{"a", "b"} {
		g.join(ctx, "loop", true, hasty)
		g.join(ctx, "cache", false, hasty, kgo.DisableAutoCommit())
		statics[id] = static(id)
	}
	producer := groupClient(t, l.Bootstrap(), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	written := int64(0)
	var modern *runningGroups
	var joined int64
	unnoticed := func(what string) {
		for range 20 { // this takes some heartbeats
			require.NoError(t, producer.ProduceSync(ctx, &kgo.Record{Topic: "in"}).FirstErr())
			written++
			backoff.Sleep(ctx, 200*time.Millisecond)
		}
		until(ctx, t, "the records after "+what, func() bool { return g.got.Load() >= 3*written })
		require.Equal(t, [3]int64{3 * written, 6, 0}, [3]int64{
			g.got.Load(), g.assigned.Load(), g.errors.Load(),
		}, "records, rebalances and errors after %s", what)
		if modern != nil {
			until(ctx, t, "those of KIP-848", func() bool { return modern.got.Load() >= written })
			require.Equal(t, [3]int64{written, joined, 0}, [3]int64{modern.got.Load(), modern.assigned.Load(), modern.errors.Load()}, what)
		}
	}
	upgrade := func(to e2e.Program) {
		l.Stop()
		program.Program = to
		l.Launch()
	}
	refused := func(why string) {
		out, code := l.TrySwitch(ctx, "--to", "standby")
		require.Equal(t, 1, code)
		require.Regexp(t, "Refused: .*"+why+".* may skip records", out)
	}
	unnoticed("their start")
	upgrade(&binary)
	unnoticed("the upgrade")
	until(ctx, t, "only the older release is in the way", func() bool {
		out, _ := l.TrySwitch(ctx, "--to", "standby", "--check")
		return strings.Contains(out, "no, because the members of")
	})
	refused(`group "cache" .*an earlier release`)
	older.Stop()
	l.WaitSwitchable(ctx, "--to", "standby")

	upgrade(first)
	l.Switch(ctx, "--to", "standby")
	unnoticed("the switch")
	upgrade(second)
	modern = newRunningGroups(t, l.Bootstrap())
	modern.join(ctx, "modern", true, kgo.ServerSideBalancer())
	until(ctx, t, "the member of KIP-848 reads", func() bool { return modern.got.Load() == written })
	joined = modern.assigned.Load()
	l.Switch(ctx, "--to", "primary")
	upgrade(&binary)
	l.Switch(ctx, "--to", "standby")
	unnoticed("two more switches")
	older.Verb(ctx, nil, "diverged", "list") // the manual's check before going back

	l.Reconfigure(func(s *e2e.Setup) {
		s.Config = file(fmt.Sprintf("clusters: [{name: standby, bootstrap: %q}]", standby.Bootstrap()))
	})
	l.Restart()
	l.Verb(ctx, nil, "delete", "--mirror", "dc1")
	unnoticed("the end of the mirror")
	l.Verb(ctx, nil, "detach", "--all")
	unnoticed("the detach")

	// No front knows which member has led. So a restart must give the group a leader again.
	_, before := statics["a"].GroupMetadata()
	statics["b"].Close()
	static("b")
	until(ctx, t, "the static group rebalances", func() bool { _, now := statics["a"].GroupMetadata(); return now > before })
	direct := newRunningGroups(t, standby.Bootstrap())
	direct.join(ctx, "loop", true)
	until(ctx, t, "a member joins at the brokers", func() bool { return direct.assigned.Load() > 0 })
	require.Zero(t, g.errors.Load()+direct.errors.Load()+direct.got.Load())
}

func TestAThousandGroupsMoveWithTheirMembers(t *testing.T) {
	t.Run("classic", func(t *testing.T) { moveAThousandGroups(t) })
	t.Run("consumer", func(t *testing.T) { moveAThousandGroups(t, kgo.ServerSideBalancer()) })
}

func moveAThousandGroups(t *testing.T, opts ...kgo.Opt) {
	const groups = 1000
	ctx := withTimeout(t, 10*time.Minute)
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: steady})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: steady})
	require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), "in", 1, nil))
	built := &e2e.Binary{WithoutRace: true}
	t.Cleanup(built.Remove)
	l := e2e.Start(t, built, e2e.Setup{Source: primary, Destination: standby, Include: []string{"in"}})
	g := newRunningGroups(t, l.Bootstrap())
	for i := range groups {
		g.join(ctx, fmt.Sprint("group-", i), true, append(opts, kgo.DisableClientMetrics())...)
		backoff.Sleep(ctx, 10*time.Millisecond)
	}
	for n, to := range []string{"", "standby", "primary", "standby"} {
		if to != "" {
			var report switchover.Report
			require.NoError(t, json.Unmarshal([]byte(l.Switch(ctx, "--to", to, "--json")), &report))
			t.Logf("to %s: shut for %d ms, steps %v", to, report.PauseMillis, report.Steps)
			assert.Empty(t, report.Warnings)
		}
		put(ctx, t, l.Bootstrap(), "in", int64(n), "v")
		until(ctx, t, "all groups commit", func() bool { return g.got.Load() >= int64(groups*(n+1)) })
		require.Equal(t, [2]int64{groups, 0}, [2]int64{g.assigned.Load(), g.errors.Load()})
	}
}
