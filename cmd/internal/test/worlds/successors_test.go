package worlds

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// These cases show that a transactional producer is who it was, whichever way it has come to a cluster (W32, W33).

// work commits a record. Like any application, it aborts after an error and tries again.
func (s *twoSites) work(cl *kgo.Client, value string) (err error) {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	for range 3 {
		err = cl.BeginTransaction()
		if err != nil {
			return err
		}
		err = cl.ProduceSync(ctx, &kgo.Record{Topic: "left", Value: []byte(value)}).FirstErr()
		if err == nil {
			err = cl.EndTransaction(ctx, kgo.TryCommit)
		}
		if err == nil {
			return nil
		}
		if err := cl.EndTransaction(ctx, kgo.TryAbort); err != nil {
			return err
		}
	}
	return err
}

// idle returns a producer that has taken the id, and written nothing.
func (s *twoSites) idle(protocol kgo.Opt) *kgo.Client {
	cl := s.transactor(standby, protocol)
	_, _, err := cl.ProducerID(s.Context())
	require.NoError(s, err)
	return cl
}

func (s *twoSites) isFenced(cl *kgo.Client) {
	s.Helper()
	require.ErrorContains(s, s.work(cl, "fenced"), "PRODUCER_")
}

func (s *twoSites) hasItsOwnTimeout() {
	s.Helper()
	described, err := kadm.NewClient(s.client(standby)).DescribeTransactions(s.Context(), "app")
	require.NoError(s, err)
	require.InDelta(s, (5 * time.Minute).Milliseconds(), described["app"].TimeoutMillis, 100)
}

// startAnew replaces a site's instance with one that has never read the other site's ledger.
func (s *twoSites) startAnew(site string) {
	require.NoError(s, s.instances[site].Kill())
	s.start(site)
	time.Sleep(20 * time.Second)
}

// bothWays runs f without and with what a name says.
func bothWays(t *testing.T, name string, f func(t *testing.T, so bool)) {
	t.Run(name, func(t *testing.T) { f(t, true) })
	t.Run("not "+name, func(t *testing.T) { f(t, false) })
}

func TestW32FencedStaysFencedAfterAFailover(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		bothWays(t, "protected", func(t *testing.T, protected bool) {
			keys := transacting
			if !protected {
				keys = `, zero_loss: {topics: [".*"]}`
			}
			runTransacting(t, keys, func(s *twoSites) {
				old := s.transactor(standby, protocol)
				require.NoError(s, s.work(old, "first"))
				successor := s.idle(protocol)
				if !protected { // only then may the ledger note be later than the response
					time.Sleep(time.Second)
				}
				s.lose(primary)
				s.startAnew(standby)
				s.failOver(standby)
				s.isFenced(old)
				require.NoError(s, s.work(successor, "second"))
				s.hasItsOwnTimeout()
			})
		})
	})
}

func TestW32TheRecordsOfASuccessorPastTheFrontsFenceToo(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		runTransacting(t, `, zero_loss: {topics: [".*"]}`, func(s *twoSites) {
			old := s.transactor(standby, protocol)
			require.NoError(s, s.work(old, "first"))
			require.NoError(s, s.work(s.Client(s.Net.Host(primary, "direct"), s.clusters[primary].Addr(0), protocol, kgo.TransactionalID("app")), "second"))
			time.Sleep(2 * time.Second)
			s.lose(primary)
			s.failOver(standby)
			s.isFenced(old)
		})
	})
}

// The primary's coordinator still knows the fenced producer, either as the holder or as its predecessor.
func TestW32FencedStaysFencedOnTheWayBack(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		bothWays(t, "before the switch", func(t *testing.T, beforeTheSwitch bool) {
			runTransacting(t, transacting, func(s *twoSites) {
				old := s.transactor(standby, protocol)
				require.NoError(s, s.work(old, "first"))
				var successor *kgo.Client
				if beforeTheSwitch {
					successor = s.idle(protocol)
				}
				s.switchTo(primary, standby)
				s.awaitExact(primary)
				if !beforeTheSwitch {
					successor = s.idle(protocol)
				}
				s.clusters[standby].Down()
				s.startAnew(primary)
				s.failOver(primary)
				s.isFenced(old)
				require.NoError(s, s.work(successor, "second"))
				s.hasItsOwnTimeout()
			})
		})
	})
}

