package late

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

type noNotes struct{}

func (noNotes) Note(string, string) *ledger.Note { return nil }

// sent is a batch on the source. All records look alike, so only the model can tell them apart.
type sent struct {
	memlog.Batch
	offset int64
	txn    *txn
	here   bool
}

type txn struct {
	epoch.Txn
	marker    int64 // -1 while it is open
	committed bool
}

// failedOver is a source that goes on after a failover, and the cluster that clients have moved to.
type failedOver struct {
	source, here memlog.Log
	batches      []*sent
	open         map[int64]*txn
	sequences    map[int64]int32

	fork    int64
	leftOut []epoch.Txn
	written *writeback.Written
	done    latenote.Appended
}

func (w *failedOver) write(producer int64, n int) {
	b := &sent{
		Batch: memlog.Batch{
			Records:  slices.Repeat([]memlog.Record{{Key: "k", Value: "v"}}, n),
			Time:     1000,
			Producer: producer,
			Sequence: w.sequences[producer],
		},
	}
	b.Idempotent, b.Transactional = producer == 1 || producer == 2, producer > 2
	b.offset = w.source.Append(b.Bytes())
	w.sequences[producer] += int32(n)
	if b.Transactional {
		if w.open[producer] == nil {
			w.open[producer] = &txn{Txn: epoch.Txn{Producer: producer, First: b.offset}, marker: -1}
		}
		b.txn = w.open[producer]
	}
	w.batches = append(w.batches, b)
}

func (w *failedOver) act(t *rapid.T) {
	switch producer := rapid.Int64Range(0, 4).Draw(t, "producer"); {
	case w.open[producer] != nil && rapid.Bool().Draw(t, "ends"):
		x := w.open[producer]
		x.committed = rapid.Bool().Draw(t, "commit")
		x.marker = w.source.Append(memlog.Marker(producer, x.committed))
		delete(w.open, producer)
	default:
		w.write(producer, rapid.IntRange(1, 3).Draw(t, "records"))
	}
}

func (w *failedOver) stop() {
	w.fork = w.source.End
	for _, b := range w.batches {
		b.here = b.txn == nil || b.txn.marker >= 0
		if !b.here && b.offset == b.txn.First {
			w.leftOut = append(w.leftOut, b.txn.Txn)
		}
	}
}

// move lets an idempotent producer come here. It repeats its last batches, and goes on with new ones.
func (w *failedOver) move(producer int64, repeats int) {
	var own []*sent
	for _, b := range w.batches {
		if b.Producer == producer && !b.here {
			own = append(own, b)
		}
	}
	next := memlog.Batch{
		Records:    []memlog.Record{{Key: "k", Value: "v"}},
		Time:       1000,
		Idempotent: true,
		Producer:   producer,
		Sequence:   w.sequences[producer],
	}
	visitor := func(b memlog.Batch) protocol.Batch {
		b.Producer = (&producers.FailoverState{}).MovedID(producer)
		return b.Bytes()
	}
	for _, b := range own[max(len(own)-repeats, 0):] {
		w.here.Append(visitor(b.Batch))
		b.here = true
	}
	w.here.Append(visitor(next))
	w.sequences[producer]++
}

// loseTail drops the source's last batch, if it is late and has no transaction, under a new leader.
func (w *failedOver) loseTail() {
	n := len(w.batches) - 1
	lateAndPlain := n >= 0 && w.batches[n].txn == nil && w.batches[n].offset >= w.fork
	if lateAndPlain && w.batches[n].offset == w.source.All[len(w.source.All)-1].BaseOffset() {
		w.source.All = w.source.All[:len(w.source.All)-1]
		w.source.End = w.batches[n].offset
		w.batches = w.batches[:n]
	}
	w.source.Epoch++
}

// late checks the diverged records against the model, and takes them over if it appends.
func (w *failedOver) late(t *rapid.T, appends bool) {
	ctx, key := context.Background(), partkey.Of("t", 0)
	g := Range{
		Topic:         "t",
		divergeOffset: w.fork,
		openTxns:      w.leftOut,
		readProgress:  func() (latenote.Appended, error) { return w.done, nil },
	}
	g.setOffsets(&sourceSnapshot{
		start: offsetMap{key: 0}, high: offsetMap{key: w.source.End},
		meta: kadm.Metadata{Topics: kadm.TopicDetails{"t": {Partitions: kadm.PartitionDetails{0: {LeaderEpoch: w.source.Epoch}}}}},
	}, 0)
	require.NoError(t, g.Err)
	require.NoError(t, g.scanSource(ctx, &w.source, w.written))
	require.NoError(t, g.scan.retries.Search(ctx, &w.here, nil))
	var got, want []string
	require.NoError(t, g.each(ctx, w.written, func(r writeback.Record, is recordStatus) error {
		if is == missing {
			got = append(got, fmt.Sprintf("%d in %d", r.Offset, commitOf(r.Producer)))
		}
		if is == writtenBack || !appends {
			return nil
		}
		return w.written.Add(r.Record)
	}))
	for _, b := range w.batches {
		if !b.here && (b.txn == nil || b.txn.committed) {
			for i := range b.Records {
				var commit int64
				if b.txn != nil {
					commit = b.txn.marker
				}
				want = append(want, fmt.Sprintf("%d in %d", b.offset+int64(i), commit))
			}
			b.here = appends
		}
	}
	require.Equal(t, want, got)
	if appends {
		w.done.Next = g.scan.decidedBelow
	}
}

func commitOf(p *writeback.Producer) int64 {
	if p == nil {
		return 0
	}
	return p.Commit
}

// Every committed record that the source shows is here or late, never both, however often they are appended.
func TestLateOrHere(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		w := &failedOver{open: map[int64]*txn{}, sequences: map[int64]int32{}, written: writeback.NewWritten(noNotes{})}
		for range rapid.IntRange(0, 8).Draw(t, "before") {
			w.act(t)
		}
		w.stop()
		moved := map[int64]bool{}
		for range 40 {
			switch n := int64(rapid.IntRange(0, 9).Draw(t, "act")); {
			case n == 0:
				w.late(t, true)
			case n <= 2 && !moved[n]:
				moved[n] = true
				w.move(n, rapid.IntRange(0, 3).Draw(t, "repeats"))
			case n == 3:
				w.loseTail()
			default:
				w.act(t)
			}
			w.late(t, false)
		}
	})
}

// A source that fails back in the middle of a run shows this cluster's own records where the late ones were.
func TestFailbackDuringARun(t *testing.T) {
	ctx, written := context.Background(), writeback.NewWritten(noNotes{})
	batch := memlog.Batch{Records: []memlog.Record{{Key: "k", Value: "v"}}, Time: 1000}
	var source memlog.Log
	source.Append(batch.Bytes())
	g := Range{Topic: "t", To: source.End}
	require.NoError(t, g.scanSource(ctx, &source, written))

	source = memlog.Log{Epoch: 1011}
	source.Append(batch.Bytes())
	require.ErrorIs(t, g.each(ctx, written, func(writeback.Record, recordStatus) error { return nil }), errChanged)
	require.ErrorIs(t, g.scanSource(ctx, &source, written), errChanged)
}
