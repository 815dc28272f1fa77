package zeroloss

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

func protecting(topics ...string) Settings { return Settings{Topics: topics, Include: []string{".*"}} }

// marked returns a journal in which a-0 is protected, safe up to 100 and stable up to 90.
func marked() *State {
	s := &State{}
	s.Apply(1, Entry{Activation: &Activation{Settings: protecting("a")}}, Entry{Takeover: &Takeover{Topic: "a", Token: 1, History: "h"}})
	s.Apply(2, Entry{Progress: []Progress{{Topic: "a", Token: 1, Safe: 100, Stable: 90, ComparedAt: 1}}})
	return s
}

func TestTermsCoverOnlyWhatIsMirrored(t *testing.T) {
	s := Select(Settings{Topics: []string{"pay.*", "_.*"}, Include: []string{".*s"}, Exclude: []string{"paypals"}})
	for topic, covered := range map[string]bool{
		"payments":           true,
		"_schemas":           true,
		"payment":            false,
		"paypals":            false,
		"orders":             false,
		"repays":             false,
		"__consumer_offsets": false,
	} {
		require.Equal(t, covered, s.Covers(topic), topic)
	}
}

func TestAnAnswerBelowAnOlderMarkWaitsForTheOwner(t *testing.T) {
	s, k := marked(), partkey.Of("a", 0)
	require.True(t, s.Satisfies(&Need{Key: k, Safe: 6, End: 5, Since: 1}), "the mark has come since the request")
	require.False(t, s.Satisfies(&Need{Key: k, Safe: 95, Stable: 95, End: 100, Since: 2}), "the marker is missing")
	for _, n := range []*Need{{Key: k, Safe: 6, End: 5, Since: 2}, {Key: k, End: -1, Blind: true}} {
		s := marked()
		require.True(t, s.NeedsComparison(n))
		require.False(t, s.Satisfies(n))
		n.Ask = new(atomic.Int64)
		require.False(t, s.Satisfies(n))
		s.Apply(3, Entry{CompareRequests: []partkey.Key{k}})
		n.Ask.Store(3)
		require.True(t, s.ComparisonDue(k))
		require.False(t, s.Satisfies(n))
		s.Apply(4, Entry{Progress: []Progress{{Topic: "a", Token: 1, Safe: 100, ComparedAt: 3}}})
		require.True(t, s.Satisfies(n))
	}
}

func TestAShareGroupWaitsForMarkersOnlyIfTheSourceHasThem(t *testing.T) {
	s, k := marked(), partkey.Of("a", 0)
	require.True(t, s.Satisfies(&Need{Key: k, Safe: 90, Stable: 90, End: -1, Unsure: true}))
	n := &Need{Key: k, Safe: 95, Stable: 95, End: -1, Unsure: true, Ask: new(atomic.Int64)}
	n.Ask.Store(3)
	require.False(t, s.Satisfies(n), "its transaction may have been committed")
	s.Apply(4, Entry{Progress: []Progress{{Topic: "a", Token: 1, Safe: 100, ComparedAt: 3}}})
	require.True(t, s.Satisfies(n), "it is still open")
}

func TestWiderTermsLiftNothing(t *testing.T) {
	s := marked()
	s.Apply(3, Entry{Activation: &Activation{Replaces: 1, Settings: protecting("a", "b"), Behind: map[string]int32{"a": 1, "b": 1}}})
	s.Apply(4, Entry{Status: &FrontStatus{Front: "f", Process: "p", Seen: 3}})
	f := FrontState{ID: "f", Process: "p", Journal: s, LedgerSettings: NewLedgerSettings(Lift{}, s.Settings)}
	require.True(t, f.Holds(partkey.Of("a", 0)))
	require.False(t, f.Holds(partkey.Of("b", 0)), "it has yet to catch up")
	require.True(t, f.Holds(partkey.Of("b", 1)), "it is new")
}

func TestThePromiseIsWeakenedLast(t *testing.T) {
	wide, narrow := protecting("a"), protecting("b")
	u := UpkeepPlanner{FrontState: FrontState{Journal: marked(), LedgerSettings: NewLedgerSettings(Lift{}, wide)}, ClientsOnSource: true}
	require.True(t, u.DueLedgerSettings().Equal(u.LedgerSettings), "the files differ")
	u.AgreedSettings = &narrow
	require.Nil(t, u.DueActivation())
	u.LedgerSettings = u.DueLedgerSettings()
	require.True(t, u.LedgerSettings.Covers("a") && u.LedgerSettings.Covers("b"))
	u.Journal.Apply(3, Entry{Activation: u.DueActivation()})
	require.False(t, u.DueLedgerSettings().Covers("a"))
}

func TestTheReportComparesWhatWasKept(t *testing.T) {
	report := func(k *KeptPartition) *Report {
		return marked().Report(LedgerFacts{}, 7, func(partkey.Key) *KeptPartition { return k })
	}
	require.Equal(t, &Report{Whole: []string{"a"}, Conditional: true}, report(&KeptPartition{End: 100}))
	require.Equal(t, []string{"a"}, report(&KeptPartition{End: 100, Open: []epoch.Txn{{First: 90}}}).Undecided)
	require.Equal(t, []Loss{{"a", 0, 97, 99}}, report(&KeptPartition{End: 97}).Lost)
	require.Equal(t, []Loss{{"a", 0, 92, 99}},
		report(&KeptPartition{End: 97, Open: []epoch.Txn{{First: 92}}}).Lost, "its marker may be among those")
	require.Equal(t, []Loss{{"a", 0, 80, 99}}, report(&KeptPartition{End: 100, Open: []epoch.Txn{{First: 80}}}).Lost)
	require.Equal(t, &Report{Whole: []string{}, Unknown: []TopicProtection{{Name: "a", Cause: NotKept}}}, report(nil))
}

func TestALiftEndsThatTheLedgerHasOverwritten(t *testing.T) {
	terms, s := Settings{Topics: []string{".*"}, Include: []string{".*"}, GoOn: true}, &State{}
	s.Apply(1, Entry{Activation: &Activation{Settings: terms}})
	s.Apply(2, Entry{Status: &FrontStatus{Front: "a", Process: "p", Seen: 1, Lift: Lift{Auto: 9}}})
	u := UpkeepPlanner{FrontState: FrontState{Journal: s, Lift: Lift{Auto: 8}}, AgreedSettings: &terms}
	u.LedgerSettings = u.DueLedgerSettings()
	s.Apply(3, Entry{Activation: u.DueActivation()})
	require.Empty(t, s.newProtectionCheck(LedgerFacts{Lift: u.Lift}).common.Cause)
	require.Nil(t, u.DueActivation())
}
