//go:build long

//test:part versions

package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func upgradeRecord(ctx context.Context, t *testing.T, dst *testkafka.Cluster, topic string) *ledger.PartitionState {
	t.Helper()
	v, err := ledger.ReadOnce(ctx, ledger.ViewOptions{
		Client: []kgo.Opt{kgo.SeedBrokers(dst.Seeds()...)},
		Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	return v.Partition(topic, 0).Record
}

// holdStarts registers an instance that acknowledges nothing, so that a failback stays in LOG_ALIGNMENT.
func holdStarts(ctx context.Context, t *testing.T, dst *testkafka.Cluster) (release func()) {
	silent := &ledger.Instance{ID: "silent", Started: time.Now(), Lease: time.Now().Add(time.Hour)}
	write := func(value []byte) {
		r := &kgo.Record{
			Topic:     ledger.FormerTopic,
			Partition: ledger.PartitionFor(silent.Key(), ledger.Partitions),
			Key:       []byte(silent.Key()),
			Value:     value,
		}
		require.NoError(t, manual(t, dst.Bootstrap()).ProduceSync(ctx, r).FirstErr())
	}
	value, err := silent.Encode()
	require.NoError(t, err)
	write(value)
	return func() { write(nil) }
}

// The first release is killed in the middle of an alignment and of a rebuild, with groups and ACLs in step. Today's
// finishes both, and knows which ACLs are Lockstep's. TestUpgrade covers the states at rest.
func TestUpgradeInMidStep(t *testing.T) {
	const aligning, shadow, grouped = "midstep-aligning", "midstep-shadow", "midstep-grouped"
	ctx := withTimeout(t, 4*time.Minute)
	props := maps.Clone(guarded)
	maps.Copy(props, steady)
	props["super.users"] = "User:ANONYMOUS"
	ports, err := testkafka.ReservePorts(2)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: props})
	dst := testkafka.Start(t, testkafka.Options{
		Name:      "destination",
		Props:     props,
		Listeners: []testkafka.Listener{{Name: "RELAY", Listen: ports.Addr(0), Advertised: ports.Addr(1)}},
	})
	way := relay.ToBroker(t, ports.Addr(1), ports.Addr(0))
	topics := map[string]string{aligning: "delete", shadow: "compact", grouped: "delete"}
	for topic, policy := range topics {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{
			"cleanup.policy": policy,
			"retention.ms":   "-1",
		}))
		for i := range int64(5) {
			putKeyed(ctx, t, src.Bootstrap(), topic, i, fmt.Sprint(policy, "-record-", i))
		}
	}
	reader := func(user string) rule {
		return rule{kmsg.ACLResourceTypeTopic, grouped, kmsg.ACLOperationRead, user, true}
	}
	here := admin(t, dst)
	inStep := func(offset int64, users ...string) {
		want := map[rule]bool{}
		for _, user := range users {
			want[reader(user)] = true
		}
		until(ctx, t, "the group and the ACLs are in step", func() bool {
			got, err := here.FetchOffsets(ctx, "midstep") // a new cluster has no coordinator at first
			return err == nil && got[grouped][0].At == offset && maps.Equal(want, rulesOf(ctx, t, dst))
		})
	}
	addRules(ctx, t, src, reader("stays"), reader("leaves"))
	addRules(ctx, t, dst, reader("local"))
	commitOffset(ctx, t, src.Bootstrap(), "midstep", grouped, 2, 0)
	l := e2e.Start(t, e2e.BinaryAt(t, e2e.Release01), e2e.Setup{
		Older: e2e.EarlierRelease, Source: src, Destination: dst, DestinationBootstrap: ports.Addr(1), Include: []string{"midstep-.*"},
		Mirror: []string{"acls: {enabled: true}", "groups: {interval: 1s}"},
	})
	inStep(2, "stays", "leaves", "local")
	for _, topic := range []string{aligning, shadow} {
		l.WaitCaughtUp(ctx, topic, 1)
		stop(ctx, t, l, topic)
		putKeyed(ctx, t, l.Bootstrap(), topic, 5, "to be cut")
	}
	way.OnRequest(func(key int16, frame []byte) bool {
		return key != int16(kmsg.Produce) || !bytes.Contains(frame, []byte("compact-record-"))
	})
	l.Verb(ctx, nil, "start", "--topic", shadow, "--no-wait")
	until(ctx, t, "the rebuild has begun", func() bool {
		r := upgradeRecord(ctx, t, dst, shadow)
		return r.Shadow != nil && r.Cleaner != nil && r.State == epoch.StateMirroring
	})
	release := holdStarts(ctx, t, dst)
	until(ctx, t, "the silent instance is known", func() bool {
		_, body, _ := l.Get(ctx, "/v1/instances")
		return strings.Contains(body, "silent")
	})
	l.Verb(ctx, nil, "start", "--topic", aligning, "--no-wait")
	l.WaitState(ctx, aligning, 1, "LOG_ALIGNMENT")
	shown, physical := map[string]string{}, map[string]int64{}
	for topic := range topics {
		shown[topic] = log(ctx, t, l.Bootstrap(), topic)
		physical[topic] = end(ctx, t, dst.Bootstrap(), topic)
	}
	l.Kill9()

	l.Install(&binary)
	l.Launch()
	for topic := range topics {
		require.Equal(t, shown[topic], log(ctx, t, l.Bootstrap(), topic), topic)
	}
	require.NotNil(t, upgradeRecord(ctx, t, dst, shadow).Shadow)
	require.Equal(t, epoch.StateLogAlignment, upgradeRecord(ctx, t, dst, aligning).State)
	way.OnRequest(nil)
	release()
	physical[shadow] += 5 // the rebuild
	for topic := range topics {
		l.WaitState(ctx, topic, 1, "MIRRORING")
		putKeyed(ctx, t, src.Bootstrap(), topic, 5, "after the upgrade")
		require.Equal(t, 6, sameEverywhere(ctx, t, e2e.Fleet{l}, topic, 1))
		require.Equal(t, physical[topic]+1, end(ctx, t, dst.Bootstrap(), topic), "physical end of %s", topic)
	}
	until(ctx, t, "the cleaner may run again", func() bool { return cleanerRatio(ctx, t, dst.Seeds(), shadow) == "0.5" })
	removeRules(ctx, t, src, reader("leaves"))
	commitOffset(ctx, t, src.Bootstrap(), "midstep", grouped, 6, 0)
	inStep(6, "stays", "local")
}