// The successor comes back under the standby's producer id, and has written nothing when the primary is lost too.
func TestW32FencedStaysFencedThroughTwoFailovers(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		// A successor that starts after the switch and is never adopted is among the limits in docs/reference/clients.md.
		for name, c := range map[string]struct{ beforeTheSwitch, adopted bool }{
			"before the switch": {true, true}, "after the switch": {false, true}, "silent in between": {true, false},
		} {
			t.Run(name, func(t *testing.T) {
				runTransacting(t, transacting, func(s *twoSites) {
					for range 50 { // the two clusters are to give different producer ids
						_, _, err := s.client(standby).ProducerID(s.Context())
						require.NoError(s, err)
					}
					old := s.transactor(standby, protocol)
					require.NoError(s, s.work(old, "first"))
					var successor *kgo.Client
					if c.beforeTheSwitch {
						successor = s.idle(protocol)
					}
					s.switchTo(primary, standby)
					s.awaitExact(primary)
					if !c.beforeTheSwitch {
						require.NoError(s, s.work(old, "moved"))
						successor = s.idle(protocol)
					}
					require.NoError(s, s.work(successor, "second"))

					s.clusters[standby].Down()
					s.failOver(primary)
					s.clusters[standby].Up()
					time.Sleep(20 * time.Second)
					s.run(primary, "failback --all")
					s.awaitExact(standby)
					if c.adopted {
						require.NoError(s, successor.BeginTransaction())
						require.Error(s, successor.ProduceSync(s.Context(), &kgo.Record{Topic: "left"}).FirstErr())
						require.NoError(s, successor.EndTransaction(s.Context(), kgo.TryAbort))
						_, _, err := successor.ProducerID(s.Context())
						require.NoError(s, err)
						time.Sleep(time.Second)
					}

					s.clusters[primary].Down()
					s.failOver(standby)
					s.isFenced(old)
					require.NoError(s, s.work(successor, "third"))
				})
			})
		}
	})
}

// The primary's coordinator knows the producer from its earlier stay, but is still loading when the failover asks.
func TestW33ALivingProducerComesBackToAClusterThatHasJustStarted(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		runTransacting(t, `, zero_loss: {topics: [".*"]}`, func(s *twoSites) {
			require.NoError(s, s.work(s.idle(protocol), "first"))
			s.clusters[primary].Down()
			s.failOver(standby)
			// The two clusters give it different producer ids, and the mirror sees none of its records.
			_, _, err := s.client(standby, kgo.TransactionalID("other")).ProducerID(s.Context())
			require.NoError(s, err)
			old, cl := s.idle(protocol), s.idle(protocol)
			require.NoError(s, s.work(cl, "second"))
			s.clusters[primary].Up()
			time.Sleep(20 * time.Second)

			var loading atomic.Bool
			loading.Store(true)
			s.clusters[primary].ControlKey(kmsg.ListTransactions.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
				s.clusters[primary].KeepControl()
				return &kmsg.ListTransactionsResponse{
					Version:   q.GetVersion(),
					ErrorCode: kerr.CoordinatorLoadInProgress.Code,
				}, nil, loading.Load()
			})
			s.clusters[standby].Down()
			s.failOver(primary)
			loading.Store(false)
			s.isFenced(old)
			require.NoError(s, s.work(cl, "third"))
			s.hasItsOwnTimeout()
		})
	})
}

func TestW32ANewProducerWaitsForTheStandby(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		s.link(true)
		done := make(chan error, 1)
		go func() {
			_, _, err := s.transactor(primary, kgo.MaxVersions(kversion.V4_1_0())).ProducerID(s.Context())
			done <- err
		}()
		s.waits(done, 8*time.Second)
		s.link(false)
		s.arrives(done, 20*time.Second)
	})
}

