package zeroloss

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// The model has a source with two topics, fronts that read the journal and the ledger late, die and come back, owners that
// are replaced without knowing it, elections on the destination, and entries that land late, twice or never.
// At its end the source is lost.

type model struct {
	*rand.Rand
	without   string // the rule that is left out
	terms     Settings
	faultless bool // the destination has no further elections

	log     [][]Entry
	journal *State
	flying  []Entry

	promise *LedgerSettings // the source's ledger
	lift    Lift
	lasting int64
	ordered Lift // the operator's among those
	fronts  []*modelFront
	owners  []*modelOwner
	end     map[partkey.Key]int64 // of the source
	copied  map[partkey.Key]int64 // what a failover would keep
	live    map[partkey.Key]*modelOwner
	told    map[partkey.Key]int64
	made    int
}

type modelFront struct {
	FrontState
	dead     bool
	released Offsets
	waiting  []Need
}

// modelOwner runs one partition. Its batches count only while it is the model's live one.
type modelOwner struct {
	key   partkey.Key
	token uint64
	end   int64
	probe struct{ at, end int64 }
	// elected says that the destination has a new leader epoch. The broker still acknowledges the owner's batches, but they are hidden.
	elected bool
	checked *Progress // a report that has passed the check of the leader epoch, and is not written yet
}

func newModel(seed uint64, without string) *model {
	m := &model{
		Rand: rand.New(rand.NewPCG(seed, 0)), without: without, journal: &State{},
		end: map[partkey.Key]int64{}, copied: map[partkey.Key]int64{}, live: map[partkey.Key]*modelOwner{}, told: map[partkey.Key]int64{},
	}
	m.terms = Settings{Topics: []string{".*"}, Include: []string{".*"}, GoOn: m.IntN(4) == 0}
	for _, topic := range []string{"a", "b"} {
		m.end[partkey.Of(topic, 0)] = 0
		m.takeOver(partkey.Of(topic, 0))
	}
	for _, id := range []string{"one", "two"} {
		m.fronts = append(m.fronts, &modelFront{FrontState: FrontState{ID: id}})
		m.restart(m.fronts[len(m.fronts)-1])
	}
	return m
}

func (m *model) append(e Entry) {
	m.log = append(m.log, []Entry{e})
	m.journal.Apply(int64(len(m.log)), e)
}

func (m *model) send(e Entry) {
	if m.IntN(8) > 0 {
		m.append(e)
	} else {
		m.flying = append(m.flying, e)
	}
}

func (m *model) restart(f *modelFront) {
	m.made++
	*f = modelFront{
		FrontState: FrontState{ID: f.ID, Process: fmt.Sprint(m.made), Journal: &State{}, LedgerSettings: m.promise, Lift: m.lift},
		released:   Offsets{},
	}
	if m.without == "the promise" {
		f.LedgerSettings = nil
	}
}

func (m *model) takeOver(k partkey.Key) {
	m.made++
	o := &modelOwner{key: k, token: uint64(m.made), end: m.copied[k]}
	if m.without == "claims" {
		o.token = 1
	}
	m.append(Entry{Takeover: &Takeover{Topic: k.Topic, Partition: k.Partition, Token: o.token, History: "h"}})
	m.owners, m.live[k] = append(m.owners[max(len(m.owners)-3, 0):], o), o
}

func (m *model) mirror(o *modelOwner) {
	if m.journal.ComparisonDue(o.key) && m.IntN(2) == 0 {
		o.probe.at, o.probe.end = m.journal.At, m.end[o.key]
	}
	electedBefore := o.elected
	if !m.faultless && m.IntN(60) == 0 {
		o.elected = true
	}
	o.end += m.Int64N(m.end[o.key] - o.end + 1)
	if m.live[o.key] == o && !o.elected {
		m.copied[o.key] = o.end
	}
	mark := Progress{Topic: o.key.Topic, Token: o.token, Safe: o.end, Stable: o.end}
	if o.end >= o.probe.end || m.without == "the source's end" {
		mark.ComparedAt = o.probe.at
	}
	sameEpoch := !o.elected
	if m.without == "the check after the append" {
		sameEpoch = !electedBefore
	}
	if sameEpoch {
		o.checked = &mark
	}
	// Otherwise the report waits while the owner appends and checks further batches.
	if o.checked != nil && m.IntN(4) > 0 {
		m.send(Entry{Progress: []Progress{*o.checked}})
		o.checked = nil
	}
}

func (m *model) read(f *modelFront) { m.readUpTo(f, int64(len(m.log))) }

func (m *model) readUpTo(f *modelFront, end int64) {
	for at := f.Journal.At; at < end; at++ {
		f.Journal.Apply(at+1, m.log[at]...)
	}
}

