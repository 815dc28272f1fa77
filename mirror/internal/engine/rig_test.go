package engine

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// eachSeed plays a random history for each seed in [from, to). Computing takes no virtual time, so the seed also delays
// packets, which lets requests overtake each other and outlive their sender.
func eachSeed(t *testing.T, from, to uint64, play func(t testing.TB, seed uint64)) {
	for seed := from; seed < to; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			net := simnet.Options{Latency: 50 * time.Microsecond, Jitter: 20 * time.Millisecond, Seed: seed}
			bubble.Run(t, bubble.Options{Net: net}, func(t *bubble.T) { play(t, seed) })
		})
	}
}

// fakeStore is a ledger in memory.
type fakeStore struct {
	mu      sync.Mutex
	parts   map[partkey.Key]*ledger.Partition
	puts    []*ledger.PartitionState
	err     error                                // next Put fails with it
	onPut   func(r *ledger.PartitionState) error // before it is taken in
	waiting func(p *ledger.Partition, all bool) []string
	offset  int64 // of the newest record

	notes    []*ledger.Note // that came with a record
	older    bool           // an instance of an older version runs
	switched ledger.Switch
}

func (s *fakeStore) Partition(topic string, p int32) *ledger.Partition {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts[partkey.Of(topic, p)]
}

func (s *fakeStore) Waiting(p *ledger.Partition, all bool) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == nil {
		return nil
	}
	return s.waiting(p, all)
}

var _ extendedStore = (*fakeStore)(nil)

func (s *fakeStore) HasOlderInstance() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.older
}

func (s *fakeStore) Note(subject, id string) *ledger.Note {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.notes, func(n *ledger.Note) bool { return n != nil && n.Subject == subject && n.ID == id }); i >= 0 {
		return s.notes[i]
	}
	return nil
}

func (s *fakeStore) ClientLocation(string) ledger.ClientLocation {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.switched.ClientLocation()
}

func (s *fakeStore) Put(ctx context.Context, r *ledger.PartitionState) error {
	return s.PutWithNotes(ctx, r, nil)
}

