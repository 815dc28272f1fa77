package zeroloss

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// inFlight returns a journal with the intent of a transaction that has the offsets 0 to 4 in each partition of middle.
func inFlight() (*txnModel, TxnStep) {
	m := newTxnModel(0, "")
	st := TxnStep{ID: "app", Identity: Identity{Producer: 7}}
	for _, k := range middle {
		m.append(Entry{Progress: []Progress{{Topic: k.Topic, Partition: k.Partition, Token: 1, Safe: 5}}})
	}
	m.append(Entry{
		Step: &TxnStep{
			ID:       st.ID,
			Identity: st.Identity,
			Since:    m.journal.At,
			Offsets:  []GroupOffset{{Group: "g", Topic: "out", Offset: 3}},
		},
	})
	m.append(Entry{Step: &TxnStep{ID: st.ID, Identity: st.Identity, Since: m.journal.At, Intent: true, Partitions: middle}})
	st.Since, st.Outcome = m.journal.At, Committed
	return m, st
}

func TestASealEndsTheDecisionsUntilClientsAreBack(t *testing.T) {
	m, commit := inFlight()
	m.append(Entry{Seal: &Seal{Seq: 5}})
	m.append(Entry{Unseal: 5})
	m.append(Entry{Step: &commit})
	require.False(t, m.journal.HasStep(&commit, m.journal.At))
	require.Equal(t, TxnAbsent, m.journal.FailoverOutcome("app", commit.Identity, false, nil))

	m.append(Entry{Unseal: 9})
	m.append(Entry{Seal: &Seal{Seq: 5}}) // it lands late
	m.append(Entry{Step: &commit})
	require.True(t, m.journal.HasStep(&commit, m.journal.At))

	var copied State
	require.NoError(t, json.Unmarshal(mustMarshal(t, m.journal), &copied))
	require.Equal(t, m.journal.Producers, copied.Producers)
	require.Equal(t, m.journal.Groups, copied.Groups)
}

func TestTheReportChecksWhatBecameOfTransactions(t *testing.T) {
	type failover struct {
		commits, lifted, goOn, stale bool
		leftOut                      []partkey.Key
	}
	for _, c := range []struct {
		failover
		want Cause
	}{
		{failover{commits: true}, ""},
		{failover{leftOut: middle}, ""},
		{failover{commits: true, leftOut: middle[:1]}, FailoverDiffers},
		{failover{leftOut: middle[:1]}, FailoverDiffers},
		{failover{commits: true, stale: true}, NoOffsets},
		{failover{commits: true, lifted: true}, Lifted},
		{failover{commits: true, goOn: true}, MayGoOn},
	} {
		m, commit := inFlight()
		if c.commits {
			m.append(Entry{Step: &commit})
		}
		var o LedgerFacts
		m.journal.Settings.GoOn = c.goOn
		if c.lifted {
			o.Lift.Claim = 1
		}
		m.append(Entry{Seal: &Seal{Seq: 5, Lift: o.Lift}})
		has := map[partkey.Key]*KeptPartition{middle[0]: {End: 5}, middle[1]: {End: 5}, output[0]: {}, output[1]: {}}
		for _, k := range c.leftOut {
			has[k].Open = []epoch.Txn{{Producer: 7}}
		}
		kept := func(k partkey.Key) *KeptPartition { return has[k] }
		r := m.journal.Report(o, 1, kept)
		m.journal.ReportTransactions(r, o, 1, kept, func(GroupOffset) bool { return !c.stale })
		require.Equal(t, c.want, r.Transactions.Cause, "%+v", c)
		require.Equal(t, c.want == "", r.Transactions.Whole && r.Transactions.Conditional && r.Undecided == nil, "%+v", c)
	}
}

func TestTransactionsAreProtectedOnlyWhenEarlierOnesHaveArrived(t *testing.T) {
	m, commit := inFlight()
	s := m.journal
	m.append(Entry{Activation: &Activation{Replaces: s.ActivatedAt, Settings: s.Settings, Lift: Lift{Claim: 1}, AllTopics: true}})
	m.append(Entry{TxnsProtectedFrom: s.ActivatedAt - 1})
	require.Equal(t, EarlierTxns, s.Transactions(LedgerFacts{}).Cause)
	m.append(Entry{Step: &commit})
	require.Empty(t, s.Groups, "the lift may have hidden the end of that transaction, and the commit may be another's")
	m.append(Entry{TxnsProtectedFrom: s.At})
	require.True(t, s.Transactions(LedgerFacts{}).Protected)
}

// A successor finds an aborted transaction in the spool. If it left that out, the report would name its offsets as lost.
func TestAFailoverKeepsWhatAnEarlierOwnerHasReleased(t *testing.T) {
	m, _ := inFlight()
	k, aborted := middle[0], LoggedTxn{Identity: Identity{Producer: 8}, First: 1, Marker: 3}
	require.False(t, m.journal.Index().Keeps(k, aborted, 5))
	m.append(Entry{Progress: []Progress{{Topic: k.Topic, Partition: k.Partition, Token: 1, Safe: 5, Stable: 2}}}) // another one begins at 2
	require.True(t, m.journal.Index().Keeps(k, aborted, 5))
}

// Diverged records are appended from a left-out transaction on, so the later transaction would be there twice.
func TestAFailoverKeepsAnAbortThatItsProducerHasGoneBeyond(t *testing.T) {
	m, commit := inFlight()
	m.append(Entry{Step: &commit})
	require.True(t, m.journal.Index().Keeps(middle[0], LoggedTxn{Identity: commit.Identity, First: 0, Marker: 1}, 5))
}
