package zeroloss

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// answered returns a journal whose only front has given its last word for the claim 7.
func answered(process string) *State {
	s := marked()
	s.Apply(3, Entry{Word: &Word{Front: "f", Process: process, Seen: 2, Final: 7}})
	s.Apply(4, Entry{Marks: []Mark{{Topic: "a", Token: 1, Upto: 3}}})
	return s
}

func keptAll(partkey.Key) *Kept { return &Kept{End: 100} }

func TestTheWeakestFrontCounts(t *testing.T) {
	for name, c := range map[string]struct {
		process string
		earlier map[string]bool
		weak    string
	}{
		"of today":                  {"p" + HoldsAcks1, nil, ""},
		"of 0.5":                    {"p", map[string]bool{"f": true}, ""},
		"of 0.4":                    {"p", map[string]bool{"f": false}, "f"},
		"of an unknown release":     {"p", nil, "f"},
		"of 0.4, without a word":    {"p" + HoldsAcks1, map[string]bool{"g": false}, "g"},
		"of 0.4, after a downgrade": {"p" + HoldsAcks1, map[string]bool{"f": false}, "f"},
	} {
		s := answered(c.process)
		o := Others{Weak: s.Weakest(c.earlier)}
		if c.weak == "" {
			require.True(t, s.Topics(o)[0].Protected, name)
			require.Equal(t, &Report{Whole: []string{"a"}}, s.Report(o, 7, keptAll), name)
			continue
		}
		want := []Topic{{Name: "a", Cause: Acks1, Front: c.weak}}
		require.Equal(t, want, s.Topics(o), name)
		require.Equal(t, &Report{Whole: []string{}, Unknown: want}, s.Report(o, 7, keptAll), name)
	}
}

func TestWhatAWeakFrontHasAnsweredMustArriveAfterItsEnd(t *testing.T) {
	for process, weak := range map[string]bool{"p": true, "p" + HoldsAcks1: false} {
		for _, end := range []Entry{
			{Gone: &Word{Front: "f", Process: process}},
			{Word: &Word{Front: "f", Process: "q" + HoldsAcks1, Seen: 4}},
		} {
			s := answered(process)
			s.Apply(5, end)
			require.Equal(t, weak, len(s.Report(Others{}, 7, keptAll).Whole) == 0)
			s.Weak = 0
			s.Restore()
			require.False(t, s.Topics(Others{})[0].Protected, "an earlier release's snapshot doesn't tell")
			require.True(t, s.Wanted(partkey.Of("a", 0)))
			s.Apply(6, Entry{Marks: []Mark{{Topic: "a", Token: 1, Upto: 5}}})
			require.True(t, s.Topics(Others{})[0].Protected)
		}
	}
}

func TestTheReportNamesWhatTheJournalDoesNotKnow(t *testing.T) {
	unknown := func(s *State, o Others) []Topic { return s.Report(o, 7, keptAll).Unknown }
	require.Equal(t, []Topic{{Name: "a", Cause: Behind}}, unknown(answered(HoldsAcks1), Others{Listed: map[string]int32{"a": 2}}))
	require.Equal(t, []Topic{{Name: "b", Cause: NotBegun}}, unknown(answered(HoldsAcks1), Others{Listed: map[string]int32{"a": 1, "b": 1}}))
	require.Equal(t, []Topic{{Name: "a", Cause: NotBegun}}, unknown(&State{}, Others{Listed: map[string]int32{"a": 1}}))
	require.Equal(t, []Topic{{Name: "a", Cause: Garbled}}, unknown(marked(), Others{Garbled: true}))
	s := marked()
	s.Apply(3, Entry{Claim: &Claim{Topic: "a", Partition: 2, Token: 1}}, Entry{
		Marks: []Mark{{Topic: "a", Partition: 2, Token: 1, Upto: 2}},
	})
	require.Equal(t, []Topic{{Name: "a", Cause: Behind}}, unknown(s, Others{Listed: map[string]int32{"a": 3}}), "partition 1")
}
