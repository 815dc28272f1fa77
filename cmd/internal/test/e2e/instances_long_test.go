//go:build long

//test:part instances

package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Two instances share a mirror. One is killed, and later one is frozen and comes back: the other takes over each time,
// the one that comes back does no harm and gets its share again, and what is shown is the source, at any of them. The
// times are measured in the long tests; here the session is short.
func TestTwoInstances(t *testing.T) {
	const topic, partitions = "shared", 8
	ctx := withTimeout(t, 3*time.Minute)
	short := map[string]string{"group.min.session.timeout.ms": "1000"} // for the instances' session of 3 s
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: short})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: short})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	traffic := e2e.StartTraffic(t, src, topic, partitions)
	f := e2e.StartFleet(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}, SessionTimeout: "3s"}, 2)
	a, b := f[0], f[1]
	t.Logf("spread after %v", f.WaitSpread(ctx, topic, partitions))
	endsA, endsB := a.WatchEnds(topic), b.WatchEnds(topic)
	endsB.WaitCopied(ctx, time.Now())

	killed := time.Now()
	a.Kill9()
	t.Logf("killed: taken over after %v", endsB.WaitCopied(ctx, killed))
	a.Launch()
	t.Logf("started: spread again after %v", f.WaitSpread(ctx, topic, partitions))

	frozen := time.Now()
	b.Pause()
	t.Logf("frozen: taken over after %v", endsA.WaitCopied(ctx, frozen))
	b.Continue()
	t.Logf("revived: spread again after %v", f.WaitSpread(ctx, topic, partitions))

	n := traffic.Stop(t)
	t.Logf("%d records acknowledged, %d shown", n, sameAfterASwitch(ctx, t, f, topic, partitions))
	for _, l := range f {
		l = l.AtFront()
		want := l.CompareRaw(ctx, topic, 0)
		l.CompareClient(ctx, clients.Readers()[2], clients.Read{Topic: topic, Isolation: oracle.ReadUncommitted}, want)
	}
	secondSignal(ctx, t, a, topic)
}

// secondSignal: with a client that waits for a minute, SIGTERM drains; a second one ends the process at once. Nothing
// tells from outside when the client's request is under way: on a slow machine it takes another try.
func secondSignal(ctx context.Context, t *testing.T, l *e2e.Lockstep, topic string) {
	t.Helper()
	for _, delay := range []time.Duration{500 * time.Millisecond, 3 * time.Second, 10 * time.Second} {
		if secondSignalOnce(ctx, t, l, topic, delay) {
			return
		}
		t.Logf("the request was not under way after %v", delay)
		l.Launch()
	}
	t.Fatal("it doesn't drain for a client that waits")
}

func secondSignalOnce(ctx context.Context, t *testing.T, l *e2e.Lockstep, topic string, delay time.Duration) bool {
	t.Helper()
	c, _, err := oracle.DialLeader(ctx, l.Bootstrap(), topic, 0)
	require.NoError(t, err)
	defer c.Close()
	end, err := oracle.ListOffset(ctx, l.Bootstrap(), topic, 0, oracle.ReadCommitted, oracle.Latest)
	require.NoError(t, err)
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		_, _ = longPoll(ctx, c, topic, end.Offset, time.Minute)
	}()
	backoff.Sleep(ctx, delay) // so that the request is under way
	begun := len(l.Log())
	l.Terminate()
	until(ctx, t, "the drain", func() bool { return strings.Contains(l.Log()[begun:], "draining") || !l.Process().Alive() })
	backoff.Sleep(ctx, time.Second)
	if !l.Process().Alive() {
		<-asked
		require.NoError(t, l.Process().Err(), "it ended in order")
		return false
	}
	l.Terminate()
	<-l.Process().Done()
	<-asked
	if l.Process().Err() == nil { // it was about to end in order, or takes no notice: then it does so each time
		return false
	}
	require.ErrorContains(t, l.Process().Err(), "signal: terminated")
	return true
}

// longPoll is a Fetch from an offset that waits for so long.
func longPoll(ctx context.Context, c *oracle.Conn, topic string, offset int64, wait time.Duration) (*kmsg.FetchResponse, error) {
	r := kmsg.NewPtrFetchRequest()
	r.ReplicaID = -1
	r.MaxWaitMillis = int32(wait / time.Millisecond)
	r.MinBytes = 1
	r.MaxBytes = 1 << 20
	r.SessionEpoch = -1
	rt := kmsg.NewFetchRequestTopic()
	rt.Topic = topic
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.FetchOffset = offset
	rp.PartitionMaxBytes = 1 << 20
	rp.CurrentLeaderEpoch = -1
	rp.LastFetchedEpoch = -1
	rt.Partitions = append(rt.Partitions, rp)
	r.Topics = append(r.Topics, rt)
	resp, err := c.Do(ctx, r, 12)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.FetchResponse), nil
}

