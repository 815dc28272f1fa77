package producers

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// wire makes a batch of one record.
func wire(id int64, h Batch) protocol.Batch {
	r := kmsg.Record{Length: 10, Key: []byte{0, 0, 0, 0}}
	if h.Kind == Commit {
		r.Key[3] = 1
	}
	b := kmsg.RecordBatch{
		FirstOffset: h.Offset, Length: 49 + 11, Magic: 2, Attributes: [...]int16{0, 16, 48, 48}[h.Kind], FirstTimestamp: h.Time,
		ProducerID: id, ProducerEpoch: h.Epoch, FirstSequence: h.Sequence, NumRecords: 1, Records: r.AppendTo(nil),
	}
	return b.AppendTo(nil)
}

func TestM24IDsNeverMeet(t *testing.T) {
	here, there := TagOf("here"), TagOf("there")
	var table Table
	table.Observe(wire(movedID(here.TagID(8), 3), Batch{})) // it left, and wrote at the other site
	seen := map[int64]bool{7: true, here.TagID(7): true, here.TagID(8): true}
	for generation := range int16(20) {
		s := table.FailoverState(here, 1)
		s.Generation, s.Producers = generation, nil
		require.Equal(t, here.TagID(7), s.IDFor(here.TagID(7)))
		for _, id := range []int64{
			s.IDFor(7), s.IDFor(there.TagID(7)), s.IDFor(here.TagID(8)), RewriteID(7, generation), RewriteID(here.TagID(7), generation),
		} {
			require.Positive(t, id)
			require.False(t, seen[id])
			seen[id] = true
		}
	}
	require.Less(t, ClusterTag(maxClusterTag).TagID(1<<numberBits-1), int64(1)<<53)
	require.Equal(t, there.TagID(7), here.TagID(there.TagID(7)))
	require.EqualValues(t, -1, here.TagID(-1))
}

func TestM24AClusterThatCountsAnewGivesOtherIDs(t *testing.T) {
	home, seen := TagOf("here"), map[int64]bool{}
	wraps := [16]byte{8: 0xbf, 11: 0xff, 12: 0xff, 13: 0xff, 14: 0xff, 15: 0xf0}
	for _, ledger := range [][16]byte{{8: 0x80, 11: 3}, {8: 0x80, 12: 7}, wraps} {
		for number := range int64(1000) {
			id := home.TagID(ShiftID(number, ledger))
			require.True(t, home.issued(id))
			require.Equal(t, id, ShiftID(id, ledger), "a Lockstep in front of another leaves the id alone")
			seen[id] = true
		}
	}
	require.Len(t, seen, 3000)
	require.EqualValues(t, -1, ShiftID(-1, wraps))
}

func TestW3Written(t *testing.T) {
	var table Table
	for i := range int32(7) {
		table.Observe(wire(1, Batch{Offset: 100 + int64(i), Sequence: i}))
	}
	offset := func(id int64, h Batch) int64 {
		v, _ := table.FailoverState(1, 106).MirroredOffset(wire(id, h))
		return v
	}
	for sequence, want := range []int64{-1, -1, 102, 103, 104, 105, -1, -1} {
		require.Equal(t, want, offset(1, Batch{Sequence: int32(sequence)}))
	}
	require.EqualValues(t, -1, offset(2, Batch{Sequence: 3}))
	require.EqualValues(t, -1, offset(1, Batch{Sequence: 3, Epoch: 1}))
	require.EqualValues(t, -1, offset(1, Batch{Sequence: 3, Time: 1}), "the sequence has wrapped around")

	table.Observe(wire(-1, Batch{Offset: 104})) // the source lost its end
	require.EqualValues(t, 103, offset(1, Batch{Sequence: 3}))
	require.EqualValues(t, -1, offset(1, Batch{Sequence: 4}))
	table.Reset()
	require.EqualValues(t, -1, offset(1, Batch{Sequence: 3}))
}

func TestW3TableOfAnEarlierOwner(t *testing.T) {
	var earlier Table
	earlier.Observe(wire(1, Batch{Offset: 10}))
	earlier.Observe(wire(2, Batch{Offset: 11, Kind: Transactional}))
	earlier.Observe(wire(1, Batch{Offset: 12, Sequence: 1}))
	for first, batches := range map[int64]int{12: 2, 13: 3, 14: 3} {
		var table Table
		require.Equal(t, first <= 13, table.MergedWith(earlier.Save(), first).set[2] != nil)
		table.Observe(wire(1, Batch{Offset: first, Sequence: 2}))
		both := table.MergedWith(earlier.Save(), 20).set
		require.Len(t, both[1].Batches, batches)
		require.Equal(t, first <= 13, both[2] != nil, "a transaction counts only without a gap")
	}
}

func TestTableIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		write := func(id int64) { table.Observe(wire(id, Batch{Offset: table.next})) }
		for id := range int64(3 * maxProducers) {
			write(id)
			write(0)
			require.LessOrEqual(t, len(table.set), maxProducers)
		}
		require.Len(t, table.set[0].Batches, keptBatches)
		for id := range int64(2) {
			time.Sleep(IdleRetention)
			write(1 + id)
		}
		require.Len(t, table.set, 2)
		b := wire(1, Batch{})
		require.Zero(t, testing.AllocsPerRun(100, func() { b.SetBase(table.next, 0); table.Observe(b) }))
	})
}

func TestW5Recall(t *testing.T) {
	data := func(e int16) Batch { return Batch{Kind: Transactional, Epoch: e} }
	commit := func(e int16) Batch { return Batch{Kind: Commit, Epoch: e, Time: 50} }
	said := func(committed bool, start int64) *CoordinatorState {
		return &CoordinatorState{TransactionalID: "t", Committed: committed, StartMillis: start}
	}
	// The transaction has epoch 5, and each partition stops behind its third batch.
	for name, c := range map[string]struct {
		own  bool
		logs [][]Batch
		said *CoordinatorState
		want Outcome
	}{
		"committed":                   {true, [][]Batch{{data(5), commit(6)}, {data(4), commit(5)}}, nil, Committed},
		"open":                        {true, [][]Batch{{commit(5), data(5)}}, nil, Absent},
		"timed out":                   {true, [][]Batch{{data(5), {Kind: Abort, Epoch: 6}}}, nil, Absent},
		"not mirrored":                {true, [][]Batch{{data(4), commit(5)}}, said(true, 60), Absent},
		"marker behind the end":       {true, [][]Batch{{data(5), data(5), data(5), commit(6)}}, nil, Absent},
		"half of it":                  {true, [][]Batch{{data(5), commit(6)}, {data(5)}}, nil, Unknown},
		"zombie":                      {true, [][]Batch{{commit(6), data(6)}}, nil, Unknown},
		"never seen":                  {true, nil, nil, Unknown},
		"another source's producer":   {true, [][]Batch{{data(5), commit(6)}}, &CoordinatorState{TransactionalID: "u"}, Unknown},
		"resumed: committed":          {false, [][]Batch{{data(5), commit(6)}}, nil, Committed},
		"resumed: half of it":         {false, [][]Batch{{data(5)}, {data(5), commit(6)}}, nil, Unknown},
		"shared: confirmed":           {false, [][]Batch{{data(5), commit(5)}}, said(true, 40), Committed},
		"shared: the source is gone":  {false, [][]Batch{{data(5), commit(5)}}, nil, Unknown},
		"shared: a later one is done": {false, [][]Batch{{data(5), commit(5)}}, said(true, 60), Unknown},
		"shared: a later one is open": {false, [][]Batch{{data(5), commit(5)}}, said(false, 60), Absent},
		"shared: open":                {false, [][]Batch{{commit(5), data(5)}}, nil, Absent},
	} {
		var stops []*FailoverState
		for _, log := range c.logs {
			var table Table
			for i, b := range log {
				b.Offset = int64(i)
				table.Observe(wire(1, b))
			}
			s := table.FailoverState(1, 3)
			s.Producers[1].Coordinator = c.said
			stops = append(stops, s)
		}
		h := ReconstructTxn(slices.Values(stops), Txn{"t", 1, 5, c.own})
		require.Equal(t, c.want, h.Outcome, name)
		if h.Outcome == Unknown && !h.Fenced {
			require.Equal(t, strings.HasSuffix(name, "half of it"), h.CommitMissing, name)
		}
		require.Equal(t, name == "zombie", h.Fenced, name)
		if h.Outcome == Committed {
			require.EqualValues(t, 50, h.CommitMillis, name)
		}
	}
}

// stored pins the form of a note: stored ledgers must stay readable.
const stored = `{"at":"2026-01-02T03:04:05Z","home":9,"lineage":"ab","generation":2,"end":8,"returned":[1],"producers":{"1":{` +
	`"batches":[{"o":1,"t":2,"s":3,"n":4,"e":5,"k":1}],"coordinator":{"id":"t","timeoutMs":6,"committed":true,"startMs":7}}}}`

func FuzzStoredStop(f *testing.F) {
	f.Add(stored)
	f.Add(`{"producers":{"1":null}}`)
	f.Add(`{"producers":{"1":{}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var s FailoverState
		if json.Unmarshal([]byte(text), &s) != nil || s.Producers.Validate() != nil {
			require.NotEqual(t, stored, text)
			return
		}
		s.MirroredOffset(wire(1, Batch{}))
		ReconstructTxn(slices.Values([]*FailoverState{&s}), Txn{ProducerID: 1})
		require.Positive(t, s.IDFor(1))
		again, _ := json.Marshal(s)
		if text == stored {
			require.JSONEq(t, stored, string(again))
		}
	})
}