// twice sends a request again, as a producer does that has missed the response. It must get the same one.
func twice[R kmsg.Response](s *twoSites, q kmsg.Request) R {
	s.Helper()
	cl := s.client(standby, kgo.MaxVersions(kversion.V4_1_0()))
	first, err := cl.Request(s.Context(), q)
	require.NoError(s, err)
	second, err := cl.Request(s.Context(), q)
	require.NoError(s, err)
	require.Equal(s, first, second)
	return second.(R)
}

func TestW33AProducerMissesTheAnswerThatMovesIt(t *testing.T) {
	t.Parallel()
	for name, ask := range map[string]func(x transaction) (code int16){
		"abort": func(x transaction) int16 {
			return twice[*kmsg.EndTxnResponse](x.twoSites, &kmsg.EndTxnRequest{
				TransactionalID: "app",
				ProducerID:      x.id,
				ProducerEpoch:   x.epoch,
			}).ErrorCode
		},
		"InitProducerId": func(x transaction) int16 { return x.initAgain() },
	} {
		t.Run(name, func(t *testing.T) {
			runTransacting(t, transacting, func(s *twoSites) {
				cl := s.transactor(standby, kgo.MaxVersions(kversion.V4_1_0()))
				require.NoError(s, s.work(cl, "first"))
				open := s.transact(cl, "open")
				s.lose(primary)
				s.failOver(standby)
				require.NoError(s, kerr.ErrorForCode(ask(open)))
			})
		})
	}
}

func (x transaction) initAgain() (code int16) {
	q := &kmsg.InitProducerIDRequest{
		TransactionalID:          new("app"),
		TransactionTimeoutMillis: 60_000,
		ProducerID:               x.id,
		ProducerEpoch:            x.epoch,
	}
	return twice[*kmsg.InitProducerIDResponse](x.twoSites, q).ErrorCode
}

func TestW33AProducerMissesItsCommitAtASwitchAndAsksForAnID(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		x := s.transact(s.transactor(standby, kgo.MaxVersions(kversion.V4_1_0())), "first")
		s.arrives(x.commit(), time.Second)
		s.switchTo(primary, standby)
		require.NoError(s, kerr.ErrorForCode(x.initAgain()))
	})
}

// The coordinator says the same as after a missed commit: its epoch is one higher, and the last transaction has committed.
func TestW32FencedStaysFencedAtASwitch(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		protocol := kgo.MaxVersions(kversion.V3_7_0())
		x := s.transact(s.transactor(standby, protocol), "first")
		s.arrives(x.commit(), time.Second)
		require.NoError(s, s.work(s.transactor(standby, protocol), "second"))
		s.switchTo(primary, standby)
		require.ErrorIs(s, kerr.ErrorForCode(x.initAgain()), kerr.InvalidProducerEpoch)
	})
}

// An import from an export that is older than the adoption has the same effect.
func TestW33AProducerOutlivesTheLossOfItsAdoption(t *testing.T) {
	t.Parallel()
	bothWays(t, "in a transaction", func(t *testing.T, open bool) {
		runTransacting(t, `, zero_loss: {topics: [".*"]}`, func(s *twoSites) {
			cl := s.transactor(standby, kgo.MaxVersions(kversion.V3_7_0()))
			require.NoError(s, s.work(cl, "first"))
			s.switchTo(primary, standby)
			time.Sleep(30 * time.Second)
			s.run(standby, "ledger export --output ledger.json --cluster "+standby)
			require.NoError(s, s.work(cl, "second"))
			if open {
				s.transact(cl, "open")
			}
			require.NoError(s, s.clusters[standby].DeleteTopic("__lockstep_ledger"))
			time.Sleep(5 * time.Second)
			s.run(standby, "ledger import --input ledger.json --cluster "+standby)
			time.Sleep(10 * time.Second)
			if open {
				require.ErrorIs(s, cl.EndTransaction(s.Context(), kgo.TryCommit), kerr.UnknownProducerID)
				require.NoError(s, cl.EndTransaction(s.Context(), kgo.TryAbort))
			}
			require.NoError(s, s.work(cl, "third"))
			require.Equal(s, []string{"first", "second", "third"}, s.committed("left"))
		})
	})
}

func (s *twoSites) committed(topic string) (values []string) {
	cl := s.client(standby, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	for n := -1; n < len(values); {
		n = len(values)
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
		cancel()
	}
	return values
}