// within fails when something took longer than the issue allows, and prints how long it took.
func within(t *testing.T, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("MEASURED %s: %.1fs (at most %v)", what, took.Seconds(), limit)
	require.LessOrEqual(t, took, limit, what)
}

// Three instances with the default session timeout under load: scaled 1→3→1 (DU-03, LA-03), killed, frozen and
// revived, restarted ten times (DU-01). The log that is shown stays equal to the source's, record by record, through
// every instance. What is measured is how long a partition stands still at most.
func TestInstances(t *testing.T) {
	const topic, partitions, session = "scaled", 24, 10 * time.Second
	ctx := withTimeout(t, 10*time.Minute)
	src, dst := sharedSource(t), destination(t, 1)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	traffic := e2e.StartTraffic(t, src, topic, partitions)
	f := e2e.PrepareFleet(t, &binary, e2e.Setup{
		Source:         src,
		Destination:    dst,
		Include:        []string{topic},
		SessionTimeout: session.String(),
	}, 3)
	f[0].Launch()
	f[:1].WaitSpread(ctx, topic, partitions)
	ends := f[0].WatchEnds(topic)
	ends.WaitCopied(ctx, time.Now())
	calm := ends.MeasureStalls(ctx)
	backoff.Sleep(ctx, 3*time.Second)
	t.Logf("MEASURED nothing happens: %v", calm())
	phase := func(what string, limit time.Duration, happen func()) {
		t.Helper()
		stalled := ends.MeasureStalls(ctx)
		happen()
		ends.WaitCopied(ctx, time.Now())
		within(t, what+": longest standstill of a partition", stalled(), limit)
	}

	phase("LA-03 from one instance to three", 10*time.Second, func() {
		f[1].Launch()
		f[2].Launch()
		f.WaitSpread(ctx, topic, partitions)
	})
	phase("LA-03 from three to one, in order", 10*time.Second, func() {
		f[1].Stop()
		f[2].Stop()
		f[:1].WaitSpread(ctx, topic, partitions)
	})
	f[1].Launch()
	f[2].Launch()
	f.WaitSpread(ctx, topic, partitions)
	phase("kill -9 of one of three", session+5*time.Second, func() {
		f[1].Kill9()
		e2e.Fleet{f[0], f[2]}.WaitSpread(ctx, topic, partitions)
	})
	phase("it starts again", 10*time.Second, func() {
		f[1].Launch()
		f.WaitSpread(ctx, topic, partitions)
	})
	phase("SIGSTOP of one of three", session+5*time.Second, func() {
		f[2].Pause()
		backoff.Sleep(ctx, session) // its own status can't be asked
		e2e.Fleet{f[0], f[1]}.WaitSpread(ctx, topic, partitions)
	})
	begun := len(f[2].Log())
	phase("SIGCONT", 10*time.Second, func() {
		f[2].Continue()
		f.WaitSpread(ctx, topic, partitions)
	})
	// It has noticed by itself that it was no owner any more, and joined again.
	require.Contains(t, f[2].Log()[begun:], "ledger partitions assigned")
	phase("kill -9 of two of three", session+5*time.Second, func() {
		f[1].Kill9()
		f[2].Kill9()
		f[:1].WaitSpread(ctx, topic, partitions)
	})
	f[1].Launch()
	f[2].Launch()
	f.WaitSpread(ctx, topic, partitions)
	phase("DU-01 killed and started ten times", session+5*time.Second, func() {
		for i := range 10 {
			f[1+i%2].Restart()
			backoff.Sleep(ctx, time.Second)
		}
	})
	f.WaitSpread(ctx, topic, partitions)
	n := traffic.Stop(t)
	t.Logf("%d records acknowledged, %d shown", n, sameAfterASwitch(ctx, t, f, topic, partitions))
}

// LA-07: a destination broker is gone for 30 s: the partitions go on when others lead them.
func TestDestinationBrokerGone(t *testing.T) {
	const topic, partitions = "outage", 6
	ctx := withTimeout(t, 6*time.Minute)
	src := sharedSource(t)
	dst := destination(t, 3)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	traffic := e2e.StartTraffic(t, src, topic, partitions)
	f := e2e.StartFleet(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"replication_factor: 3"},
	}, 2)
	f.WaitSpread(ctx, topic, partitions)
	ends := f[0].WatchEnds(topic)
	ends.WaitCopied(ctx, time.Now())
	for id := 1; id <= 3; id++ {
		stalled := f[0].WatchPhysicalEnds(topic).MeasureStalls(ctx) // how long the proxies' clients wait is another matter
		killed := time.Now()
		require.NoError(t, dst.Kill(id))
		var elected time.Duration
		for p := range int32(partitions) {
			require.NoError(t, content.WaitLeader(ctx, dst.Bootstrap(), topic, p, func(q oracle.Partition) bool {
				return q.Leader != int32(id) && q.Addr != ""
			}))
		}
		elected = time.Since(killed)
		backoff.Sleep(ctx, 30*time.Second)
		ends.WaitCopied(ctx, time.Now())
		took := stalled()
		t.Logf("MEASURED broker %d: leaders elected after %.1fs", id, elected.Seconds())
		within(t, "LA-07: longest standstill beyond the election", max(took-elected, 0), 5*time.Second)
		require.NoError(t, dst.StartBroker(ctx, id))
		require.NoError(t, waitInSync(ctx, dst))
	}
	traffic.Stop(t)
	sameAfterASwitch(ctx, t, f, topic, partitions)
}

