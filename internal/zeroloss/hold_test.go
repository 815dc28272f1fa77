package zeroloss

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

func protecting(topics ...string) Terms { return Terms{Topics: topics, Include: []string{".*"}} }

// marked returns a journal in which a-0 is protected, safe up to 100 and stable up to 90.
func marked() *State {
	s := &State{}
	s.Apply(1, Entry{Begin: &Begin{Terms: protecting("a")}}, Entry{Claim: &Claim{Topic: "a", Token: 1, History: "h"}})
	s.Apply(2, Entry{Marks: []Mark{{Topic: "a", Token: 1, Safe: 100, Stable: 90, Upto: 1}}})
	return s
}

func TestTermsCoverOnlyWhatIsMirrored(t *testing.T) {
	s := Select(Terms{Topics: []string{"pay.*", "_.*"}, Include: []string{".*s"}, Exclude: []string{"paypals"}})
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
	require.True(t, s.Meets(&Need{Key: k, Safe: 6, End: 5, Since: 1}), "the mark has come since the request")
	require.False(t, s.Meets(&Need{Key: k, Safe: 95, Stable: 95, End: 100, Since: 2}), "the marker is missing")
	for _, n := range []*Need{{Key: k, Safe: 6, End: 5, Since: 2}, {Key: k, End: -1, Blind: true}} {
		s := marked()
		require.True(t, s.Doubtful(n))
		require.False(t, s.Meets(n))
		n.Ask = new(atomic.Int64)
		require.False(t, s.Meets(n))
		s.Apply(3, Entry{Asks: []partkey.Key{k}})
		n.Ask.Store(3)
		require.True(t, s.Wanted(k))
		require.False(t, s.Meets(n))
		s.Apply(4, Entry{Marks: []Mark{{Topic: "a", Token: 1, Safe: 100, Upto: 3}}})
		require.True(t, s.Meets(n))
	}
}

func TestAShareGroupWaitsForMarkersOnlyIfTheSourceHasThem(t *testing.T) {
	s, k := marked(), partkey.Of("a", 0)
	require.True(t, s.Meets(&Need{Key: k, Safe: 90, Stable: 90, End: -1, Unsure: true}))
	n := &Need{Key: k, Safe: 95, Stable: 95, End: -1, Unsure: true, Ask: new(atomic.Int64)}
	n.Ask.Store(3)
	require.False(t, s.Meets(n), "its transaction may have been committed")
	s.Apply(4, Entry{Marks: []Mark{{Topic: "a", Token: 1, Safe: 100, Upto: 3}}})
	require.True(t, s.Meets(n), "it is still open")
}

func TestWiderTermsLiftNothing(t *testing.T) {
	s := marked()
	s.Apply(3, Entry{Begin: &Begin{After: 1, Terms: protecting("a", "b"), Behind: map[string]int32{"a": 1, "b": 1}}})
	s.Apply(4, Entry{Word: &Word{Front: "f", Process: "p", Seen: 3}})
	f := Front{ID: "f", Process: "p", Journal: s, Promise: NewPromise(Lift{}, s.Terms)}
	require.True(t, f.Holds(partkey.Of("a", 0)))
	require.False(t, f.Holds(partkey.Of("b", 0)), "it has yet to catch up")
	require.True(t, f.Holds(partkey.Of("b", 1)), "it is new")
}

func TestThePromiseIsWeakenedLast(t *testing.T) {
	wide, narrow := protecting("a"), protecting("b")
	u := Upkeep{Front: Front{Journal: marked(), Promise: NewPromise(Lift{}, wide)}, InUse: true}
	require.True(t, u.Due().Equal(u.Promise), "the files differ")
	u.Agreed = &narrow
	require.Nil(t, u.Begin())
	u.Promise = u.Due()
	require.True(t, u.Promise.Covers("a") && u.Promise.Covers("b"))
	u.Journal.Apply(3, Entry{Begin: u.Begin()})
	require.False(t, u.Due().Covers("a"))
}

func TestTheReportComparesWhatWasKept(t *testing.T) {
	report := func(k *Kept) *Report { return marked().Report(Others{}, 7, func(partkey.Key) *Kept { return k }) }
	require.Equal(t, &Report{Whole: []string{"a"}, Conditional: true}, report(&Kept{End: 100}))
	require.Equal(t, []string{"a"}, report(&Kept{End: 100, Open: []epoch.Txn{{First: 90}}}).Undecided)
	require.Equal(t, []Loss{{"a", 0, 97, 99}}, report(&Kept{End: 97}).Lost)
	require.Equal(t, []Loss{{"a", 0, 92, 99}}, report(&Kept{End: 97, Open: []epoch.Txn{{First: 92}}}).Lost, "its marker may be among those")
	require.Equal(t, []Loss{{"a", 0, 80, 99}}, report(&Kept{End: 100, Open: []epoch.Txn{{First: 80}}}).Lost)
	require.Equal(t, &Report{Whole: []string{}, Unknown: []Topic{{Name: "a", Cause: NotKept}}}, report(nil))
}

func TestALiftEndsThatTheLedgerHasOverwritten(t *testing.T) {
	terms, s := Terms{Topics: []string{".*"}, Include: []string{".*"}, GoOn: true}, &State{}
	s.Apply(1, Entry{Begin: &Begin{Terms: terms}})
	s.Apply(2, Entry{Word: &Word{Front: "a", Process: "p", Seen: 1, Lift: Lift{Auto: 9}}})
	u := Upkeep{Front: Front{Journal: s, Lift: Lift{Auto: 8}}, Agreed: &terms}
	u.Promise = u.Due()
	s.Apply(3, Entry{Begin: u.Begin()})
	require.Empty(t, s.judge(Others{Lift: u.Lift}).all.Cause)
	require.Nil(t, u.Begin())
}