func (s *fakeStore) PutWithNotes(_ context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error {
	s.mu.Lock()
	onPut := s.onPut
	s.mu.Unlock()
	var unknown error
	if onPut != nil {
		if err := onPut(r); errors.Is(err, ledger.ErrUnknownOutcome) {
			unknown = err // it lands
		} else if err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		err := s.err
		s.err = nil
		return err
	}
	k := partkey.Of(r.Topic, r.Partition)
	old := s.parts[k]
	if r.StateEpoch != old.Record.StateEpoch+1 {
		return ledger.ErrConflict
	}
	if err := r.Log.Validate(); err != nil {
		return err
	}
	stored, err := r.Encode()
	if err != nil {
		return err
	}
	read, err := ledger.Decode([]byte(r.Key()), stored)
	if err != nil {
		return err
	}
	c := *r
	c.Causes = read.(*ledger.PartitionState).Causes // as a view shows them
	s.puts = append(s.puts, &c)
	for _, note := range notes {
		if note != nil {
			s.notes = append(s.notes, note)
		}
	}
	s.offset++
	s.parts[k] = &ledger.Partition{
		Topic:        r.Topic,
		Partition:    r.Partition,
		Record:       &c,
		Log:          &c.Log,
		Checkpoint:   old.Checkpoint,
		Command:      old.Command,
		RecordOffset: s.offset,
		Live:         old.Live,
	}
	return unknown
}

func (s *fakeStore) checkpoint(cp ledger.Checkpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := partkey.Of(cp.Topic, cp.Partition)
	n := *s.parts[k]
	n.Checkpoint = &cp
	s.parts[k] = &n
}

// rig is a mirror of topic "t", and those added, between two fake brokers.
type rig struct {
	said       said
	t          testing.TB
	src, dst   *fakeBroker
	store      *fakeStore
	tuning     Tuning
	farAway    time.Duration
	olderProxy bool
	specs      []Spec
	met        *Metrics
	fenced     chan string
	maxFrame   int32 // of the source's responses
	memory     int64
	unlessLost func(context.Context) (context.Context, func())
	// sourceLedger is Options.SourceLedger; nil: the source has none.
	sourceLedger func(ctx context.Context, topic string, partition int32) epoch.SourceRecord

	eng  *Engine
	stop func()

	unanswered atomic.Uint64 // the connections of clients that the source has closed
}

func newRig(t testing.TB, parts int32) *rig {
	t.Helper()
	r := &rig{
		t: t, src: newFakeBroker(t), dst: newFakeBroker(t), fenced: make(chan string, 10), met: NewMetrics(nil),
		store:  &fakeStore{parts: map[partkey.Key]*ledger.Partition{}},
		memory: 64 << 20,
		tuning: Tuning{FetchWaitMax: 50 * time.Millisecond, RetryMin: time.Millisecond, RetryMax: 5 * time.Millisecond, KeepBatches: true},
	}
	r.topic("t", parts)
	t.Cleanup(func() { r.said.tell(t, "the mirror") })
	return r
}

// topic adds a topic to the mirror.
func (r *rig) topic(name string, parts int32) {
	for p := range parts {
		k := partkey.Of(name, p)
		r.specs = append(r.specs, Spec{Topic: name, Partition: p})
		r.store.parts[k] = &ledger.Partition{
			Topic: name, Partition: p, Live: &ledger.LocalState{},
			Record: &ledger.PartitionState{
				Mirror:     "m",
				Topic:      name,
				Partition:  p,
				State:      epoch.StateLogAlignment,
				StateEpoch: 1,
				Lineage:    "l",
				Log:        epoch.Log{},
			},
		}
		r.store.parts[k].Log = &r.store.parts[k].Record.Log
		r.src.with(name, p, func(*fakeLog) {})
		r.dst.with(name, p, func(*fakeLog) {})
	}
}

// start runs an engine, as a new owner does.
func (r *rig) start() {
	out := io.Writer(&r.said)
	if testing.Verbose() {
		out = io.MultiWriter(out, os.Stderr)
	}
	memory := NewMemory(r.memory)
	r.eng = New(Options{
		Mirror: "m",
		Source: (&kconn.Dialer{
			DialFunc: r.src.dial, RequestTimeout: 5 * time.Second, MaxFrame: r.maxFrame, UnansweredClients: r.unanswered.Load,
		}).Init(),
		Dest:  (&kconn.Dialer{DialFunc: r.dst.dial, RequestTimeout: 5 * time.Second}).Init(),
		Store: r.store, Memory: memory, Metrics: r.met, Tuning: r.tuning, distantRTT: r.farAway,
		Logger:        slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug})),
		OnFenced:      func(topic string, _ int32) { r.fenced <- topic },
		SourceLedger:  r.sourceLedger,
		SourceContext: r.unlessLost,
		SplitsTimes:   func() bool { return !r.olderProxy },
	})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = r.eng.Run(ctx) })
	r.meta()
	for _, s := range r.specs {
		r.eng.Add(s)
	}
	eng := r.eng
	var once sync.Once
	r.stop = func() {
		once.Do(func() {
			cancel()
			wg.Wait()
			require.Zero(r.t, memory.Used(), "memory not given back")
			_ = eng
		})
	}
	r.t.Cleanup(r.stop)
}

// meta hands the brokers' metadata to the engine.
func (r *rig) meta() {
	r.eng.SetSource(r.src.cluster())
	r.eng.SetDest(r.dst.cluster())
}

func (r *rig) write(p int32, bs ...rawBatch) {
	r.src.with("t", p, func(l *fakeLog) {
		for _, b := range bs {
			l.append(b.bytes())
			l.epoch = max(l.epoch, b.epoch)
		}
	})
	if r.eng != nil {
		r.meta()
	}
}

// patience bounds the wait for what has to come in the end.
const patience = time.Minute

var eventually = await.Poll{Every: 2 * time.Millisecond, Limit: patience}.Eventually

// reached waits for a position.
func (r *rig) reached(p int32, pos int64) {
	r.t.Helper()
	eventually(r.t, "position", func() bool {
		x := r.eng.Partition("t", p)
		return x != nil && x.Status().Position >= pos && !x.Status().Failed && x.running()
	})
}

func (p *Partition) running() bool {
	return p.pipe.Snapshot().Running
}

// failedWith waits for FAILED with a text in its error.
func (r *rig) failedWith(p int32, text string) string {
	r.t.Helper()
	eventually(r.t, "FAILED", func() bool { return r.eng.Partition("t", p).Status().Failed })
	s := r.eng.Partition("t", p).Status()
	require.Contains(r.t, s.Error, text)
	return s.Error
}

