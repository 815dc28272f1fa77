package zeroloss

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// This model has an exactly-once pipeline of two stages, whose workers die, time out, abort and get successors. Markers come in
// any order, owners lag and die, fronts die in the middle of a request, and entries land late, twice or never. After every few
// steps, it works out what the loss of the source would leave.

var (
	input  = partkey.Of("in", 0)
	middle = []partkey.Key{partkey.Of("middle", 0), partkey.Of("middle", 1)}
	output = []partkey.Key{partkey.Of("out", 0), partkey.Of("out", 1)}
	inputs = [][]partkey.Key{{input}, middle} // of each stage
	sinks  = [][]partkey.Key{middle, output}
	groups = []string{"first", "second"}
)

type txnModel struct {
	*rand.Rand
	without  string // the rule that is left out
	ownEpoch bool   // KIP-890

	journal *State
	flying  []Entry

	logs         map[partkey.Key]*modelLog
	coordinators []*coordinator
	offsets      [2]map[partkey.Key]int64 // each stage's on the source
	synced       [2]map[partkey.Key]int64 // and on the destination
	round        *syncRound
	workers      [2]*worker
	acknowledged []*modelTxn
}

// modelTxn is the truth about a transaction.
type modelTxn struct {
	Identity
	outcome    Outcome
	partitions []partkey.Key
	offsets    map[partkey.Key]int64
}

// modelLog is a partition of the source, with its owner.
type modelLog struct {
	values               []int       // -1 for a marker
	txns                 []*modelTxn // of each value
	runs                 []modelRun
	fetched, safe, shown int64
}

type modelRun struct {
	LoggedTxn
	txn  *modelTxn
	free bool
}

type coordinator struct {
	Identity
	id      string
	stage   int
	txn     *modelTxn     // the newest
	markers []partkey.Key // still to be written; the zero key stands for the group's
	raises  bool
}

type worker struct {
	*coordinator
	who      Identity
	position map[partkey.Key]int64 // nil until it has read the group's offsets
	txn      *modelTxn
	written  map[partkey.Key]int64
	offsets  bool    // they have been acknowledged
	wants    Outcome // once it has asked for that
	request  *request
}

// request is on its way through a front.
type request struct {
	step    TxnStep
	at      int64 // of the step, once it is written
	waiting bool  // for that
	sent    bool  // to the source
}

type syncRound struct {
	stage         int
	offsets, ends map[partkey.Key]int64
}

func newTxnModel(seed uint64, without string) *txnModel {
	m := &txnModel{
		Rand:     rand.New(rand.NewPCG(seed, 1)),
		without:  without,
		ownEpoch: seed%2 == 0,
		journal:  &State{},
		logs:     map[partkey.Key]*modelLog{},
	}
	m.append(Entry{Activation: &Activation{Settings: Settings{Topics: []string{".*"}, Include: []string{".*"}, Transactions: true}}})
	for _, k := range slices.Concat(middle, output) {
		m.logs[k] = &modelLog{}
		m.append(Entry{Takeover: &Takeover{Topic: k.Topic, Partition: k.Partition, Token: 1, History: "h"}})
		m.append(Entry{Progress: []Progress{{Topic: k.Topic, Partition: k.Partition, Token: 1, ComparedAt: m.journal.At}}})
	}
	m.append(Entry{TxnsProtectedFrom: m.journal.At})
	for stage := range m.workers {
		m.offsets[stage], m.synced[stage] = map[partkey.Key]int64{}, map[partkey.Key]int64{}
		m.replace(stage)
	}
	return m
}

func (m *txnModel) append(e Entry) {
	if e.Step != nil && m.without == "no late steps" {
		e.Step = new(*e.Step)
		e.Step.Since = m.journal.At
	}
	m.journal.Apply(m.journal.At+1, e)
}

// replace starts a worker. With a new transactional id, only the group fences its predecessor.
func (m *txnModel) replace(stage int) {
	w := &worker{}
	if was := m.workers[stage]; was != nil && m.IntN(2) == 0 {
		m.timeOut(was.coordinator)
		w.coordinator = was.coordinator
		w.Epoch++
	} else {
		n := len(m.coordinators)
		w.coordinator = &coordinator{id: fmt.Sprint("worker-", n), stage: stage, Identity: Identity{Producer: int64(n)}}
		m.coordinators = append(m.coordinators, w.coordinator)
	}
	w.who, m.workers[stage] = w.Identity, w
}

