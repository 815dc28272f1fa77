//go:build long

//test:part crowd

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/crowd"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func TestCrowdOfOtherRoles(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	newCrowdSite(ctx, t, crowd.Others(), testkafka.Options{}, testkafka.Options{}).thereAndBack(ctx, 3)
}

// Clients with a SASL login move like this.
func TestCrowdW9ClosedConnections(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{}, testkafka.Options{})
	s.setup.CloseAtSwitch, s.closes = true, true
	s.thereAndBack(ctx, 2)
}

// Connections that stay open go on with the old cluster's API versions, while new ones use the newer.
func TestCrowdW9ToANewerKafka(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	clients := slices.DeleteFunc(crowd.Twenty(), func(c crowd.Client) bool { // Kafka 3.9 has the new group protocol switched off
		return c.Role == crowd.Consumer || c.Role == crowd.ConsumerStatic
	})
	s := newCrowdSite(ctx, t, clients, testkafka.Options{Version: "3.9.1"}, testkafka.Options{})
	s.closes = true // on the way back, those that have learned the newer versions
	s.thereAndBack(ctx, 2)
}

// The new cluster lacks a broker id that clients know, and the way back is set up only after the switch.
func TestCrowdW10FewerBrokersAndALateWayBack(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{Brokers: 2}, testkafka.Options{})
	s.setup.Older, s.setup.Front = e2e.TwoInstallations, true
	s.begin(ctx)
	s.move(ctx)
	s.worksAt(ctx, s.setup.Destination)

	peer := e2e.NewSide(t, &binary, e2e.TwoInstallations, "peer", s.setup.Source)
	peer.AddMirror("dc1", s.l.Bootstrap(), s.Topics())
	peer.Up()
	s.l.Reconfigure(func(to *e2e.Setup) { to.SourceBootstrap, to.Mirror = peer.Bootstrap(), []string{peer.SourceAdmin()} })
	s.l.Reload()
	s.move(ctx, "--back")
	s.worksAt(ctx, s.setup.Source)
	require.NoError(t, s.verdict(ctx).Err())
	s.namesTheLeader(ctx)
}

// namesTheLeader writes to the wrong one of two brokers. The refusal must lead to the right one, as clients see it.
func (s *crowdSite) namesTheLeader(ctx context.Context) {
	t, topic := s.t, s.Topics()[0]
	want, err := oracle.Lookup(ctx, s.l.Front(), topic, 0)
	require.NoError(t, err)
	brokers, err := oracle.BrokerIDs(ctx, s.l.Front())
	require.NoError(t, err)
	c, err := oracle.Dial(ctx, brokers[3-want.Leader])
	require.NoError(t, err)
	defer c.Close()
	resp, err := c.Do(ctx, &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 60_000, Topics: []kmsg.ProduceRequestTopic{{
		Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: content.Batch(time.Now().UnixMilli(), "k", "v")}},
	}}}, 12)
	require.NoError(t, err)
	r := resp.(*kmsg.ProduceResponse)
	got := r.Topics[0].Partitions[0]
	require.Equal(t, kerr.NotLeaderForPartition.Code, got.ErrorCode)
	require.Equal(t, want.Leader, got.CurrentLeader.LeaderID)
	require.Equal(t, want.Epoch, got.CurrentLeader.LeaderEpoch)
	require.Len(t, r.Brokers, 1)
	require.Equal(t, want.Addr, fmt.Sprintf("%s:%d", r.Brokers[0].Host, r.Brokers[0].Port))
}

// No Lockstep stands in front of the source. A switch is given up, the next is taken back at once, and the third stays.
func TestCrowdW11FromABareSource(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	s := newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{}, testkafka.Options{})
	s.setup.Older, s.setup.Front = e2e.BareSource, true
	s.begin(ctx)

	s.l.WaitSwitchable(ctx)
	s.BeginMove()
	out, code := s.l.TrySwitch(ctx, "--max-pause", "50ms", "--force", "--json")
	var report switchover.Report
	require.NoError(t, json.Unmarshal([]byte(out), &report))
	require.Equal(t, switchover.GivenUp, report.Outcome)
	require.NotZero(t, code)
	require.NoError(t, s.AwaitProgress(ctx))

	require.NoError(t, s.Pause(ctx))
	s.move(ctx)
	s.joined(ctx, s.setup.Destination) // so the consumers have seen the destination's higher epochs
	s.move(ctx, "--back")
	require.NoError(t, s.Write())
	s.worksAt(ctx, s.setup.Source)

	s.move(ctx)
	s.worksAt(ctx, s.setup.Destination)
	v := s.verdict(ctx)
	require.NoError(t, v.Err())
	givenUp := v.Moves[0]
	require.Zero(t, givenUp.MostAborts()+givenUp.Rejoins+givenUp.ReadAgain, "clients noticed the switch that was given up: %v", givenUp)
}

// joined waits until every group has members in a cluster.
func (s *crowdSite) joined(ctx context.Context, c *testkafka.Cluster) {
	s.t.Helper()
	adm := kadm.NewClient(moveClient(s.t, c.Addr(1)))
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		stable, err := adm.ListGroups(ctx, "Stable")
		require.NoError(t, err)
		require.Subset(t, stable.Groups(), s.Groups())
	}, 2*time.Minute, 250*time.Millisecond)
}

// The source is killed while the mirror has everything, so nothing may be missing. Producers write into the outage.
func TestCrowdSourceLost(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	s := newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{}, testkafka.Options{})
	s.begin(ctx)
	require.NoError(t, s.verdict(ctx).Err())
	s.same(ctx, s.l.CopyAddr(), s.setup.Source.Bootstrap())

	require.NoError(t, s.setup.Source.Kill(1))
	require.NoError(t, s.Write())
	s.move(ctx, "--to", e2e.Standby, "--lost")
	s.worksAt(ctx, s.setup.Destination)
	v := s.verdict(ctx)
	delete(v.Faults, crowd.Rewound) // the source may have died with commits that were not synced yet
	// sarama gives a request up after three retries, 100 ms apart, so its application notices every outage.
	v.Faults[crowd.APIError] = slices.DeleteFunc(v.Faults[crowd.APIError], func(e string) bool {
		return strings.HasPrefix(e, string(crowd.Sarama))
	})
	require.NoError(t, v.Err())
}

// Producers have several batches of each partition unanswered at every move, and find some leaders elsewhere.
func TestCrowdW17BusyProducers(t *testing.T) {
	t.Run("connections stay", func(t *testing.T) { busyProducers(t, false, 2) })
	t.Run("connections close", func(t *testing.T) { busyProducers(t, true, 4) })
}

func busyProducers(t *testing.T, closes bool, roundTrips int) {
	ctx, two := withTimeout(t, 6*time.Minute), testkafka.Options{Brokers: 2}
	var clients []crowd.Client
	for _, l := range []crowd.Library{crowd.Java, crowd.Librdkafka, crowd.Franz, crowd.KafkaPython} {
		clients = append(clients, crowd.Client{Library: l, Role: crowd.Idempotent})
	}
	clients = append(clients, crowd.Client{Library: crowd.Java, Role: crowd.Classic})
	s := newCrowdSite(ctx, t, clients, two, two, func(o *crowd.Options) { o.Partitions, o.Tick = 8, 20*time.Millisecond })
	s.setup.CloseAtSwitch = closes
	s.thereAndBack(ctx, roundTrips)
}