// RO-03: instances are killed in turn while topics are discovered: all of them are created and mirrored.
func TestKilledInDiscovery(t *testing.T) {
	ctx := withTimeout(t, 6*time.Minute)
	src, dst := sharedSource(t), sharedDestination(t)
	f := e2e.StartFleet(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{"found-.*"}}, 2)
	var names []string
	for round := range 8 {
		for i := range 5 {
			name := fmt.Sprintf("found-%d-%d", round, i)
			names = append(names, name)
			require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), name, 2, nil))
			_, err := content.Produce(ctx, src.Bootstrap(), name, 1, content.Batch(time.Now().UnixMilli(), "k", name))
			require.NoError(t, err)
		}
		backoff.Sleep(ctx, time.Duration(round)*150*time.Millisecond) // at different moments of a sync
		f[round%2].Restart()
	}
	for _, name := range names {
		f[0].WaitCaughtUp(ctx, name, 2)
		f[0].CompareRaw(ctx, name, 1)
	}
}

// MM-07: the link to the source flaps, with a thousand partitions: nothing is written to the ledger for each of them,
// and no line of the log; and it goes on when the link stays.
func TestLinkFlaps(t *testing.T) {
	const topic, partitions = "flapped", 1000
	ctx := withTimeout(t, 6*time.Minute)
	ports, err := testkafka.ReservePorts(2)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	src := testkafka.Start(t, testkafka.Options{
		Name:      "source",
		Listeners: []testkafka.Listener{{Name: "FAR", Listen: ports.Addr(1), Advertised: ports.Addr(0)}},
	})
	dst := sharedDestination(t)
	var way relay.Relay
	_, err = way.Listen(t, ports.Addr(0), ports.Addr(1))
	require.NoError(t, err)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, SourceBootstrap: ports.Addr(0), Destination: dst, Include: []string{topic}})
	l.WaitState(ctx, topic, partitions, "MIRRORING")
	backoff.Sleep(ctx, 6*time.Second) // checkpoints
	adm := admin(t, dst)
	written := func() (n int64) {
		os, err := adm.ListEndOffsets(ctx, "__lockstep_ledger")
		require.NoError(t, err)
		os.Each(func(o kadm.ListedOffset) { n += o.Offset })
		return n
	}
	ledger, lines := written(), len(strings.Split(l.Log(), "\n"))
	said := len(l.Log())
	for range 5 {
		way.SetDown(true)
		backoff.Sleep(ctx, 2500*time.Millisecond)
		way.SetDown(false)
		backoff.Sleep(ctx, 2500*time.Millisecond)
	}
	for p := range int32(20) {
		_, err := content.Produce(ctx, src.Bootstrap(), topic, p*50, content.Batch(time.Now().UnixMilli(), "k", "after"))
		require.NoError(t, err)
	}
	for p := range int32(20) {
		until(ctx, t, "mirroring goes on", func() bool {
			end, err := oracle.ListOffset(ctx, l.CopyAddr(), topic, p*50, oracle.ReadCommitted, oracle.Latest)
			return err == nil && end.Offset == 1
		})
	}
	loud, which := 0, map[string]int{}
	for line := range strings.Lines(l.Log()[said:]) {
		if !strings.Contains(line, "level=DEBUG") {
			loud++
			_, msg, _ := strings.Cut(line, " msg=")
			which[strings.TrimSpace(msg[:min(len(msg), 40)])]++
		}
	}
	t.Logf("MEASURED 5 flaps, %d partitions: %d ledger records (leases and checkpoints too), %d log lines, %d of them above debug: %v",
		partitions, written()-ledger, len(strings.Split(l.Log(), "\n"))-lines, loud, which)
	require.Less(t, written()-ledger, int64(partitions))
	require.Less(t, loud, 200)
	for _, p := range l.Describe(ctx, topic) {
		require.Equal(t, "MIRRORING", p.State)
	}
}

// sameAfterASwitch compares the copy with the source, and then what each instance shows of it after a switch. It returns
// the number of records.
func sameAfterASwitch(ctx context.Context, t *testing.T, f e2e.Fleet, topic string, partitions int32) int {
	t.Helper()
	sameEverywhere(ctx, t, f[:1], topic, partitions)
	f[0].Switch(ctx, "--to", e2e.Standby)
	var fronts e2e.Fleet
	for _, l := range f {
		fronts = append(fronts, l.AtFront())
	}
	return sameEverywhere(ctx, t, fronts, topic, partitions)
}