func (c *coordinator) ongoing() bool { return c.txn != nil && c.txn.outcome == Undecided }

func (c *coordinator) end(o Outcome, raises bool) {
	c.txn.outcome = o
	c.markers = append(slices.Clone(c.txn.partitions), partkey.Key{})
	c.raises = raises
	if raises {
		c.Epoch++
	}
}

func (m *txnModel) timeOut(c *coordinator) {
	if c.ongoing() {
		c.end(Aborted, true)
	}
}

func (m *txnModel) writeMarker(c *coordinator) {
	i := m.IntN(len(c.markers))
	k := c.markers[i]
	c.markers = slices.Delete(c.markers, i, i+1)
	if l := m.logs[k]; l != nil {
		r := &l.runs[slices.IndexFunc(l.runs, func(r modelRun) bool { return r.txn == c.txn })]
		r.Marker = int64(len(l.values))
		r.Commit = c.txn.outcome == Committed
		r.RaisesEpoch = c.raises
		l.values, l.txns = append(l.values, -1), append(l.txns, c.txn)
		return
	}
	if c.txn.outcome == Committed {
		maps.Copy(m.offsets[c.stage], c.txn.offsets)
	}
	c.txn.offsets = nil
}

// stable returns the offset below which no run is held back.
func (l *modelLog) stable(end int64, held func(modelRun) bool) int64 {
	limit := end
	for _, r := range l.runs {
		if r.Marker >= end || held(r) {
			limit = min(limit, r.First)
		}
	}
	return limit
}

// work lets a worker take its next step.
func (m *txnModel) work(w *worker) {
	switch {
	case w.position == nil:
		if !slices.ContainsFunc(m.coordinators, func(c *coordinator) bool { return c.stage == w.stage && c.txn != nil && c.txn.offsets != nil }) {
			w.position = maps.Clone(m.offsets[w.stage])
		}
	case w.txn == nil && w.who != w.Identity:
		m.replace(w.stage)
	case w.txn == nil && len(w.markers) == 0:
		m.transform(w)
	case w.txn != nil:
		for k, end := range w.written {
			if m.journal.Part(k).Safe < end && m.without != "wait for the output" {
				return
			}
		}
		m.serve(w)
	}
}

// transform begins a transaction, and writes a record for each of a few inputs.
func (m *txnModel) transform(w *worker) {
	t, written := &modelTxn{Identity: w.who}, map[partkey.Key]int64{}
	for range 1 + m.IntN(3) {
		value := m.poll(w, inputs[w.stage][m.IntN(len(inputs[w.stage]))])
		if value < 0 {
			continue
		}
		k := sinks[w.stage][m.IntN(2)]
		l := m.logs[k]
		if written[k] == 0 {
			t.partitions = append(t.partitions, k)
			l.runs = append(l.runs, modelRun{LoggedTxn: LoggedTxn{Identity: w.who, First: int64(len(l.values)), Marker: NoMarker}, txn: t})
		}
		l.values, l.txns = append(l.values, value), append(l.txns, t)
		written[k] = int64(len(l.values))
	}
	if len(written) > 0 {
		w.txn = t
		w.coordinator.txn = t
		w.written = written
		w.offsets = false
		w.wants = Undecided
	}
}

// poll returns the next committed value, or -1.
func (m *txnModel) poll(w *worker, k partkey.Key) int {
	l := m.logs[k]
	if l == nil {
		w.position[k]++
		return int(w.position[k] - 1)
	}
	end := l.stable(int64(len(l.values)), func(modelRun) bool { return false })
	if m.without != "wait for the input" {
		end = min(end, m.journal.Part(k).Stable)
	}
	for at := w.position[k]; at < end; at++ {
		if l.values[at] >= 0 && l.txns[at].outcome == Committed {
			w.position[k] = at + 1
			return l.values[at]
		}
	}
	return -1
}

