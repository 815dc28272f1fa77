package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// These tests check that no warning blames somebody for what has followed from Lockstep's own work.

func TestASwitchHidesNothingOfAnEmptyLog(t *testing.T) {
	runLife(t, func(l life) { l.fill(0, 2, "a") }, func(l life) {
		l.deleteBelow(l.atFront(), 2, "a")
		l.switchTo(primary, standby)
		// The way back begins with a log of which the primary has never copied a record.
		require.NoError(l, l.instances[primary].Stop(time.Minute))
		require.NoError(l, l.client(standby).ProduceSync(l.Context(), &kgo.Record{Topic: "a"}).FirstErr())
		l.deleteBelow(l.atBrokers(standby), l.stored(standby, "a")[1], "a")
		l.start(primary)
		time.Sleep(time.Minute)
		l.switchTo(standby, primary)
		time.Sleep(10 * time.Second)
		require.NotContains(l, l.node(standby).ReadLog(), "are hidden")
		require.NotContains(l, l.run(standby, "status --json"), "Diverged records")
	})
}

// The standby's copy has no record, and ends behind an aborted transaction. The way back resumes in front of that transaction.
func TestAnAbortedTransactionAtTheEndIsNotMissedAfterASwitch(t *testing.T) {
	runLife(t, func(l life) { l.fill(0, 4, "a") }, func(l life) {
		move := func(from, to string) {
			l.switchTo(from, to)
			l.awaitCheck(to, from)
		}
		move(primary, standby)
		l.deleteBelow(l.atBrokers(standby), 4, "a")
		time.Sleep(5 * time.Second)
		move(standby, primary)

		aborter := l.client(primary, kgo.TransactionalID("aborter"))
		require.NoError(l, aborter.BeginTransaction())
		require.NoError(l, aborter.ProduceSync(l.Context(), &kgo.Record{Topic: "a"}).FirstErr())
		require.NoError(l, aborter.EndTransaction(l.Context(), kgo.TryAbort))
		time.Sleep(10 * time.Second)
		l.restart(standby)
		l.await(time.Minute, l.troubles)
		move(primary, standby)

		l.retain(l.atFront(), time.Second, "a")
		time.Sleep(10 * time.Second)
		l.clusters[primary].Sweep()
		l.clusters[standby].Sweep()
		time.Sleep(10 * time.Second)
		move(standby, primary)
		l.staysReady(10 * time.Second)
	})
}
