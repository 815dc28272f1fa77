package writeback

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

type notes map[string]*ledger.Note

func (n notes) Note(_, id string) *ledger.Note { return n[id] }

// run stores records as one run would.
func (n notes) run(t *testing.T, records ...*kgo.Record) {
	w := NewWritten(n)
	for _, r := range records {
		require.NoError(t, w.Add(r))
	}
	changed := w.changes()
	for _, note := range changed {
		_, err := entryOf(ledger.Topic, note)
		require.NoError(t, err)
		n[note.ID] = note
	}
}

func at(offset, ms int64) *kgo.Record {
	return &kgo.Record{Topic: "orders", Partition: 1, LeaderEpoch: 7, Offset: offset, Timestamp: time.UnixMilli(ms)}
}

func has(t *testing.T, w *Written, r *kgo.Record) bool {
	ok, err := w.Has(r)
	require.NoError(t, err)
	return ok
}

func TestWrittenIsTheUnionOfAllRuns(t *testing.T) {
	stored := notes{}
	want := map[int64]bool{}
	random := rand.New(rand.NewPCG(1, 2))
	record := func(offset int64) *kgo.Record { return at(offset, offset*7919%1000) }
	for range 10 {
		var records []*kgo.Record
		for range 300 {
			offset := random.Int64N(3 * blockSize)
			records, want[offset] = append(records, record(offset)), true
		}
		stored.run(t, records...)
	}
	w := NewWritten(stored)
	for offset := range int64(4 * blockSize) {
		require.Equal(t, want[offset], has(t, w, record(offset)), offset)
	}
}

func TestWrittenTellsHistoriesApart(t *testing.T) {
	stored := notes{}
	stored.run(t, at(9, 100), at(10, 101))
	require.JSONEq(t, `[{"offsets":"AAY=","minTime":100,"maxTime":101}]`,
		string(stored["orders/1/7/0"].Value), "stored ledgers must stay readable")
	stored.run(t, at(8, 900))
	w := NewWritten(stored)
	require.True(t, has(t, w, at(9, 100)))
	require.False(t, has(t, w, at(9, 900)), "the topic was created again")
	other := at(9, 100)
	other.LeaderEpoch++
	require.False(t, has(t, w, other))

	stored["orders/1/7/0"].Value = []byte(`{}`)
	_, err := NewWritten(stored).Has(at(9, 100))
	require.Error(t, err, "an unreadable note must not pass for an empty one")
}

func TestAFullBlockFitsTheLedger(t *testing.T) {
	w := NewWritten(notes{})
	for offset := range int64(blockSize) {
		r := at(offset, 1_800_000_000_000)
		require.NoError(t, w.Add(r))
		w.blocks[keyOf(r)].lastIsOwn = false
	}
	changed := w.changes()
	require.Less(t, len(changed[0].Value), ledger.MaxNoteBytes)
}