// serve lets a front take the next step with a worker's request. It has read the journal a little late.
func (m *txnModel) serve(w *worker) {
	step := TxnStep{ID: w.id, Identity: w.who, Since: m.journal.At - int64(m.IntN(4)/3)}
	q := w.request
	switch {
	case q == nil && !w.offsets && w.wants == Undecided && m.IntN(12) > 0:
		if w.who != w.Identity {
			m.replace(w.stage)
			return
		}
		w.txn.offsets = maps.Clone(w.position)
		for _, k := range inputs[w.stage] {
			group := groups[w.stage]
			if m.without == "wait for earlier commits" { // the journal then sees no offsets in common
				group += "/" + w.id
			}
			step.Offsets = append(step.Offsets, GroupOffset{Group: group, Topic: k.Topic, Partition: k.Partition, Offset: w.position[k]})
		}
		w.request = &request{step: step, waiting: true, sent: true}
	case q == nil:
		if w.wants == Undecided {
			w.wants = Aborted
			if w.offsets && m.IntN(8) > 0 {
				w.wants = Committed
			}
		}
		step.Intent, step.Partitions = true, w.txn.partitions
		w.request = &request{step: step, waiting: w.ongoing() && w.who == w.Identity}
	case q.waiting && q.at == 0 && m.skips(q):
		m.flying, q.waiting = append(m.flying, Entry{Step: new(q.step)}), false
	case q.waiting && q.at == 0:
		if m.journal.Ready(&q.step) {
			m.append(Entry{Step: new(q.step)})
			q.at = m.journal.At
		}
	case q.waiting:
		q.waiting = false
		if !m.journal.HasStep(&q.step, q.at) {
			w.request = nil
		}
	case !q.sent:
		m.endTxn(w, step)
	case len(q.step.Offsets) > 0:
		w.offsets, w.request = true, nil
	default:
		if w.wants == Committed {
			m.acknowledged = append(m.acknowledged, w.txn)
		} else {
			w.position = nil
		}
		w.txn, w.request = nil, nil
		if m.ownEpoch {
			w.who.Epoch++
		}
	}
}

func (m *txnModel) skips(q *request) bool {
	if q.step.Intent && m.without == "the intent" {
		return true
	}
	return q.step.Outcome != Undecided && m.without == "the outcome"
}

func (m *txnModel) endTxn(w *worker, step TxnStep) {
	if w.ongoing() && w.who == w.Identity {
		w.end(w.wants, m.ownEpoch)
	}
	step.Outcome = w.wants
	if w.txn.outcome != w.wants {
		m.replace(w.stage)
		return
	}
	w.request = &request{step: step, waiting: true, sent: true}
}

// frontDies makes a worker send its request again. The old one's step may still land.
func (m *txnModel) frontDies(w *worker) {
	if q := w.request; q != nil && q.waiting && m.IntN(2) == 0 {
		m.flying = append(m.flying, Entry{Step: new(q.step)})
	}
	w.request = nil
}

// mirror lets a partition's owner take a step.
func (m *txnModel) mirror(k partkey.Key) {
	l := m.logs[k]
	switch m.IntN(3) {
	case 0:
		l.fetched += m.Int64N(int64(len(l.values)) - l.fetched + 1)
		l.fetched = min(l.fetched+1, int64(len(l.values)))
	case 1:
		l.safe = l.fetched
		stable := l.stable(l.safe, func(r modelRun) bool { return !r.free })
		m.append(Entry{Progress: []Progress{{Topic: k.Topic, Partition: k.Partition, Token: 1, Safe: l.safe, Stable: stable}}})
	}
	for i := range l.runs {
		if r := &l.runs[i]; !r.free && r.Marker < l.fetched {
			var step *TxnStep
			r.free, step = m.journal.Index().Release(k, r.LoggedTxn, true)
			if m.without == "release after the outcome" {
				r.free = true
			}
			if step != nil && m.IntN(3) == 0 {
				m.flying = append(m.flying, Entry{Step: step})
			}
		}
	}
	l.shown = max(l.shown, l.stable(l.safe, func(r modelRun) bool { return !r.free }))
}