// Three instances go from the first release to today's, one after the other, and then back. Meanwhile a topic is
// mirrored and read, and Java and librdkafka write to one that has failed over.
func TestUpgradeRollingAndBack(t *testing.T) {
	const mirrored, stopped, partitions = "rollup-mirrored", "rollup-stopped", 24
	ctx := withTimeout(t, 5*time.Minute)
	src := sharedSource(t)
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: steady})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), mirrored, partitions, nil))
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), stopped, 1, nil))
	old := e2e.BinaryAt(t, e2e.Release01)
	binary.Path(t) // built before the load begins
	f := e2e.StartFleet(t, old, e2e.Setup{
		Older:          e2e.EarlierRelease,
		Source:         src,
		Destination:    dst,
		Include:        []string{"rollup-.*"},
		SessionTimeout: "30s",
		Limits:         []string{"drain_timeout: 3s"},
	}, 3)
	f.WaitSpread(ctx, mirrored, partitions)
	f[0].WaitState(ctx, stopped, 1, "MIRRORING")
	stop(ctx, t, f[0], stopped)
	endTraffic := upgradeTraffic(ctx, t, src, mirrored, partitions)
	defer endTraffic()
	load, err := clients.StartLoad(ctx, t.TempDir(), f.Bootstrap(), stopped, 1, []string{"idempotent"}, []string{"idempotent"})
	require.NoError(t, err)
	defer load.Kill()
	reader := &upgradeReader{t: t, cl: franzAt(t, f[0].Bootstrap(), kgo.ConsumeTopics(mirrored)), got: map[int32][]string{}}
	flowing := func() {
		began := time.Now()
		until(ctx, t, "both producers get answers", func() bool {
			acks, _, err := load.Acks()
			require.NoError(t, err)
			answered := map[string]bool{}
			for _, a := range acks {
				if a.At.After(began) {
					answered[a.Client] = true
				}
			}
			return len(answered) == 2
		})
		reader.poll(ctx)
	}
	flowing()
	for len(reader.got) < partitions {
		reader.poll(ctx)
	}
	for _, release := range []*e2e.Binary{&binary, old} {
		f[0].Install(old)
		f[0].Verb(ctx, nil, "diverged", "list") // the manual's check before going back
		for _, l := range f {
			l.Stop()
			l.Install(release)
			l.Launch()
			f.WaitSpread(ctx, mirrored, partitions)
			flowing()
		}
	}
	load.Kill()
	endTraffic()

	shown, physical := sameEverywhere(ctx, t, f[:1], mirrored, partitions), 0
	for p := range int32(partitions) {
		var want []string
		for _, r := range f[0].SourceRecs(ctx, mirrored, p) {
			want = append(want, fmt.Sprintf("%d %s", r.Offset, r.Value))
		}
		for len(reader.got[p]) < len(want) {
			reader.poll(ctx)
		}
		require.Equal(t, want, reader.got[p])
		stored, err := oracle.Dump(ctx, dst.Bootstrap(), mirrored, p, oracle.ReadUncommitted)
		require.NoError(t, err)
		physical += len(stored)
		// A write whose response was late is repeated with or without an upgrade, so the totals may differ a little.
		require.Len(t, slices.DeleteFunc(stored, func(r oracle.Rec) bool {
			return string(r.Value) != "0"
		}), 1, "partition %d was mirrored again", p)
	}
	acks, said, err := load.Acks()
	require.NoError(t, err)
	written := values(ctx, t, f[0].Bootstrap(), stopped, oracle.ReadCommitted)
	next := map[string]int{}
	for _, a := range acks {
		require.Equal(t, next[a.Client], a.Number, "a record of %s has failed: %s", a.Client, said)
		require.Equal(t, fmt.Sprint(a.Client, " ", a.Number), written[a.Offset])
		next[a.Client]++
	}
	for _, l := range f {
		require.NotContains(t, l.Log(), "newer format")
	}
	t.Logf("%d records were mirrored, %d of them twice, and %d written", shown, physical-shown, len(acks))
}

