package zeroloss

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// answered returns a journal whose only front has made its final report for the `switch --lost` with the switch sequence number 7.
func answered(process string) *State {
	s := marked()
	s.Apply(3, Entry{Status: &FrontStatus{Front: "f", Process: process, Seen: 2, FailoverClaim: 7}})
	s.Apply(4, Entry{Progress: []Progress{{Topic: "a", Token: 1, ComparedAt: 3}}})
	return s
}

func keptAll(partkey.Key) *KeptPartition { return &KeptPartition{End: 100} }

func TestTheWeakestFrontCounts(t *testing.T) {
	for name, c := range map[string]struct {
		process string
		earlier map[string]bool
		weak    string
	}{
		"of today":                  {"p" + HoldsAcks1Suffix, nil, ""},
		"of 0.5":                    {"p", map[string]bool{"f": true}, ""},
		"of 0.4":                    {"p", map[string]bool{"f": false}, "f"},
		"of an unknown release":     {"p", nil, "f"},
		"of 0.4, without a word":    {"p" + HoldsAcks1Suffix, map[string]bool{"g": false}, "g"},
		"of 0.4, after a downgrade": {"p" + HoldsAcks1Suffix, map[string]bool{"f": false}, "f"},
	} {
		s := answered(c.process)
		o := LedgerFacts{WithoutAcks1Hold: s.FrontWithoutAcks1Hold(c.earlier)}
		if c.weak == "" {
			require.True(t, s.Topics(o)[0].Protected, name)
			require.Equal(t, &Report{Whole: []string{"a"}}, s.Report(o, 7, keptAll), name)
			continue
		}
		want := []TopicProtection{{Name: "a", Cause: Acks1, Front: c.weak}}
		require.Equal(t, want, s.Topics(o), name)
		require.Equal(t, &Report{Whole: []string{}, Unknown: want}, s.Report(o, 7, keptAll), name)
	}
}

func TestWhatAWeakFrontHasAcknowledgedMustArriveAfterItsEnd(t *testing.T) {
	for process, weak := range map[string]bool{"p": true, "p" + HoldsAcks1Suffix: false} {
		for _, end := range []Entry{
			{Gone: &FrontStatus{Front: "f", Process: process}},
			{Status: &FrontStatus{Front: "f", Process: "q" + HoldsAcks1Suffix, Seen: 4}},
		} {
			s := answered(process)
			s.Apply(5, end)
			require.Equal(t, weak, len(s.Report(LedgerFacts{}, 7, keptAll).Whole) == 0)
			s.Acks1GapAt = 0
			s.Restore()
			require.False(t, s.Topics(LedgerFacts{})[0].Protected, "an earlier release's snapshot doesn't tell")
			require.True(t, s.ComparisonDue(partkey.Of("a", 0)))
			s.Apply(6, Entry{Progress: []Progress{{Topic: "a", Token: 1, ComparedAt: 5}}})
			require.True(t, s.Topics(LedgerFacts{})[0].Protected)
		}
	}
}

func TestTheReportNamesWhatTheJournalDoesNotKnow(t *testing.T) {
	unknown := func(s *State, o LedgerFacts) []TopicProtection { return s.Report(o, 7, keptAll).Unknown }
	require.Equal(t, []TopicProtection{{Name: "a", Cause: Behind}},
		unknown(answered(HoldsAcks1Suffix), LedgerFacts{PartitionCounts: map[string]int32{"a": 2}}))
	require.Equal(t, []TopicProtection{{Name: "b", Cause: NotBegun}}, unknown(answered(HoldsAcks1Suffix), LedgerFacts{
		PartitionCounts: map[string]int32{"a": 1, "b": 1},
	}))
	require.Equal(t, []TopicProtection{{Name: "a", Cause: NotBegun}},
		unknown(&State{}, LedgerFacts{PartitionCounts: map[string]int32{"a": 1}}))
	require.Equal(t, []TopicProtection{{Name: "a", Cause: LiftUnreadable}}, unknown(marked(), LedgerFacts{LiftUnreadable: true}))
	s := marked()
	s.Apply(3, Entry{Takeover: &Takeover{Topic: "a", Partition: 2, Token: 1}}, Entry{
		Progress: []Progress{{Topic: "a", Partition: 2, Token: 1, ComparedAt: 2}},
	})
	require.Equal(t, []TopicProtection{{Name: "a", Cause: Behind}},
		unknown(s, LedgerFacts{PartitionCounts: map[string]int32{"a": 3}}), "partition 1")
}