// sync carries offsets over once the partitions have what the source had after they were read (R9).
func (m *txnModel) sync() {
	if r := m.round; r != nil {
		for k, end := range r.ends {
			if m.logs[k].safe < end {
				return
			}
		}
		m.synced[r.stage], m.round = r.offsets, nil
		return
	}
	r := &syncRound{stage: m.IntN(2), ends: map[partkey.Key]int64{}}
	for group := range m.journal.PendingGroups(m.journal.At) {
		if strings.HasPrefix(group, groups[r.stage]) && m.without != "wait in the groups' sync" {
			return
		}
	}
	for k, l := range m.logs {
		r.ends[k] = int64(len(l.values))
	}
	r.offsets, m.round = maps.Clone(m.offsets[r.stage]), r
}

// actors returns what can happen. Each has its own pace for a while, so that some fall far behind.
func (m *txnModel) actors() (all []func()) {
	add := func(usual int, f func()) {
		for range usual * []int{0, 1, 4, 4, 4}[m.IntN(5)] {
			all = append(all, f)
		}
	}
	for stage := range m.workers {
		add(16, func() { m.work(m.workers[stage]) })
	}
	for _, k := range slices.Concat(middle, output) {
		add(4, func() { m.mirror(k) })
	}
	add(8, func() {
		if busy := slices.DeleteFunc(slices.Clone(m.coordinators), func(c *coordinator) bool { return len(c.markers) == 0 }); len(busy) > 0 {
			m.writeMarker(busy[m.IntN(len(busy))])
		}
	})
	add(2, m.sync)
	add(2, func() {
		if len(m.flying) > 0 {
			i := m.IntN(len(m.flying))
			m.append(m.flying[i])
			if m.IntN(4) > 0 {
				m.flying = slices.Delete(m.flying, i, i+1)
			}
		}
	})
	add(1, m.fault)
	return append(all, m.sync)
}

func (m *txnModel) fault() {
	w := m.workers[m.IntN(2)]
	switch m.IntN(8) {
	case 0:
		m.frontDies(w)
		m.replace(w.stage)
	case 1:
		m.timeOut(m.coordinators[m.IntN(len(m.coordinators))])
	case 2:
		for _, c := range m.coordinators {
			if c != m.workers[c.stage].coordinator {
				m.timeOut(c)
			}
		}
	case 3:
		l := m.logs[slices.Concat(middle, output)[m.IntN(4)]]
		l.fetched = l.safe
		for i := range l.runs {
			l.runs[i].free = l.runs[i].Marker < l.shown
		}
	case 4:
		idle := m.journal.IdleProducers(m.journal.At - 100)
		idle = slices.DeleteFunc(idle, func(id string) bool {
			return slices.ContainsFunc(m.coordinators, func(c *coordinator) bool {
				return c.id == id && (c.ongoing() || len(c.markers) > 0)
			})
		})
		m.flying = append(m.flying, Entry{Forget: &Forget{Producers: idle, Since: m.journal.At - 100}})
	default:
		m.frontDies(w)
	}
}

// kept returns the values that a failover keeps of a partition below an offset. It notes which transactions are there or not.
func (m *txnModel) kept(
	k partkey.Key,
	below int64,
	there, absent map[*modelTxn]bool,
	leftOut map[Identity]map[partkey.Key][]int64,
) (values []int) {
	l, index, keeps := m.logs[k], m.journal.Index(), map[*modelTxn]bool{}
	for _, r := range l.runs {
		if r.Marker >= l.fetched {
			r.Marker = NoMarker
			r.Commit = false
			r.free = false
		}
		switch {
		case r.First >= l.fetched:
		case r.free || index.Keeps(k, r.LoggedTxn, l.fetched):
			keeps[r.txn] = r.Commit || r.Marker == NoMarker
		default:
			if leftOut[r.Identity] == nil {
				leftOut[r.Identity] = map[partkey.Key][]int64{}
			}
			leftOut[r.Identity][k] = append(leftOut[r.Identity][k], r.First)
		}
		there[r.txn], absent[r.txn] = there[r.txn] || keeps[r.txn], absent[r.txn] || !keeps[r.txn]
	}
	for at := range min(below, l.fetched) {
		if l.values[at] >= 0 && keeps[l.txns[at]] {
			values = append(values, l.values[at])
		}
	}
	return values
}

