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
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// With same_offsets, package fill advances a log to the source's offsets before the first record is mirrored. The log is filled again if
// mirroring must start over because the source's retention has overtaken the copy. A fill runs in short steps, so that the partition can
// apply commands in between.

const (
	fillStepTime         = time.Second
	fillProgressInterval = 3 * time.Second // minimum time between two ledger writes of a fill's progress
	// fillSlotTimeout is how long a partition that pauses between two steps still counts against the limit on unfinished fills. Without
	// this timeout, a fill that a command has ended would count for ever.
	fillSlotTimeout = 10 * time.Second
	// topicCheckTTL is how long the partitions of a topic share the result of one [topicCheck].
	topicCheckTTL = time.Minute
)

// FillOptions holds the Kafka clients and the settings that an engine needs for fills. A fill advances a new partition to the source's
// offsets, by writing and deleting empty records. The engine also uses the options to store in the ledger where an empty log starts.
type FillOptions struct {
	View   *ledger.View
	Writer *ledger.Writer
	Dest   *conns.Clients
	// Source is the client for the source cluster. It is nil unless new logs are filled. If Source is set, [Options].Configs is required.
	Source *kgo.Client
	// Room is how many offsets a log is filled beyond the source's end. Each hole takes an offset on the source but none on the
	// destination. The extra offsets keep the destination broker's offsets from falling behind the source's. Room applies if the topic
	// already has holes, or matches RoomFor.
	Room    int64
	RoomFor *topicrules.TopicFilter // may be nil
	// MayRecopy allows the engine to empty a copy, fill it further, and mirror it again (detach_recopy.go). That is needed when the
	// source's log gets its first holes, and the fill has left no spare offsets for them. Holes are not copied, so the destination broker's
	// offsets then fall behind the source's.
	MayRecopy bool
}

// fillScheduler runs the fills of one engine's partitions. It plans each fill, limits how many partitions are filled at once, and stores
// their progress in the ledger.
type fillScheduler struct {
	FillOptions
	limits [priority.Levels]fillLimits
	checks sync.Map // topicCheckKey → *topicCheck
}

// fillLimits is a set of semaphores that limit how many fills of one priority run at the same time. Each semaphore has fill.MaxConcurrent
// slots.
type fillLimits struct {
	steps chan struct{}
	// short and long limit the number of unfinished fills, separately for fills below and from fill.LongFillOffsets on. An unfinished fill
	// uses disk space, because the brokers free its last segment of empty records only when the fill is done.
	short, long chan struct{}
}

func newFillScheduler(o *FillOptions) *fillScheduler {
	if o == nil {
		return nil
	}
	f := &fillScheduler{FillOptions: *o}
	some := func() chan struct{} { return make(chan struct{}, fill.MaxConcurrent) }
	for i := range f.limits {
		f.limits[i] = fillLimits{some(), some(), some()}
	}
	return f
}

// topicCheck is the cached result of a query that decides how a topic is filled. The topic's partitions share it. For a compacted topic,
// the result says whether the destination allows a fill at all. For any other topic, it says whether the source's log has holes, in which
// case the fill adds spare offsets.
type topicCheck struct {
	lock  ctxsync.Lock
	at    time.Time
	found bool
}

// fillState is the progress of one partition's fill. A fill runs in short steps, and the partition keeps this state from one step to the
// next.
type fillState struct {
	first    *fill.FirstBatch // the source's batch at the offset start
	start    int64
	storedAt time.Time
	slot     fillSlot
	// discard is the offset below which the fill may delete mirrored records. It is set if a partition was mirrored before, and is filled
	// again because its mirroring starts over.
	discard int64
	round   int16
	// lastSuccess is when a step last ended without an error, in Unix nanoseconds. Other goroutines read it.
	lastSuccess atomic.Int64
}

// inProgress reports whether the partition is being filled, or is waiting for other partitions' fills. The partition copies no records
// meanwhile.
func (s *fillState) inProgress() bool {
	return time.Since(time.Unix(0, s.lastSuccess.Load())) < fillSlotTimeout
}

// fillSlot is a partition's slot in a semaphore that limits the number of unfinished fills. The partition keeps the slot between the steps
// of its fill, and loses the slot if the next step doesn't follow in time.
type fillSlot struct {
	sem  chan struct{}
	idle *time.Timer // releases the slot; nil during a step, and if no slot is held
}

