package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// With same_offsets, a log is advanced by package fill before it gets its first span, and again if it begins anew because
// the source's retention has overtaken it. A fill goes in short turns, so that commands are obeyed meanwhile.

const (
	fillTurn  = time.Second
	fillNotes = 3 * time.Second // between two notes of the progress
	// fillIdle is how long a partition keeps its seat between two turns. It may have left the fill for a command.
	fillIdle = 10 * time.Second
	// topicKnown is how long the partitions of a topic share one look at it.
	topicKnown = time.Minute
)

// FillOptions are what an engine needs to write and delete filler, and to note what that does to a log's start.
type FillOptions struct {
	View   *ledger.View
	Writer *ledger.Writer
	Dest   *conns.Clients
	// Source is nil unless new logs are filled. [Options].Configs is then required.
	Source *kgo.Client
	// Room is how many holes a partition may get while it is mirrored, if its topic has some already or matches RoomFor.
	Room    int64
	RoomFor *topicrules.TopicFilter // may be nil
	// Anew allows what detach_recopy.go does.
	Anew bool
}

// filler is what the partitions of one engine share for their fills.
type filler struct {
	FillOptions
	places [priority.Levels]places
	looks  sync.Map // lookKey → *topicLook
}

// places are what the fills of one priority wait for. Each has room for fill.AtOnce.
type places struct {
	turns chan struct{}
	// A partition keeps one of these seats until its fill is done, because the brokers free its last segment only then.
	short, long chan struct{}
}

func newFiller(o *FillOptions) *filler {
	if o == nil {
		return nil
	}
	f := &filler{FillOptions: *o}
	some := func() chan struct{} { return make(chan struct{}, fill.AtOnce) }
	for i := range f.places {
		f.places[i] = places{some(), some(), some()}
	}
	return f
}

// topicLook is the answer to the question that comes before a topic's first fill. For a compacted topic that is whether the
// destination allows one, and for any other whether it has holes.
type topicLook struct {
	turn  turn.Turn
	at    time.Time
	found bool
}

// fillState is what a partition remembers between two turns.
type fillState struct {
	first *fill.First // the source's batch at start
	start int64
	noted time.Time
	seat  seat
	// discard is the end of the log that the fill of a round replaces.
	discard int64
	round   int16
	// well is when a turn has last ended without an error, in Unix nanoseconds. Other goroutines read it.
	well atomic.Int64
}

// getsOn reports whether the partition is being filled, or waits for others that are. Its position stands still meanwhile.
func (s *fillState) getsOn() bool { return time.Since(time.Unix(0, s.well.Load())) < fillIdle }

// seat is a partition's place among the unfinished fills.
type seat struct {
	of   chan struct{}
	idle *time.Timer // gives it up; nil during a turn, and without a seat
}

// take reports whether the partition has kept its seat, or has got one in time.
func (s *seat) take(ctx context.Context, of chan struct{}) bool {
	kept := s.idle != nil && s.idle.Stop()
	s.idle = nil
	if !kept {
		s.of = of
	}
	return kept || enter(ctx, of)
}

// leave ends a turn.
func (s *seat) leave(keep bool) {
	of := s.of
	if keep {
		s.idle = time.AfterFunc(fillIdle, func() { <-of })
	} else {
		<-of
	}
}

// enter takes one of some places. It waits no longer than a turn, because a command may have come.
func enter(ctx context.Context, places chan struct{}) bool {
	wait := time.NewTimer(fillTurn)
	defer wait.Stop()
	select {
	case places <- struct{}{}:
		return true
	case <-wait.C:
	case <-ctx.Done():
	}
	return false
}

// wanted reports whether new partitions of a topic are filled.
func (f *filler) wanted(topic string) bool {
	return f != nil && f.Source != nil && !ledger.IsDrillTopic(topic)
}

func (f *filler) noteOf(p *Partition) *ledger.Fill {
	if f == nil {
		return nil
	}
	return f.View.Fill(p.topic, p.partition)
}

// look returns what ask has lately said about a partition's topic.
func (f *filler) look(ctx context.Context, p *Partition, ask func() (bool, error)) (bool, error) {
	shared, _ := f.looks.LoadOrStore(lookKey{p.topic, p.compacted}, &topicLook{})
	look := shared.(*topicLook)
	if err := look.turn.Take(ctx); err != nil {
		return false, err
	}
	defer look.turn.End()
	if time.Since(look.at) > topicKnown {
		found, err := ask()
		if err != nil {
			return false, err
		}
		look.at = time.Now()
		look.found = found
	}
	return look.found, nil
}

type lookKey struct {
	topic     string
	compacted bool
}

// allowed reports whether a new partition can be filled. Some services never let a topic's policy change.
func (f *filler) allowed(ctx context.Context, p *Partition) (bool, error) {
	if !p.compacted || f.noteOf(p) != nil {
		return true, nil
	}
	return f.look(ctx, p, func() (bool, error) {
		err := fill.TryPolicy(ctx, f.Dest.For(ctx), p.topic)
		if trial.Refused(err) {
			p.slog.Warn("same_offsets can't apply to the topic, because the destination doesn't let its filler be deleted: "+
				"it is mirrored without a fill, and a detach translates its offsets", "err", err)
			return false, nil
		}
		return err == nil, err
	})
}

