package worlds

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// While the copy stands still, clients must see what they see at a leader whose follower lags.

// writeOnce sends one Produce, as a client without an id and without retries would.
func (s *twoSites) writeOnce(acks kgo.Acks, timeout time.Duration, topics ...string) (errs []error, took time.Duration) {
	q := &kmsg.ProduceRequest{TimeoutMillis: int32(timeout.Milliseconds())}
	for _, name := range topics {
		q.Topics = append(q.Topics, kmsg.ProduceRequestTopic{
			Topic: name, TopicID: s.clusters[primary].TopicInfo(name).TopicID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Records: memlog.Batch{Records: []memlog.Record{{Value: "once"}}}.Bytes()}},
		})
	}
	cl := s.client(primary, kgo.RequiredAcks(acks), kgo.DisableIdempotentWrite())
	began := time.Now()
	r, err := q.RequestWith(s.Context(), cl)
	require.NoError(s, err)
	by := map[[16]byte]error{}
	for _, t := range r.Topics {
		by[t.TopicID] = kerr.ErrorForCode(t.Partitions[0].ErrorCode)
	}
	for _, t := range q.Topics {
		errs = append(errs, by[t.TopicID])
	}
	return errs, time.Since(began)
}

// latest returns the end of t that a site's front shows.
func (s *twoSites) latest(site string) (int64, error) {
	ends, err := kadm.NewClient(s.client(site, kgo.RequestRetries(0))).ListEndOffsets(s.Context(), "t")
	if err != nil {
		return 0, err
	}
	return ends["t"][0].Offset, ends["t"][0].Err
}

func TestAWriteTimesOutAndItsRetriesAreRefusedBeforeTheAppend(t *testing.T) {
	for name, c := range map[string]struct {
		acks kgo.Acks
		stop func(s *twoSites)
		goOn func(s *twoSites)
	}{
		"acks=all behind a cut link": {kgo.AllISRAcks(), func(s *twoSites) { s.link(true) }, func(s *twoSites) { s.link(false) }},
		"acks=1 to a paused topic": {
			kgo.LeaderAck(),
			func(s *twoSites) { s.run(primary, "pause --topic t") },
			func(s *twoSites) { s.run(primary, "resume --topic t") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
				time.Sleep(idleFront)
				c.stop(s)
				const timeout = 45 * time.Second // longer than a front remembers a reader's wait
				errs, took := s.writeOnce(c.acks, timeout, "t")
				require.Equal(s, []error{kerr.RequestTimedOut}, errs)
				require.InDelta(s, timeout.Seconds(), took.Seconds(), 0.5)
				for range 7 {
					errs, took = s.writeOnce(c.acks, timeout, "t", "other")
					require.Equal(s, []error{kerr.NotEnoughReplicas, nil}, errs)
					require.Less(s, took, 100*time.Millisecond)
					time.Sleep(5 * time.Second)
				}

				began := time.Now()
				end, err := s.latest(primary)
				require.NoError(s, err)
				require.EqualValues(s, len(s.written), end, "the log ends at the safe offset")
				require.Less(s, time.Since(began), 100*time.Millisecond)
				require.Equal(s, s.written, s.read(primary))

				c.goOn(s)
				s.await(40*time.Second, func() error { errs, _ := s.writeOnce(c.acks, timeout, "t"); return errs[0] })
				require.Equal(s, append(s.written, "once", "once"), s.read(primary), "no refused write was appended")
			})
		})
	}
}

// The owner gives its partitions up during the outage, and takes them again only some time after it.
func TestAnOutageBelowAWritesTimeoutFailsNoWrite(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		s.clusters[standby].Down()
		up := make(chan struct{})
		time.AfterFunc(9*time.Second, func() { s.clusters[standby].Up(); close(up) })
		errs, _ := s.writeOnce(kgo.AllISRAcks(), 10*time.Second, "t")
		<-up
		require.Equal(s, []error{nil}, errs)
	})
}

// The journal still has the safe offsets of the clients' first stay on the primary.
func TestNoEndGoesBackAfterASwitch(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.switchTo(primary, standby)
		s.awaitProtected(standby, "t")
		for n := range 3 {
			s.write(clients[standby], fmt.Sprint("at the standby ", n))
		}
		s.switchTo(standby, primary)
		s.link(true) // before the standby follows
		s.waits(s.send(clients[primary], "t", "waits for the standby"), 15*time.Second)
		if end, err := s.latest(primary); err == nil {
			require.EqualValues(s, len(s.written), end)
		} else {
			require.ErrorIs(s, err, kerr.OffsetNotAvailable)
		}
	})
}