// readPipelined handles the response to a pipelined Fetch, which may begin after the next record and end before the journal does.
func (m *model) readPipelined(f *modelFront) {
	end := int64(len(m.log))
	from := min(f.Journal.At+m.Int64N(2), end)
	if from > f.Journal.At && m.without != "reads without gaps" {
		return
	}
	f.Journal.At = from
	m.readUpTo(f, from+m.Int64N(end-from+1))
}

func (m *model) registered() map[string]bool {
	all := map[string]bool{}
	for _, f := range m.fronts {
		all[f.ID] = true
	}
	return all
}

func (m *model) release(f *modelFront) {
	f.waiting = slices.DeleteFunc(f.waiting, func(n Need) bool {
		if !f.Journal.Satisfies(&n) {
			if f.Holds(n.Key) {
				return false
			}
			f.released.Raise(n.Key, n.Safe)
		}
		m.told[n.Key] = max(m.told[n.Key], n.Safe)
		return true
	})
}

func (m *model) giveWord(f *modelFront, final int64) {
	if w, due := f.DueStatus(f.released, final, nil); due && f.Journal.At > 0 {
		if m.without == "words" {
			w.Seen = 1 << 40
		}
		m.send(Entry{Status: &w})
	}
}

func (m *model) upkeep(f *modelFront) {
	m.read(f)
	f.LedgerSettings, f.Lift = m.promise, m.lift
	u := UpkeepPlanner{
		FrontState:      f.FrontState,
		AgreedSettings:  &m.terms,
		ClientsOnSource: true,
		Registered:      m.registered(),
		LastingLift:     m.lasting,
	}
	if m.without == "words" {
		u.Registered = nil
	}
	m.promise = u.DueLedgerSettings()
	if b := u.DueActivation(); b != nil {
		b.Behind = map[string]int32{}
		for k := range m.end {
			b.Behind[k.Topic] = 1
		}
		m.send(Entry{Activation: b})
	}
	_, gone := u.DueFrontEntries()
	for _, e := range gone {
		m.send(e)
	}
}

// order makes an operator's command: a declaration that a cluster is lost, a lift, a lasting lift, or the end of a lasting lift.
func (m *model) order() {
	switch n := m.IntN(5); {
	case n == 0:
		m.lift.Claim++
		m.ordered.Claim = m.lift.Claim
	case n < 3 && m.lasting > 0:
		m.lasting = 0
	default:
		m.lift.Auto++
		m.ordered.Auto = m.lift.Auto
		if n == 4 {
			m.lasting = m.lift.Auto
		}
	}
}

func (m *model) step() {
	keys := slices.SortedFunc(maps.Keys(m.end), partkey.Compare)
	k, f := keys[m.IntN(len(keys))], m.fronts[m.IntN(len(m.fronts))]
	switch n := m.IntN(400); {
	case n < 100:
		m.mirror(m.owners[m.IntN(len(m.owners))])
	case n < 110 && len(m.flying) > 0:
		m.append(m.flying[m.IntN(len(m.flying))])
	case n < 115:
		m.takeOver(k)
	case n < 118:
		m.restart(f)
	case n < 119:
		f.dead = true
	case n < 120 && f.dead: // it is forgotten, and another takes its place
		f.ID += "'"
		m.restart(f)
	case n < 121:
		m.order()
	case n < 122 && len(keys) < 3:
		m.end[partkey.Of("c", 0)] = 0
		m.takeOver(partkey.Of("c", 0))
	case f.dead:
	case n < 190:
		m.end[k]++
		f.waiting = append(f.waiting, Need{Key: k, Safe: m.end[k], End: -1})
	case n < 230:
		m.read(f)
	case n < 260:
		m.readPipelined(f)
	case n < 280:
		f.LedgerSettings, f.Lift = m.promise, m.lift
	case n < 350:
		m.giveWord(f, 0)
	case n < 398:
		m.upkeep(f)
	case f.MayLiftHold() && len(f.waiting) > 0:
		m.lift.Auto++
	}
	if !f.dead {
		m.release(f)
	}
}

// lose returns what is false in the status before the loss, or in the report after it.
func (m *model) lose() (r *Report, err error) {
	for _, t := range m.journal.Topics(LedgerFacts{Lift: m.lift, Registered: m.registered()}) {
		if k := partkey.Of(t.Name, 0); t.Protected && m.told[k] > m.copied[k] {
			return nil, fmt.Errorf("%s is called protected", t.Name)
		}
	}
	heard := m.lift
	if m.IntN(2) == 0 {
		heard = Lift{} // the link was cut first
	}
	const claim = 7
	for _, f := range m.fronts {
		if m.IntN(8) == 0 {
			m.restart(f)
		}
		if !f.dead && m.IntN(4) > 0 {
			m.read(f)
			m.giveWord(f, claim)
		}
	}
	m.append(Entry{Close: true})
	r = m.journal.Report(LedgerFacts{Lift: heard, Registered: m.registered()}, claim, func(k partkey.Key) *KeptPartition {
		return &KeptPartition{End: m.copied[k]}
	})
	unheard := m.ordered.After(heard.Join(m.journal.ReportedLifts).Join(m.journal.EndedLifts))
	for _, topic := range r.Whole {
		if k := partkey.Of(topic, 0); m.told[k] > m.copied[k] && (!r.Conditional || !unheard) {
			return r, fmt.Errorf("%s is called whole", topic)
		}
	}
	for _, l := range r.Lost {
		if k := partkey.Of(l.Topic, 0); l.From != m.copied[k] || l.To >= m.told[k] {
			return r, fmt.Errorf("%+v is not what was lost", l)
		}
	}
	return r, nil
}

