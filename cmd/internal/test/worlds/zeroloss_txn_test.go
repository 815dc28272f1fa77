package worlds

import (
	"context"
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

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// These are the acceptance cases of zero_loss.transactions. Each transaction writes to the topics left and right, and moves
// the group app in the topic t.

const (
	transacting = `, zero_loss: {transactions: true}`
	allWhole    = "In the mirrored topics, every transaction that passed a front is whole with its offsets, or absent and never acknowledged"
)

// withEachProtocol runs f with and without KIP-890.
func withEachProtocol(t *testing.T, f func(t *testing.T, protocol kgo.Opt)) {
	t.Parallel()
	for name, v := range map[string]*kversion.Versions{"shared epochs": kversion.V3_7_0(), "own epochs": kversion.V4_1_0()} {
		t.Run(name, func(t *testing.T) { f(t, kgo.MaxVersions(v)) })
	}
}

func runTransacting(t *testing.T, keys string, f func(s *twoSites)) {
	runTwoSites(t, func(s *twoSites) {
		for _, topic := range []string{"left", "right"} {
			require.NoError(s, s.clusters[primary].CreateTopic(topic, 1, nil))
		}
		s.begin()
		s.awaitProtected(standby, "left", "right", "t")
		if strings.Contains(keys, "transactions") {
			s.awaitExact(standby)
		}
		f(s)
	}, func(s *twoSites) { s.mirrorKeys = keys })
}

func (s *twoSites) awaitExact(at string) {
	s.Helper()
	s.await(time.Minute, func() error {
		var v verdict.Result
		if err := s.get(at, "/v1/verdict", &v); err != nil || v.ZeroLoss == nil || v.ZeroLoss.Transactions == nil || !v.ZeroLoss.Transactions.Protected {
			return fmt.Errorf("%+v %+v: %w", v.ZeroLoss, v.Troubles, err)
		}
		return nil
	})
}

// transaction is one whose records are acknowledged.
type transaction struct {
	*twoSites
	cl    *kgo.Client
	id    int64
	epoch int16
}

func (s *twoSites) transactor(site string, protocol kgo.Opt) *kgo.Client {
	return s.client(site, protocol, kgo.TransactionalID("app"), kgo.TransactionTimeout(5*time.Minute))
}

func (s *twoSites) transact(cl *kgo.Client, value string) transaction {
	s.Helper()
	require.NoError(s, cl.BeginTransaction())
	require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: "left", Value: []byte(value)},
		&kgo.Record{Topic: "right", Value: []byte(value)}).FirstErr())
	id, epoch, err := cl.ProducerID(s.Context())
	require.NoError(s, err)
	return transaction{s, cl, id, epoch}
}

func (x transaction) offsets(offset int64) *kmsg.TxnOffsetCommitRequest {
	commit := &kmsg.TxnOffsetCommitRequest{TransactionalID: "app", ProducerID: x.id, ProducerEpoch: x.epoch, Group: "app", Generation: -1}
	commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{
		{Offset: offset, LeaderEpoch: -1, Metadata: new(fmt.Sprint("up to ", offset))},
	}}}
	return commit
}

func (x transaction) consume(offset int64) transaction {
	x.Helper()
	add := &kmsg.AddOffsetsToTxnRequest{TransactionalID: "app", ProducerID: x.id, ProducerEpoch: x.epoch, Group: "app"}
	added, err := add.RequestWith(x.Context(), x.cl)
	require.NoError(x, err)
	require.Zero(x, added.ErrorCode)
	committed, err := x.offsets(offset).RequestWith(x.Context(), x.cl)
	require.NoError(x, err)
	require.Zero(x, committed.Topics[0].Partitions[0].ErrorCode)
	return x
}

func (x transaction) end() *kmsg.EndTxnRequest {
	return &kmsg.EndTxnRequest{TransactionalID: "app", ProducerID: x.id, ProducerEpoch: x.epoch, Commit: true}
}

// commit returns a channel that gets the outcome.
func (x transaction) commit() <-chan error {
	done := make(chan error, 1)
	go func() { done <- x.cl.EndTransaction(x.Context(), kgo.TryCommit) }()
	return done
}

// commitAgain does what its producer would do at another site, if it had got no response.
func (x transaction) commitAgain(site string, protocol kgo.Opt) error {
	a, err := x.end().RequestWith(x.Context(), x.client(site, protocol))
	require.NoError(x, err)
	return kerr.ErrorForCode(a.ErrorCode)
}