// view is the virtual log as a reader sees it: restored batches.
func (r *rig) view(p int32) []protocol.Batch {
	r.t.Helper()
	l := r.store.Partition("t", p).Log
	require.NotEmpty(r.t, l.Spans)
	w := l.Walk(l.Spans[0].VStart, true)
	r.dst.mu.Lock()
	defer r.dst.mu.Unlock()
	var out []protocol.Batch
	for _, raw := range r.dst.log("t", p).batches {
		b := logread.Header(raw)
		if b.Stamped && b.VCount == 0 {
			n, err := protocol.VirtualCount(raw)
			require.NoError(r.t, err)
			b.VCount = n
		}
		pl, v := w.Next(b)
		if v != epoch.Live || pl.VEnd <= l.Start {
			continue // below the start the leader epoch history no longer covers them
		}
		x := append(protocol.Batch(nil), raw...)
		if b.Flags&epoch.FlagRenumbered != 0 {
			var err error
			x, err = protocol.Undensify(x, pl.V, pl.Epoch, b.Flags&epoch.FlagLogAppend != 0)
			require.NoError(r.t, err)
		} else if b.Flags&epoch.FlagLogAppend != 0 {
			x.RestoreLogAppend(pl.V, pl.Epoch)
		} else {
			x.Restore(pl.V, pl.Epoch)
		}
		checkShown(r.t, x, l.Chain.At(max(pl.V, l.Chain[0].Start)), l.Shown(raw.PartitionLeaderEpoch()))
		out = append(out, x)
	}
	return out
}

// same demands that the virtual log equals what a read_committed reader of the
// source gets, batch by batch.
func (r *rig) same(p int32) {
	r.t.Helper()
	var want []string
	r.src.mu.Lock()
	l := r.src.log("t", p)
	start := l.start
	var all []byte
	for _, b := range l.batches {
		all = append(all, b...)
	}
	var gone abortedList // those that ended below the start are no longer listed
	for i, a := range l.aborted {
		if len(l.abortedEnd) == 0 || l.abortedEnd[i] >= l.start {
			gone = append(gone, a)
		}
	}
	chunks.Walk(&chunks.Cursor{Epoch: -1}, -1, all, gone, func(c chunks.Chunk) {
		if c.Batch != nil {
			want = append(want, text(r.t, c.Batch))
		}
	})
	r.src.mu.Unlock()
	var got []string
	for _, b := range r.view(p) {
		if b.NextOffset() > start { // retention there does not remove it here
			got = append(got, text(r.t, b))
		}
	}
	if !r.tuning.KeepBatches { // where a batch ends is not kept
		want, got = recordTexts(want, start), recordTexts(got, start)
	}
	require.Equal(r.t, want, got)
}

// recordTexts takes the texts of batches apart, from offset start on.
func recordTexts(batches []string, start int64) (out []string) {
	for _, b := range batches {
		words := strings.Fields(b)
		for _, w := range words[1 : len(words)-1] {
			offset, _, _ := strings.Cut(w, ":")
			if n, err := strconv.ParseInt(offset, 10, 64); err != nil || n >= start {
				out = append(out, words[0]+w)
			}
		}
	}
	return out
}

// text is all that a reader sees of a batch.
func text(t testing.TB, b protocol.Batch) string {
	s := append(strconv.AppendInt(nil, int64(b.PartitionLeaderEpoch()), 10), '@')
	if err := protocol.Records(b, func(rv protocol.RecordView) bool {
		s = strconv.AppendInt(append(s, ' '), b.BaseOffset()+int64(rv.OffsetDelta), 10)
		if len(rv.Value) >= farRecord { // texts of many megabytes are slow to split
			rv.Value = strconv.AppendUint(nil, uint64(crc32.ChecksumIEEE(rv.Value)), 16)
		}
		s = append(append(append(append(s, ':'), rv.Key...), '='), rv.Value...)
		s = strconv.AppendInt(append(s, ','), b.Timestamp(rv), 10)
		return true
	}); err != nil {
		t.Fatal(err)
	}
	return string(strconv.AppendInt(append(s, " ..."...), b.NextOffset(), 10))
}

// checkShown checks a batch that readers get. chain is the epoch that the leader epoch history has for it, and shown the leader's. Waits
// call it thousands of times, and each call of package require walks the stack.
func checkShown(t testing.TB, b protocol.Batch, chain, shown int32) {
	switch e := b.PartitionLeaderEpoch(); {
	case !b.CheckCRC():
		t.Fatalf("the batch at %d has a wrong CRC", b.BaseOffset())
	case e != chain:
		t.Fatalf("the batch at %d has epoch %d, and the chain says %d", b.BaseOffset(), e, chain)
	case e > shown:
		t.Fatalf("the batch at %d has epoch %d, and the epoch shown is only %d", b.BaseOffset(), e, shown)
	}
}

var errLedgerDown = errors.New("ledger down")