func TestAShareGroupGetsWhatIsSafeAndTheRestWhenTheHoldEnds(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.run(primary, "pause --topic t")
		done := s.send(clients[primary], "t", "is withheld")
		s.waits(done, 2*time.Second)
		shared := s.share(primary)
		s.await(10*time.Second, func() error { return expect(s.written, shared()) })
		s.run(primary, "resume --topic t")
		s.arrives(done, 10*time.Second)
		s.await(3*time.Second, func() error { return expect(append(s.written, "is withheld"), shared()) }) // long before its lock runs out
	})
}

// kafkajs sends a commit only once.
func TestACommitOutlastsALongHold(t *testing.T) {
	protocol := kgo.MaxVersions(kversion.V3_7_0())
	runTransacting(t, transacting, func(s *twoSites) {
		cl := s.transactor(primary, protocol)
		x := s.transact(cl, "first").consume(1)
		s.link(true)
		done := make(chan error, 1)
		once := s.client(primary, protocol, kgo.RequestRetries(0), kgo.RequestTimeoutOverhead(time.Minute))
		go func() {
			a, err := x.end().RequestWith(s.Context(), once)
			if err == nil {
				err = kerr.ErrorForCode(a.ErrorCode)
			}
			done <- err
		}()
		s.waits(done, 20*time.Second)
		s.link(false)
		s.arrives(done, 30*time.Second)
		s.has(primary, 1, "first")
	})
}

// abandon leaves a request waiting at the primary's front, as when a balancer resets a producer's connection and tells the front nothing.
func (s *twoSites) abandon(protocol kgo.Opt, q kmsg.Request) <-chan error {
	s.Helper()
	done, cl := make(chan error, 1), s.client(primary, protocol)
	go func() {
		_, err := cl.SeedBrokers()[0].Request(s.Context(), q)
		done <- err
	}()
	s.waits(done, 200*time.Millisecond)
	return done
}

func TestAHeldCommitThatWasSentAgainLeavesTheNextTransactionOpen(t *testing.T) {
	protocol := kgo.MaxVersions(kversion.V3_7_0())
	runTransacting(t, transacting, func(s *twoSites) {
		cl := s.transactor(primary, protocol)
		x := s.transact(cl, "first").consume(1)
		s.link(true)
		abandoned := s.abandon(protocol, x.end())
		s.run(primary, "lift")
		s.arrives(x.commit(), time.Second)
		s.transact(cl, "second")
		require.Empty(s, abandoned)
		s.arrives(abandoned, 5*time.Second)
		s.has(primary, 1, "first")
	})
}

func TestHeldOffsetsThatWereSentAgainStayOutOfTheNextTransaction(t *testing.T) {
	protocol := kgo.MaxVersions(kversion.V3_7_0())
	runTransacting(t, transacting, func(s *twoSites) {
		cl := s.transactor(standby, protocol)
		x := s.transact(cl, "first").consume(1)
		s.Net.SetLink("at-primary", standby, simnet.Link{Down: true})
		abandoned := s.abandon(protocol, x.offsets(1))
		s.arrives(x.commit(), time.Second)
		next := s.transact(cl, "second").consume(2)
		s.Net.SetLink("at-primary", standby, simnet.Link{Delay: 10 * time.Millisecond})
		s.arrives(abandoned, 5*time.Second)
		s.arrives(next.commit(), time.Second)
		s.has(primary, 2, "first", "second")
	})
}

func TestStatusAndReportNameWritersWithoutAcks(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		const named = `Writes with acks=0 are not protected: "shipper at 127.`
		said := func(site, line string) string { return strings.Join(strings.Fields(s.run(site, line)), " ") }
		write := func(id, topic string) {
			s.arrives(s.send(s.client(primary, kgo.ClientID(id), kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()),
				topic, "is not answered"), time.Second)
			time.Sleep(2 * time.Second)
		}
		write("metrics", "other")
		require.NotContains(s, said(standby, "status"), "acks=0")
		write("shipper", "t")
		require.Contains(s, said(standby, "status"), named, "the other site's instance knows it too")
		s.lose(primary)
		require.Contains(s, said(standby, "switch --to standby --lost"), named)
	})
}

// Under go_on, a write that has waited for 4 s lifts the hold. Here the standby's only instance is away for a second.
func TestARollingRestartLiftsNoHold(t *testing.T) {
	runProtected(t, goingOn, func(s *twoSites, clients map[string]*kgo.Client) {
		for _, site := range []string{standby, primary, standby} {
			require.NoError(s, s.instances[site].Stop(time.Minute))
			done := s.send(clients[otherSite(site)], "t", "while "+site+" restarts")
			if site == standby { // it alone copies
				s.waits(done, time.Second)
			}
			s.start(site)
			s.arrives(done, 2*time.Second)
			require.NoError(s, s.instances[site].AwaitReady(20*time.Second))
			require.Less(s, s.write(clients[otherSite(site)], "afterwards"), time.Second)
		}
		s.awaitProtected(standby, "t")
		s.lose(primary)
		require.NotContains(s, s.failOver(standby), "lifted")
		require.Len(s, s.read(standby), len(s.written)+3)
	})
}