// has checks what a site shows of the transactions.
func (s *twoSites) has(site string, offset int64, values ...string) {
	s.Helper()
	cl := s.client(site, kgo.ConsumeTopics("left", "right"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	found := map[string][]string{}
	defer cl.Close()
	for n := 1; n > 0; {
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		records := cl.PollFetches(ctx).Records()
		cancel()
		for _, r := range records {
			found[r.Topic] = append(found[r.Topic], string(r.Value))
		}
		n = len(records)
	}
	require.Equal(s, map[string][]string{"left": values, "right": values}, found)
	offsets, err := kadm.NewClient(cl).FetchOffsets(s.Context(), "app")
	require.NoError(s, err)
	require.Equal(s, offset, offsets["t"][0].At)
	require.Equal(s, fmt.Sprint("up to ", offset), offsets["t"][0].Metadata)
}

func (s *twoSites) failOver(to string) (report string) {
	return strings.Join(strings.Fields(s.run(to, "switch --lost --to "+to)), " ")
}

// commitWithoutAnOwner lets no marker and no offset of the second transaction reach the mirror, and loses the site.
func (s *twoSites) commitWithoutAnOwner(
	site string,
	protocol kgo.Opt,
	offset int64,
	first, second string,
) (last transaction, report string) {
	cl, other := s.transactor(site, protocol), otherSite(site)
	s.arrives(s.transact(cl, first).consume(offset-1).commit(), time.Second)
	time.Sleep(2 * time.Second)
	last = s.transact(cl, second)
	require.NoError(s, s.instances[other].Kill())
	s.arrives(last.consume(offset).commit(), time.Second)
	s.lose(site)
	s.start(other)
	time.Sleep(20 * time.Second)
	return last, s.failOver(other)
}

func TestWithoutTheKeyAnAcknowledgedCommitIsLost(t *testing.T) {
	runTransacting(t, `, zero_loss: {topics: [".*"]}`, func(s *twoSites) {
		_, report := s.commitWithoutAnOwner(primary, kgo.MaxVersions(kversion.V4_1_0()), 2, "first", "second")
		require.NotContains(s, report, allWhole)
		s.has(standby, 1, "first")
	})
}

func TestAnAcknowledgedCommitOutlivesEachSiteAndItsOwner(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		runTransacting(t, transacting, func(s *twoSites) {
			require.Contains(s, s.run(primary, "status"), "Transactions are protected.")
			values := []string{"a", "b", "c", "d"}
			for round, site := range []string{primary, standby} {
				other, n := otherSite(site), 2*round+2
				last, report := s.commitWithoutAnOwner(site, protocol, int64(n), values[n-2], values[n-1])
				require.Contains(s, report, allWhole+", on the same condition.")
				require.NotContains(s, report, "must repeat")
				s.has(other, int64(n), values[:n]...)
				require.NoError(s, last.commitAgain(other, protocol))

				s.write(s.client(other), "more")
				s.write(s.client(other), "input")
				require.Contains(s, s.run(other, "status"), "Transactions are not protected now.")
				s.link(false)
				s.clusters[site].Up()
				s.start(site)
				s.awaitServing(time.Minute, site, other)
				s.await(time.Minute, func() error {
					if said, code := s.try(other, "failback --all"); code != 0 {
						return fmt.Errorf("%s", said)
					}
					return nil
				})
				s.awaitExact(site)
			}
			s.run(primary, "verify")
		})
	})
}

// The source commits, but neither its response nor a marker reaches the journal.
func TestACommitThatTheStandbyHasMissedIsAbsentAndNotAcknowledged(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		runTransacting(t, transacting, func(s *twoSites) {
			cl := s.transactor(primary, protocol)
			s.arrives(s.transact(cl, "first").consume(1).commit(), time.Second)
			last := s.transact(cl, "second").consume(2)
			s.clusters[primary].ControlKey(kmsg.EndTxn.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
				if r.(*kmsg.EndTxnRequest).TransactionalID == "app" {
					s.link(true)
				}
				return nil, nil, false
			})
			s.waits(last.commit(), 8*time.Second)
			// The producer sends its commit again and again, and a question on its connection would wait behind the held response.
			described, err := kadm.NewClient(s.client(primary)).DescribeTransactions(s.Context(), "app")
			require.NoError(s, err)
			require.Equal(s, "CompleteCommit", described["app"].State)
			s.has(primary, 2, "first") // its readers don't see it either
			s.lose(primary)
			require.Contains(s, s.failOver(standby), allWhole)
			s.has(standby, 1, "first")
			require.ErrorIs(s, last.commitAgain(standby, protocol), kerr.UnknownProducerID)
		})
	})
}

func TestAnAbortedTransactionMovesNoGroup(t *testing.T) {
	withEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		runTransacting(t, transacting, func(s *twoSites) {
			cl := s.transactor(primary, protocol)
			s.arrives(s.transact(cl, "first").consume(1).commit(), time.Second)
			s.transact(cl, "aborted").consume(2)
			require.NoError(s, cl.EndTransaction(s.Context(), kgo.TryAbort))
			s.arrives(s.transact(cl, "without offsets").commit(), time.Second)
			open := s.transact(cl, "open")
			s.lose(primary)
			require.Contains(s, s.failOver(standby), allWhole)
			s.has(standby, 1, "first", "without offsets")
			require.ErrorIs(s, open.commitAgain(standby, protocol), kerr.UnknownProducerID)
		})
	})
}

