//go:build long

//test:part switch

package e2e_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Each producer's connections lead through two instances by turns. It has KIP-890 with Produce v12, and not with v11.
// Producers go on without an error, to the destination and back to a bare source, and those with a successor never do.
func TestW5W16ProducersGoOnAndZombiesDont(t *testing.T) {
	const topic, partitions = "carried", 2
	ctx := withTimeout(t, 3*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "old", Props: steady})
	dst := testkafka.Start(t, testkafka.Options{Name: "new", Brokers: 2, Props: steady})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	setup := e2e.Setup{Older: e2e.BareSource, Source: src, Destination: dst, Include: []string{topic}, Front: true}
	one := e2e.Start(t, &binary, setup)
	setup.Instance = "two"
	two := e2e.Start(t, &binary, setup)
	one.WaitState(ctx, topic, partitions, "MIRRORING")

	client := func(opts ...kgo.Opt) *kgo.Client {
		var dials atomic.Int32
		first := []uint16{netip.MustParseAddrPort(one.Front()).Port(), netip.MustParseAddrPort(two.Front()).Port()}
		return moveClient(t, one.Front(), append(opts, kgo.MetadataMinAge(100*time.Millisecond),
			kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				to := netip.MustParseAddrPort(addr)
				n := min(to.Port()-first[0], to.Port()-first[1]) // the other difference is large, or wraps around
				return new(net.Dialer).DialContext(ctx, network, netip.AddrPortFrom(to.Addr(), first[dials.Add(1)%2]+n).String())
			}))...)
	}
	send := func(cl *kgo.Client, partition int32, value string) error {
		return cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}).FirstErr()
	}
	var want []string
	serial := 0
	try := func(cl *kgo.Client, partition int32) error {
		serial++
		err := cl.BeginTransaction()
		if err == nil {
			err = send(cl, partition, fmt.Sprint(serial))
		}
		if err == nil {
			err = cl.EndTransaction(ctx, kgo.TryCommit)
		}
		if err == nil {
			want = append(want, fmt.Sprint(serial))
		}
		return err
	}
	goesOn := func(cl *kgo.Client, from int32) {
		t.Helper()
		for i := range int32(partitions) {
			require.NoError(t, try(cl, (from+i)%partitions), cl.OptValue(kgo.TransactionalID))
		}
	}
	fenced := func(cl *kgo.Client) {
		t.Helper()
		for range 2 {
			require.Error(t, try(cl, 0), cl.OptValue(kgo.TransactionalID))
			_ = cl.EndTransaction(ctx, kgo.TryAbort) // it may try to recover
		}
	}
	holds := func() {
		t.Helper()
		cl := client(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		defer cl.Close()
		var got []string
		for len(got) < len(want) && ctx.Err() == nil {
			cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
		}
		require.ElementsMatch(t, want, got)
	}

	type group struct {
		start                                                  func(id string) *kgo.Client
		steady, asleep, open, zombie, heir, late, later, after *kgo.Client
	}
	var groups []*group
	for _, version := range []int16{11, 12} {
		g := &group{start: func(id string) *kgo.Client {
			v := kversion.Stable()
			v.SetMaxKeyVersion(kmsg.Produce.Int16(), version)
			cl := client(kgo.MaxVersions(v), kgo.TransactionalID(fmt.Sprint(id, "-", version)),
				kgo.TransactionTimeout(5*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			goesOn(cl, 0)
			return cl
		}}
		g.steady, g.asleep, g.open = g.start("steady"), g.start("asleep"), g.start("open")
		g.zombie, g.heir, g.late, g.later = g.start("heir"), g.start("heir"), g.start("late"), g.start("later")
		groups = append(groups, g)
	}
	for _, g := range groups {
		require.NoError(t, g.open.BeginTransaction())
		require.NoError(t, send(g.open, 0, "first half"))
	}
	mirrored := want

	out := one.Switch(ctx, "--abort-transactions")
	require.Contains(t, out, `transaction "open-11", transaction "open-12"`)
	require.NotContains(t, out, "Nothing is missing")
	adm := kadm.NewClient(moveClient(t, dst.Addr(1)))
	led, err := adm.Metadata(ctx, topic)
	require.NoError(t, err)
	require.NotEqual(t, led.Topics[topic].Partitions[0].Leader, led.Topics[topic].Partitions[1].Leader)
	var elsewhere int32 // this partition's leader is not the coordinator
	if adm.FindTxnCoordinators(ctx, "steady-12")["steady-12"].NodeID == led.Topics[topic].Partitions[0].Leader {
		elsewhere = 1
	}
	for _, g := range groups {
		goesOn(g.steady, elsewhere)

		require.Error(t, send(g.open, 0, "second half"))
		require.NoError(t, g.open.EndTransaction(ctx, kgo.TryAbort))
		goesOn(g.open, 0)

		goesOn(g.heir, 0)
		fenced(g.zombie)

		successor := g.start("late")
		fenced(g.late)
		goesOn(successor, 0)

		goesOn(g.later, 0)
		g.after = g.start("later")
	}
	holds()

	one.Switch(ctx, "--back", "--discard-local")
	want = mirrored[:len(mirrored):len(mirrored)]
	for _, g := range groups {
		fenced(g.later) // only the source still believes in it
		for _, cl := range []*kgo.Client{g.steady, g.asleep, g.open, g.heir, g.after} {
			goesOn(cl, 0)
		}
		successor := g.start("steady")
		fenced(g.steady)
		goesOn(successor, 0)
	}
	holds()
}