// upgradeTraffic writes the numbers from 0 to each partition. It is light, as three instances share the machine.
func upgradeTraffic(ctx context.Context, t *testing.T, src *testkafka.Cluster, topic string, partitions int32) (end func()) {
	cl := manual(t, src.Bootstrap())
	writing, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := 0; writing.Err() == nil; n++ {
			var records []*kgo.Record
			for p := range partitions {
				records = append(records, &kgo.Record{Topic: topic, Partition: p, Value: fmt.Append(nil, n)})
			}
			assert.NoError(t, cl.ProduceSync(ctx, records...).FirstErr())
			backoff.Sleep(writing, 200*time.Millisecond)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// upgradeReader is a consumer that must see no error.
type upgradeReader struct {
	t   *testing.T
	cl  *kgo.Client
	got map[int32][]string
}

func (u *upgradeReader) poll(ctx context.Context) {
	fetched := u.cl.PollFetches(ctx)
	require.NoError(u.t, fetched.Err())
	for r := range fetched.RecordsAll() {
		u.got[r.Partition] = append(u.got[r.Partition], fmt.Sprintf("%d %s", r.Offset, r.Value))
	}
}

// TestUpgradeFromOlderReleases is TestUpgrade for each release before the newest.
func TestUpgradeFromOlderReleases(t *testing.T) {
	all := e2e.Releases()
	for _, r := range all[:len(all)-1] {
		t.Run(r.Name, func(t *testing.T) {
			t.Parallel() // they mostly wait
			upgradeFrom(t, r.Commit)
		})
	}
}