func TestAFailoverUndoesNoResetOfAGroup(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		s.arrives(s.transact(s.transactor(primary, kgo.MaxVersions(kversion.V4_1_0())), "first").consume(2).commit(), time.Second)
		var reset kadm.Offsets
		reset.Add(kadm.Offset{Topic: "t", At: 1, LeaderEpoch: -1, Metadata: "up to 1"})
		require.NoError(s, kadm.NewClient(s.client(primary)).CommitAllOffsets(s.Context(), "app", reset))
		time.Sleep(10 * time.Second)
		s.lose(primary)
		require.Contains(s, s.failOver(standby), allWhole)
		s.has(standby, 1, "first")
	})
}

func TestCommitsWaitThroughAPlannedSwitchAndAnOutage(t *testing.T) {
	protocol := kgo.MaxVersions(kversion.V3_7_0())
	runTransacting(t, transacting, func(s *twoSites) {
		cl := s.transactor(standby, protocol)
		s.arrives(s.transact(cl, "first").consume(1).commit(), time.Second)
		s.switchTo(primary, standby)
		x := s.transact(cl, "second").consume(2) // under an identity that the front translates
		s.link(true)
		done := x.commit()
		s.waits(done, 8*time.Second)
		s.link(false)
		s.arrives(done, 20*time.Second)
		s.lose(standby)
		require.Contains(s, s.failOver(primary), allWhole)
		s.has(primary, 2, "first", "second")
	})
}

func TestTheReportSaysWhenALiftHasVoidedTransactions(t *testing.T) {
	runTransacting(t, `, zero_loss: {transactions: true, without_standby: go_on}`, func(s *twoSites) {
		x := s.transact(s.transactor(primary, kgo.MaxVersions(kversion.V4_1_0())), "first").consume(1)
		s.clusters[standby].Down()
		s.arrives(x.commit(), 6*time.Second)
		time.Sleep(time.Second)
		s.clusters[primary].Down()
		s.clusters[standby].Up()
		time.Sleep(20 * time.Second)
		report := s.failOver(standby)
		require.Contains(s, report, "Transactions may be torn, because the hold was lifted")
		require.NotContains(s, report, allWhole)
	})
}

func TestATransactionFromBeforeTheHoldDelaysTheProtection(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		s.link(true)
		s.run(primary, "lift")
		x := s.transact(s.transactor(primary, kgo.MaxVersions(kversion.V4_1_0())), "first").consume(1) // the journal lacks these offsets
		s.link(false)
		s.awaitProtected(standby, "left", "right", "t")
		time.Sleep(10 * time.Second)
		require.Contains(s, s.run(primary, "status"), "Transactions are not protected now.")
		s.arrives(x.commit(), time.Second)
		s.awaitExact(standby)
		s.lose(primary)
		require.Contains(s, s.failOver(standby), allWhole)
		s.has(standby, 1, "first")
	})
}

// The standby keeps the copy of a deleted topic, which can never catch up.
func TestADeletedTopicDoesNotDelayTheProtection(t *testing.T) {
	runTransacting(t, transacting, func(s *twoSites) {
		require.NoError(s, s.clusters[primary].DeleteTopic("right"))
		s.awaitProtected(standby, "left", "t")
		s.link(true)
		s.run(primary, "lift")
		time.Sleep(10 * time.Second)
		require.Contains(s, s.run(primary, "status"), "Transactions are not protected now.")
		s.link(false)
		s.awaitExact(primary)

		require.NoError(s, s.clusters[primary].CreateTopic("right", 1, nil))
		s.awaitCause("right", zeroloss.NotMirrored)
		said, _ := s.try(primary, "status")
		require.Contains(s, said, "Transactions are not protected now.")
	})
}

// The standby's coordinator remembers the producer under another id, and its mirror has seen nothing of the newest one.
func TestW5AProducerComesBackToItsOwnEarlierStay(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		cl := s.transactor(standby, kgo.MaxVersions(kversion.V4_1_0()))
		commit := func() {
			s.await(time.Minute, func() error {
				require.NoError(s, cl.BeginTransaction())
				failed := cl.ProduceSync(s.Context(), kgo.StringRecord("x")).FirstErr()
				require.NoError(s, cl.EndTransaction(s.Context(), kgo.TransactionEndTry(failed == nil)))
				return failed
			})
		}
		commit()
		s.switchTo(primary, standby)
		commit()
		s.awaitCheck(primary, primary)
		s.clusters[standby].Down()
		s.failOver(primary)
		commit()
		s.clusters[standby].Up()
		time.Sleep(10 * time.Second)
		s.lose(primary)
		s.failOver(standby)
		commit()
	})
}