// room returns how far a partition is filled beyond the source's end. Holes take offsets on the source and none here, so without such room
// the broker's offsets would fall behind the source's.
func (f *filler) room(ctx context.Context, p *Partition) (int64, error) {
	// Compaction will leave holes, and an operator can name other topics that will get some. These need no search for holes.
	if p.compacted || (f.RoomFor != nil && f.RoomFor.Match(p.topic)) {
		return f.Room, nil
	}
	if f.View.LackedRoom(p.topic) { // the samples may miss rare transactions
		return f.Room, nil
	}
	switch holes, err := f.look(ctx, p, func() (bool, error) { return fill.Holes(ctx, f.Source, p.topic) }); {
	case err != nil:
		return 0, fmt.Errorf("look for holes in the source's log: %w", err)
	case holes:
		return f.Room, nil
	}
	return 0, nil
}

// plan returns the note for a log that is to begin at a source offset.
func (f *filler) plan(ctx context.Context, p *Partition, start int64) (note ledger.Fill, err error) {
	if was := f.noteOf(p); was != nil {
		note = *was
	} else {
		note.Room, err = f.room(ctx, p)
		if err != nil {
			return note, err
		}
	}
	if p.filling.first == nil || p.filling.start != start {
		first, err := fill.FirstAt(ctx, f.Source, p.topic, p.partition, start)
		if err != nil && !errors.Is(err, kerr.OffsetOutOfRange) { // the mirror will find that out too
			return note, fmt.Errorf("read the source's first batch: %w", err)
		}
		p.filling.first = &first
		p.filling.start = start
	}
	if note.Room > 0 && note.Target > start {
		return note, nil
	}
	if note.Room > 0 {
		broker, target, err := ask.Leader(ctx, f.Source, p.topic, p.partition)
		if err != nil {
			return note, err
		}
		end, err := logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
		note.Target = end + note.Room
		return note, err
	}
	note.Target = p.filling.first.Base
	return note, nil
}

// advance takes one turn of the fill for a log that ends at end, and returns its new end.
func (f *filler) advance(ctx context.Context, p *Partition, id ledger.ID, start, end int64) (_ int64, done bool, err error) {
	note, err := f.plan(ctx, p, start)
	if err != nil {
		return end, false, err
	}
	note.TopicID = id
	note.Reached = min(end, note.Target)
	// The note is the ledger's entry about the fill, with its target and its progress. It must be stored before any filler is written.
	if was := f.noteOf(p); p.filling.noteDue(was, note) {
		if err := f.Writer.PutNotes(ctx, ledger.FillNote.New(ledger.PartitionKey(p.topic, p.partition), note)); err != nil {
			return end, false, err
		}
		p.filling.noted = time.Now()
		if end < note.Target && (was == nil || was.Target != note.Target) {
			p.slog.Info("filling", "from", end, "to", note.Target, "room", note.Room)
		}
	}
	if end >= note.Target {
		return end, true, nil
	}
	defer func() {
		if err == nil { // a fill can take hours, for which status would show an error of its first moments
			p.pipe.SetError("", false)
			p.filling.well.Store(time.Now().UnixNano())
		}
	}()
	own := f.places[priority.Of(ctx)]
	seats := own.short
	if note.Target-end >= fill.Long {
		seats = own.long
	}
	if !p.filling.seat.take(ctx, seats) {
		return end, false, ctx.Err()
	}
	defer func() { p.filling.seat.leave(!done && err == nil) }() // a partition that fails must not hold the others up
	if !enter(ctx, own.turns) {
		return end, false, ctx.Err()
	}
	defer func() { <-own.turns }()
	log := fill.Partition{
		Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition, Round: p.filling.round, Discard: p.filling.discard,
		Timeless: p.filling.first.Timeless, Seal: !p.filling.first.Sure,
	}
	if p.HeldStop() == nil && !p.pipe.Held() {
		log.Limit = &p.eng.workers.Limit
	}
	end, err = log.Advance(ctx, note.Target, fillTurn)
	if errors.Is(err, kerr.PolicyViolation) {
		p.eng.Configs.SyncSoon() // a compacted topic has yet to get the policy for this
	}
	return end, err == nil && end >= note.Target, err
}

// noteDue reports whether a fill's note must replace the one in the ledger, which may be nil.
func (s *fillState) noteDue(stored *ledger.Fill, note ledger.Fill) bool {
	switch {
	case stored == nil:
		return true
	case *stored == note:
		return false
	case stored.Target != note.Target:
		return true // The fill leads to another offset now.
	}
	// Mere progress is written only now and then.
	return time.Since(s.noted) > fillNotes
}