func play(seed uint64, without string) (*model, *Report, error) {
	m := newModel(seed, without)
	for range 20 + m.IntN(400) {
		m.step()
	}
	r, err := m.lose()
	return m, r, err
}

const modelHistories = 3000

func TestStatusAndReportAreNeverFalse(t *testing.T) {
	said := map[string]int{}
	for seed := range uint64(modelHistories) {
		_, r, err := play(seed, "")
		require.NoError(t, err, "seed %d", seed)
		said["lost"] += len(r.Lost)
		said[fmt.Sprint("whole, conditional: ", r.Conditional)] += len(r.Whole)
		for _, u := range r.Unknown {
			said[string(u.Cause)]++
		}
	}
	t.Log(said)
	for _, what := range []string{
		"lost", "whole, conditional: true", "whole, conditional: false",
		string(Lifted), string(Behind), string(Unconfirmed), string(MayGoOn),
	} {
		require.Positive(t, said[what], what)
	}
}

func TestEachRuleIsNeeded(t *testing.T) {
	for _, rule := range []string{"claims", "the promise", "the source's end", "words", "the check after the append", "reads without gaps"} {
		var err error
		for seed := uint64(0); err == nil && seed < 10*modelHistories; seed++ {
			_, _, err = play(seed, rule)
		}
		require.Error(t, err, "the model finds nothing wrong without %s", rule)
	}
}

// calm lets all parts work without a fault.
func (m *model) calm() {
	m.faultless = true
	for _, k := range slices.SortedFunc(maps.Keys(m.live), partkey.Compare) {
		if m.live[k].elected {
			m.takeOver(k)
		}
	}
	for range 60 {
		for _, f := range m.fronts {
			if f.dead {
				m.restart(f)
			}
			m.upkeep(f)
			m.giveWord(f, 0)
			m.release(f)
		}
		for _, k := range slices.SortedFunc(maps.Keys(m.live), partkey.Compare) {
			m.mirror(m.live[k])
		}
	}
}

func TestALiftThatLastsHoldsNothingUntilItEnds(t *testing.T) {
	for seed := range uint64(modelHistories / 30) {
		m := newModel(seed, "")
		for range 300 {
			m.step()
		}
		m.lift.Auto++
		m.lasting = m.lift.Auto
		m.calm()
		for _, f := range m.fronts {
			require.False(t, f.Holds(partkey.Of("a", 0)), "seed %d", seed)
		}
		for _, topic := range m.journal.Topics(LedgerFacts{Lift: m.lift, Registered: m.registered()}) {
			require.Equal(t, Lifted, topic.Cause, "seed %d", seed)
		}
		left := UpkeepPlanner{FrontState: m.fronts[0].FrontState, AgreedSettings: &m.terms, LastingLift: m.lasting}
		require.Equal(t, m.lift, left.DueLedgerSettings().EndedLifts, "it ends when the clients have left")
	}
}

// Once the faults end, every topic is protected again and every response is released, without any operator.
func TestProtectionReturnsByItself(t *testing.T) {
	for seed := range uint64(modelHistories / 10) {
		m := newModel(seed, "")
		for range 300 {
			m.step()
		}
		m.lasting = 0
		m.calm()
		topics := m.journal.Topics(LedgerFacts{Lift: m.lift, Registered: m.registered()})
		require.Len(t, topics, len(m.end))
		for _, topic := range topics {
			require.True(t, topic.Protected, "seed %d: %+v", seed, topic)
		}
		for _, f := range m.fronts {
			require.Empty(t, f.waiting, "seed %d", seed)
		}
	}
}

func TestASnapshotHasAllOfTheState(t *testing.T) {
	for seed := range uint64(100) {
		m, _, _ := play(seed, "")
		at := m.IntN(len(m.log))
		early := &State{}
		restored := &State{}
		for i, entries := range m.log[:at] {
			early.Apply(int64(i+1), entries...)
		}
		require.NoError(t, json.Unmarshal(mustMarshal(t, early), restored))
		restored.Restore()
		for i, entries := range m.log[at:] {
			restored.Apply(int64(at+i+1), entries...)
		}
		require.JSONEq(t, string(mustMarshal(t, m.journal)), string(mustMarshal(t, restored)))
	}
}

func mustMarshal(t *testing.T, v any) []byte {
	text, err := json.Marshal(v)
	require.NoError(t, err)
	return text
}