// judge says what would be wrong after the loss of the source.
func (m *txnModel) judge() error {
	there := map[*modelTxn]bool{}
	absent := map[*modelTxn]bool{}
	leftOut := map[Identity]map[partkey.Key][]int64{}
	for stage := range m.workers {
		offsets := maps.Clone(m.synced[stage])
		for group, list := range m.journal.Groups {
			for _, o := range list {
				if strings.HasPrefix(group, groups[stage]) {
					offsets[o.Key()] = max(offsets[o.Key()], o.Offset)
				}
			}
		}
		var consumed, produced []int
		for n := range offsets[input] {
			consumed = append(consumed, int(n))
		}
		for i, k := range sinks[stage] {
			produced = append(produced, m.kept(k, NoMarker, there, absent, leftOut)...)
			if stage == 1 {
				consumed = append(consumed, m.kept(middle[i], offsets[middle[i]], there, absent, map[Identity]map[partkey.Key][]int64{})...)
			}
		}
		slices.Sort(consumed)
		slices.Sort(produced)
		if !slices.Equal(consumed, produced) {
			return fmt.Errorf("stage %d has consumed %v, and produced %v", stage, consumed, produced)
		}
	}
	for t, is := range there {
		if is && (absent[t] || t.outcome != Committed) {
			return fmt.Errorf("a transaction is torn, or was not committed: %+v", t)
		}
	}
	if i := slices.IndexFunc(m.acknowledged, func(t *modelTxn) bool { return absent[t] }); i >= 0 {
		return fmt.Errorf("an acknowledged transaction is missing: %+v", m.acknowledged[i])
	}
	return m.judgeFates(there, leftOut)
}

// judgeFates lets each worker that waits for its commit ask again.
func (m *txnModel) judgeFates(there map[*modelTxn]bool, leftOut map[Identity]map[partkey.Key][]int64) error {
	sealed := *m.journal
	sealed.applySeal(&Seal{Seq: 1})
	for _, w := range m.workers {
		if w.txn == nil || w.wants != Committed {
			continue
		}
		fate := sealed.FailoverOutcome(w.id, w.who, m.ownEpoch, leftOut[w.who])
		if fate != TxnNotRecorded && fate != map[bool]FailoverOutcome{true: TxnKept, false: TxnAbsent}[there[w.txn]] {
			return fmt.Errorf("a producer is told the fate %d of %+v", fate, w.txn)
		}
	}
	return nil
}

func playTxns(seed uint64, without string) (*txnModel, error) {
	m := newTxnModel(seed, without)
	for range 12 {
		actors := m.actors()
		for n := range 100 {
			actors[m.IntN(len(actors))]()
			if n%4 > 0 {
				continue
			}
			if err := m.judge(); err != nil {
				return m, err
			}
		}
	}
	return m, nil
}

func TestTransactionsAreExactAfterAnyLoss(t *testing.T) {
	acknowledged := 0
	for seed := range uint64(200) {
		m, err := playTxns(seed, "")
		require.NoError(t, err, "seed %d", seed)
		acknowledged += len(m.acknowledged)
	}
	require.Greater(t, acknowledged, 500)
}

// The search for each rule begins at a seed that has shown it, because some need hundreds of histories.
func TestEachRuleForTransactionsIsNeeded(t *testing.T) {
	for rule, seed := range map[string]uint64{
		"wait for the output":       0,
		"wait for the input":        122,
		"wait for earlier commits":  723,
		"wait in the groups' sync":  5,
		"the intent":                0,
		"the outcome":               0,
		"release after the outcome": 5,
		"no late steps":             39,
	} {
		_, err := playTxns(seed, rule)
		for err == nil && seed < 3000 {
			seed++
			_, err = playTxns(seed, rule)
		}
		require.Error(t, err, rule)
		_, with := playTxns(seed, "")
		require.NoError(t, with, "seed %d", seed)
		t.Logf("Without %q, seed %d fails: %v", rule, seed, err)
	}
}