// onlyFiller deletes what an interrupted fill has left in a log without spans. It returns the log's end, and false if the
// log has had no fill or holds other records.
func (p *Partition) onlyFiller(ctx context.Context, rec *ledger.PartitionState) (end int64, ok bool, err error) {
	f := p.eng.filler
	if rec.Log.Open() != nil || f.noteOf(p) == nil {
		return 0, false, nil
	}
	end, err = fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition}.Clear(ctx)
	if errors.Is(err, fill.ErrForeign) {
		return 0, false, nil
	}
	return end, err == nil, err
}

// filled takes a turn of a new log's fill, and reports whether the log can begin at the source offset start.
func (p *aligning) filled(ctx context.Context, al *epoch.Alignment, start int64, id ledger.ID) (done bool, err error) {
	f := p.eng.filler
	if al.Book.Log.Open() != nil || !f.wanted(p.topic) {
		return true, nil
	}
	if allowed, err := f.allowed(ctx, p.Partition); !allowed {
		return err == nil, err
	}
	p.filling.round = 0
	p.filling.discard = 0
	p.mu.Lock()
	known := p.rec.TopicID
	p.mu.Unlock()
	if known != id { // or the topics' sync would take the filler for somebody's records
		return false, p.put(ctx, func(r *ledger.PartitionState) { r.TopicID = id })
	}
	al.Local.PEnd, done, err = f.advance(ctx, p.Partition, id, start, al.Local.PEnd)
	if err != nil {
		al.Local = nil
	}
	return done, err
}

// refilled takes a turn of the fill for a log that is to begin anew at a source offset, and reports whether it can. The
// source has deleted all that the log holds. Records that a failback has cut are kept for an export, at the cost of the
// offsets.
func (p *recovering) refilled(ctx context.Context, rec *ledger.PartitionState, start int64) (done bool, err error) {
	f := p.eng.filler
	switch {
	case !f.wanted(p.topic) || f.noteOf(p.Partition) == nil:
		return true, nil // The topic gets no fills, or this log has never had one. It can begin at once.
	case p.compacted:
		return true, nil // Brokers may refuse to delete the filler of a compacted topic, so only its new logs are filled.
	case rec.Cut != nil && rec.Cut.End > rec.Cut.From:
		return true, nil // The fill would delete the records that a failback has cut.
	}
	broker, target, err := ask.Leader(ctx, f.Dest.For(ctx), p.topic, p.partition)
	if err != nil {
		return false, err
	}
	end, err := logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
	if err != nil {
		return false, err
	}
	if round := max(rec.Log.LastGen, 1); p.filling.round != round {
		// Only the owner can write the record. So nothing below the end was mirrored by a successor.
		if err := p.put(ctx, func(*ledger.PartitionState) {}); err != nil {
			return false, err
		}
		p.filling.round = round
		p.filling.discard = end
		return false, nil
	}
	_, done, err = f.advance(ctx, p.Partition, rec.TopicID, start, end)
	if errors.Is(err, fill.ErrForeign) {
		p.filling.round = 0 // a write of the old log has landed late, or there is a successor
	}
	return done, err
}

// prime writes and deletes one filler record if the source has had records and none was copied, because they were deleted
// or aborted. From Kafka 4.5 on, a log that never had a record takes only the sequence number 0 from a producer that it
// doesn't know (KAFKA-15591, W20), and librdkafka dies of the refusal. A stop tries once, and goes on in any case. prime
// reports whether the log must be read again.
func (p *stopping) prime(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState) bool {
	switch {
	case p.eng.filler == nil || p.primed:
		return false // This engine writes no filler, or this failover has had its one try.
	case p.compacted:
		return false // Brokers may refuse to delete the filler of a compacted topic.
	case st.Read == nil || st.Read.PEnd > 0:
		return false // The failover has not read the log yet, or the broker's end offset shows that it has had a record.
	case st.Book.BeforeCut():
		return false // Mirroring has not begun, so the log knows of no record of the source.
	}
	start := st.Book.Log.Start
	end := st.Read.Recovered.Position
	if max(start, end) <= 0 {
		return false
	}
	p.primed = true
	st.Read = nil
	if err := p.primeAbove(ctx, rec, start, end); err != nil {
		p.slog.Info("the log has never had a record, so Kafka 4.5 and later will refuse the first batch of a producer that moves here",
			"err", err)
	}
	return true
}

// primeAbove writes and deletes the filler of a log that shows no record between the offsets start and end.
func (p *stopping) primeAbove(ctx context.Context, rec *ledger.PartitionState, start, end int64) error {
	f := p.eng.filler
	if start < end { // the deletion would otherwise move the start shown to the end
		if err := f.Writer.PutNotes(ctx, trimnote.Subject.New(rec.Key(), trimnote.Of(rec, start, 1))); err != nil {
			return err
		}
	}
	_, err := fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition}.Advance(ctx, 1, fillTurn)
	if err != nil && start < end { // a client's record may get the filler's place
		return errors.Join(err, f.Writer.PutNotes(ctx, trimnote.Subject.Tombstone(rec.Key())))
	}
	return err
}