// acquire reports whether the partition may go on with its fill. sem is the semaphore that limits the number of unfinished fills. A
// partition that has no slot left from its previous step waits briefly for a new one.
func (s *fillSlot) acquire(ctx context.Context, sem chan struct{}) bool {
	kept := s.idle != nil && s.idle.Stop()
	s.idle = nil
	if !kept {
		s.sem = sem
	}
	return kept || tryAcquire(ctx, sem)
}

// endStep ends a step of the fill. If keep is true, the slot stays reserved for fillSlotTimeout. Otherwise the slot is released.
func (s *fillSlot) endStep(keep bool) {
	sem := s.sem
	if keep {
		s.idle = time.AfterFunc(fillSlotTimeout, func() { <-sem })
	} else {
		<-sem
	}
}

// tryAcquire takes a slot in the semaphore sem, and reports whether it succeeded. It waits at most fillStepTime, because a waiting
// partition can't apply commands such as a failover.
func tryAcquire(ctx context.Context, sem chan struct{}) bool {
	wait := time.NewTimer(fillStepTime)
	defer wait.Stop()
	select {
	case sem <- struct{}{}:
		return true
	case <-wait.C:
	case <-ctx.Done():
	}
	return false
}

// appliesTo reports whether new partitions of a topic are filled.
func (f *fillScheduler) appliesTo(topic string) bool {
	return f != nil && f.Source != nil && !ledger.IsDrillTopic(topic)
}

func (f *fillScheduler) noteOf(p *Partition) *ledger.Fill {
	if f == nil {
		return nil
	}
	return f.View.Fill(p.topic, p.partition)
}

// checkTopic returns the cached result of query for the partition's topic. It calls query if the result is older than topicCheckTTL.
func (f *fillScheduler) checkTopic(ctx context.Context, p *Partition, query func() (bool, error)) (bool, error) {
	shared, _ := f.checks.LoadOrStore(topicCheckKey{p.topic, p.compacted}, &topicCheck{})
	check := shared.(*topicCheck)
	if err := check.lock.Acquire(ctx); err != nil {
		return false, err
	}
	defer check.lock.Release()
	if time.Since(check.at) > topicCheckTTL {
		found, err := query()
		if err != nil {
			return false, err
		}
		check.at = time.Now()
		check.found = found
	}
	return check.found, nil
}

// topicCheckKey is the key under which the result of a topic's check before a fill is cached: the topic's name, and whether the topic is
// compacted.
type topicCheckKey struct {
	topic     string
	compacted bool
}

// allowed reports whether the destination allows a new partition to be filled. Filling a compacted topic changes its cleanup policy, which
// some hosted Kafka services forbid.
func (f *fillScheduler) allowed(ctx context.Context, p *Partition) (bool, error) {
	if !p.compacted || f.noteOf(p) != nil {
		return true, nil
	}
	return f.checkTopic(ctx, p, func() (bool, error) {
		err := fill.TryPolicy(ctx, f.Dest.For(ctx), p.topic)
		if brokerprobe.Refused(err) {
			p.slog.Warn("same_offsets can't apply to the topic, because the destination doesn't let its filler be deleted: "+
				"it is mirrored without a fill, and a detach translates its offsets", "err", err)
			return false, nil
		}
		return err == nil, err
	})
}

// room returns the number of spare offsets that a partition's fill adds beyond the source's end. Holes are not copied, so each hole takes
// an offset on the source but none on the destination. The spare offsets keep the destination broker's offsets from falling behind the
// source's, which same_offsets must prevent.
func (f *fillScheduler) room(ctx context.Context, p *Partition) (int64, error) {
	// A compacted topic will get holes, and so will the topics that the operator has listed in RoomFor. Both get spare offsets without a
	// search for holes.
	if p.compacted || (f.RoomFor != nil && f.RoomFor.Match(p.topic)) {
		return f.Room, nil
	}
	if f.View.LackedRoom(p.topic) {
		// An earlier fill of this topic had too few spare offsets, so the topic is known to get holes. The search below reads only samples,
		// and could miss them.
		return f.Room, nil
	}
	switch holes, err := f.checkTopic(ctx, p, func() (bool, error) { return fill.HasHoles(ctx, f.Source, p.topic) }); {
	case err != nil:
		return 0, fmt.Errorf("look for holes in the source's log: %w", err)
	case holes:
		return f.Room, nil
	}
	return 0, nil
}

// plan returns the ledger note that describes the fill of a log that is to begin at the source offset start.
func (f *fillScheduler) plan(ctx context.Context, p *Partition, start int64) (note ledger.Fill, err error) {
	if was := f.noteOf(p); was != nil {
		note = *was
	} else {
		note.Room, err = f.room(ctx, p)
		if err != nil {
			return note, err
		}
	}
	if p.filling.first == nil || p.filling.start != start {
		first, err := fill.FirstBatchAt(ctx, f.Source, p.topic, p.partition, start)
		if err != nil && !errors.Is(err, kerr.OffsetOutOfRange) {
			// OFFSET_OUT_OF_RANGE is ignored, because the mirror's own fetch will get that error too.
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

// advance performs one step of the fill for a log whose end offset is end. It returns the log's new end offset.
func (f *fillScheduler) advance(ctx context.Context, p *Partition, id ledger.ID, start, end int64) (_ int64, done bool, err error) {
	note, err := f.plan(ctx, p, start)
	if err != nil {
		return end, false, err
	}
	note.TopicID = id
	note.Reached = min(end, note.Target)
	// The ledger note contains the fill's target and progress. The note must be stored before any empty record is written.
	if was := f.noteOf(p); p.filling.noteDue(was, note) {
		if err := f.Writer.PutNotes(ctx, ledger.FillNote.New(ledger.PartitionKey(p.topic, p.partition), note)); err != nil {
			return end, false, err
		}
		p.filling.storedAt = time.Now()
		if end < note.Target && (was == nil || was.Target != note.Target) {
			p.slog.Info("filling", "from", end, "to", note.Target, "room", note.Room)
		}
	}
	if end >= note.Target {
		return end, true, nil
	}
	defer func() {
		if err == nil { // Clear an earlier error. A fill can take hours, and the status would show the error for all that time.
			p.pipe.SetError("", false)
			p.filling.lastSuccess.Store(time.Now().UnixNano())
		}
	}()
	limits := f.limits[priority.Of(ctx)]
	slots := limits.short
	if note.Target-end >= fill.LongFillOffsets {
		slots = limits.long
	}
	if !p.filling.slot.acquire(ctx, slots) {
		return end, false, ctx.Err()
	}
	defer func() { p.filling.slot.endStep(!done && err == nil) }() // a partition that fails must not block the others
	if !tryAcquire(ctx, limits.steps) {
		return end, false, ctx.Err()
	}
	defer func() { <-limits.steps }()
	log := fill.Partition{
		Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition, Round: p.filling.round, DiscardBelow: p.filling.discard,
		NoTimestamp: p.filling.first.NoTimestamp, RollSegment: !p.filling.first.Definite,
	}
	if p.WaitingFailover() == nil && !p.pipe.Held() {
		log.Limit = &p.eng.workers.Limit
	}
	end, err = log.Advance(ctx, note.Target, fillStepTime)
	if errors.Is(err, kerr.PolicyViolation) {
		// A compacted topic needs a temporary cleanup.policy that allows the fill's empty records to be deleted. The config sync has yet to
		// set it.
		p.eng.Configs.SyncSoon()
	}
	return end, err == nil && end >= note.Target, err
}

// noteDue reports whether note must be written to the ledger. stored is the fill's current note in the ledger, and may be nil.
func (s *fillState) noteDue(stored *ledger.Fill, note ledger.Fill) bool {
	switch {
	case stored == nil:
		return true
	case *stored == note:
		return false
	case stored.Target != note.Target:
		return true // The fill's target offset has changed.
	}
	// If only the progress has changed, the note is written every few seconds.
	return time.Since(s.storedAt) > fillProgressInterval
}

// onlyFiller deletes the empty records that an interrupted fill has left in a log that was never mirrored. It returns the log's end offset.
// ok is false if the log has had no fill, or contains other records.
func (p *Partition) onlyFiller(ctx context.Context, rec *ledger.PartitionState) (end int64, ok bool, err error) {
	f := p.eng.fills
	if rec.Log.Open() != nil || f.noteOf(p) == nil {
		return 0, false, nil
	}
	end, err = fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition}.Clear(ctx)
	if errors.Is(err, fill.ErrForeign) {
		return 0, false, nil
	}
	return end, err == nil, err
}

// fillNewLog performs one step of a new log's fill. It reports whether mirroring can now begin at the source offset start.
func (p *aligning) fillNewLog(ctx context.Context, al *epoch.Alignment, start int64, id ledger.ID) (done bool, err error) {
	f := p.eng.fills
	if al.Book.Log.Open() != nil || !f.appliesTo(p.topic) {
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
	if known != id {
		// Before the fill writes anything, store the destination's topic id in the ledger. Without that id, the task that syncs topics
		// would mistake the fill's records for a client's.
		return false, p.put(ctx, func(r *ledger.PartitionState) { r.TopicID = id })
	}
	al.Local.PEnd, done, err = f.advance(ctx, p.Partition, id, start, al.Local.PEnd)
	if err != nil {
		al.Local = nil
	}
	return done, err
}

// fillEmptiedLog performs one step of a fill when mirroring must start over, because the source has deleted all records that the copy
// contains. start is the source offset at which mirroring will resume. The result says whether it can resume now.
//
// If a failback has hidden diverged records in the log, there is no fill, because a fill would delete them. The broker's offsets then
// differ from the source's.
func (p *recovering) fillEmptiedLog(ctx context.Context, rec *ledger.PartitionState, start int64) (done bool, err error) {
	f := p.eng.fills
	switch {
	case !f.appliesTo(p.topic) || f.noteOf(p.Partition) == nil:
		return true, nil // The topic is not filled, or this log never was. Mirroring can resume at once.
	case p.compacted:
		// Brokers may refuse to delete the fill's records in a compacted topic, so a compacted log is filled only when it is new.
		return true, nil
	case rec.Cut != nil && rec.Cut.End > rec.Cut.From:
		return true, nil // The fill would delete the diverged records that a failback has truncated.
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
		// The fill will delete all records below the offset end. Another instance must not have taken the partition over and written some
		// of them. This ledger write rules that out, because it succeeds only if the partition is still assigned to this instance.
		if err := p.put(ctx, func(*ledger.PartitionState) {}); err != nil {
			return false, err
		}
		p.filling.round = round
		p.filling.discard = end
		return false, nil
	}
	_, done, err = f.advance(ctx, p.Partition, rec.TopicID, start, end)
	if errors.Is(err, fill.ErrForeign) {
		p.filling.round = 0 // A delayed write for the old log has arrived, or another instance has taken the partition over.
	}
	return done, err
}

// primeEmptyLog writes and deletes one empty record in the destination's log, so that producers can move there. From Kafka 4.5 on, a log
// that has never had a record accepts only sequence number 0 from an unknown producer (KAFKA-15591, W20). librdkafka treats the refusal as
// fatal.
//
// The write is needed if all of the source's records were deleted or aborted, so that none was copied. A failover tries it only once, and
// goes on even if it fails. The result says whether the failover must read the log again.
func (p *stopping) primeEmptyLog(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState) bool {
	switch {
	case p.eng.fills == nil || p.primed:
		return false // This engine can't write empty records, or this failover has tried already.
	case p.compacted:
		return false // Brokers may refuse to delete the empty record in a compacted topic.
	case st.Read == nil || st.Read.PEnd > 0:
		return false // The failover has not read the log yet, or the broker's end offset shows that the log has had a record.
	case st.Book.BeforeCut():
		return false // Mirroring has not begun, so nothing shows that the source has had records.
	}
	start := st.Book.Log.Start
	end := st.Read.Recovered.Position
	if max(start, end) <= 0 {
		return false
	}
	p.primed = true
	st.Read = nil
	if err := p.writePrimer(ctx, rec, start, end); err != nil {
		p.slog.Info("the log has never had a record, so Kafka 4.5 and later will refuse the first batch of a producer that moves here",
			"err", err)
	}
	return true
}

// writePrimer writes and deletes one empty record, so that the broker accepts any sequence number from a producer that moves here. start
// and end are the empty log's offsets as clients see them.
func (p *stopping) writePrimer(ctx context.Context, rec *ledger.PartitionState, start, end int64) error {
	f := p.eng.fills
	if start < end {
		// Store the log start in the ledger first. Otherwise the deletion would move the start that clients see up to end.
		if err := f.Writer.PutNotes(ctx, trimnote.Subject.New(rec.Key(), trimnote.Of(rec, start, 1))); err != nil {
			return err
		}
	}
	_, err := fill.Partition{Client: f.Dest.For(ctx), Topic: p.topic, Partition: p.partition}.Advance(ctx, 1, fillStepTime)
	if err != nil && start < end {
		// The write has failed, so remove the stored log start again. That entry assumes that the broker's first offset holds the empty
		// record, but a client's record may now get that offset.
		return errors.Join(err, f.Writer.PutNotes(ctx, trimnote.Subject.Tombstone(rec.Key())))
	}
	return err
}
