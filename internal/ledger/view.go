package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// ViewOptions configures a [View], an instance's in-memory copy of the ledger. Only Client is required.
type ViewOptions struct {
	// Client says how the destination is reached: seed brokers, TLS, SASL.
	Client []kgo.Opt
	Logger *slog.Logger
	// Topic makes the View read the named topic, whether or not that is the cluster's ledger. This is needed only to move the ledger to its
	// new name.
	Topic string
	// Lease is how long the copy is considered up to date after the ledger was last read to its end. The default is [timing.Lease].
	Lease time.Duration
	// FetchWait is how long a broker may delay a Fetch response when nothing is new, 500 ms by default. The copy of an idle ledger is
	// confirmed as up to date at this interval, so FetchWait must be well below Lease.
	FetchWait time.Duration
	// Guard is a function that checks that an empty ledger is not the replacement of a lost ledger. It is set if clients are served from
	// the View. Guard runs in its own goroutine, and calls markChecked when the check has passed. The View becomes ready only after that
	// call.
	//
	// If the ledger topic is deleted and created again, a View with a Guard never reads the new topic ([View.Gone]).
	Guard func(ctx context.Context, markChecked func())
}

// View is this instance's in-memory copy of the ledger, from which the mirror and the proxy read the shared state. Run keeps the copy up to
// date. Looking up a partition takes no lock and allocates nothing. A process needs only one View.
type View struct {
	opts ViewOptions
	log  *slog.Logger

	index          *partitionIndex
	notes          sync.Map // noteKey → *Note
	notesBySubject sync.Map // subject → *subjectNotes
	version        atomic.Uint64
	freshAt        atomic.Pointer[time.Time] // every ledger partition was read to its end at or after this time
	resumedAt      atomic.Pointer[time.Time] // when reading last resumed after a long interruption, or nil
	serveUntil     atomic.Pointer[time.Time] // the time from which Fresh returns false, or nil for no limit
	// syncedAt is the time of Sync's last successful request for end offsets. The ledger has been read up to those offsets. Unlike freshAt,
	// syncedAt has no effect on [View.Fresh].
	syncedAt   atomic.Pointer[time.Time]
	syncWanted chan struct{} // signalled while a Sync is waiting
	ready      chan struct{} // closed after the first full read
	gone       atomic.Bool
	twoLedgers atomic.Bool // set while both Topic and FormerTopic, the ledger's name in earlier releases, contain a ledger
	name       string      // the ledger topic's name; set once, before located is closed
	located    chan struct{}
	reading    transit.Meter // measures the progress of the fetches

	mu         sync.Mutex // guards the fields below, and writes to the fields above
	changed    chan struct{}
	advanced   chan struct{} // closed and replaced when a ledger partition has been read further
	read       chan struct{} // the channel that nextRead returns
	parts      [Partitions]fetchState
	instances  map[string]*Instance
	settings   map[string]*MirrorSettings
	configs    map[string]*TopicConfigs
	acls       map[string]*ACLs
	unreadable map[string]error // the errors of unreadable entries that belong to no mirrored partition
	// everUnreadable is set once the map unreadable has had an entry. Until then, UnreadableEntries needs no lock, which matters when a
	// thousand partitions fail over at once.
	everUnreadable atomic.Bool
	feeds          map[*ChangeFeed]bool
	switches       switchCache
	trusted        bool
	// topicID is the ledger topic's id. It is nil before the first Metadata response. It is set only in a View from which clients are
	// served ([ViewOptions.Guard]).
	topicID atomic.Pointer[ID]
}

// NewView returns a View, which reads nothing until [View.Run] is called.
func NewView(o ViewOptions) *View {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Lease = cmp.Or(o.Lease, timing.Lease)
	o.FetchWait = cmp.Or(o.FetchWait, 500*time.Millisecond)
	v := &View{
		opts:       o,
		log:        o.Logger,
		index:      newIndex(),
		syncWanted: make(chan struct{}, 1),
		located:    make(chan struct{}),
		ready:      make(chan struct{}),
		changed:    make(chan struct{}),
		advanced:   make(chan struct{}),
		instances:  map[string]*Instance{},
		settings:   map[string]*MirrorSettings{},
		configs:    map[string]*TopicConfigs{},
		acls:       map[string]*ACLs{},
		unreadable: map[string]error{},
		feeds:      map[*ChangeFeed]bool{},
		switches: switchCache{
			proposals:           map[noteKey]int64{},
			acks:                map[string]map[string]SwitchAck{},
			frontDeregisteredAt: map[string]time.Time{},
			changed:             make(chan struct{}),
		},
	}
	for i := range v.parts {
		v.parts[i].reset(0)
	}
	if o.Topic != "" {
		v.setName(o.Topic)
	}
	return v
}

// Follow creates a View, waits until it has read the ledger to its end, and keeps it up to date. The caller must call end, even after an
// error.
func Follow(ctx context.Context, o ViewOptions) (v *View, end func(), err error) {
	v = NewView(o)
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { fail(v.Run(runCtx)) }) // If the topic is not a valid ledger, Run fails, which also ends the wait.
	err = v.WaitReady(ctx)
	if errors.As(err, new(*TopicError)) {
		err = context.Cause(ctx)
	}
	return v, func() {
		stop()
		wg.Wait()
	}, err
}

// ReadOnce reads the ledger to its end, and returns a copy that is no longer updated.
func ReadOnce(ctx context.Context, o ViewOptions) (*View, error) {
	v, end, err := Follow(ctx, o)
	end()
	return v, err
}

// WaitReady waits until the ledger has been read to its end once. Until then, a missing entry may simply be unread.
func (v *View) WaitReady(ctx context.Context) error {
	defer v.reading.Await(ctx).End()
	select {
	case <-v.ready:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("ledger: not read to its end yet: %w", context.Cause(ctx))
	}
}

// Ready reports whether WaitReady would return at once.
func (v *View) Ready() bool {
	select {
	case <-v.ready:
		return true
	default:
		return false
	}
}

// Fresh reports whether the whole ledger was last read to its end less than [ViewOptions.Lease] ago. While Fresh is false, no client may be
// served from this copy of the ledger (H10). After the clock is set back, Fresh is false until the next full read. Time during which the
// machine slept counts as elapsed.
func (v *View) Fresh() bool {
	at := v.freshAt.Load()
	if at == nil {
		return false
	}
	now := time.Now()
	if d := now.Sub(*at); d < 0 || d >= v.opts.Lease {
		return false
	}
	if until := v.serveUntil.Load(); until != nil && (!now.Before(*until) || now.UnixNano() >= until.UnixNano()) {
		return false
	}
	wall := now.UnixNano() - at.UnixNano()
	return wall >= 0 && wall < int64(v.opts.Lease)
}

// ServeUntil sets the time after which Fresh returns false, even if the ledger is still being read. The [Registrar] passes the time that
// this instance has stored in its ledger entry as [Instance.ServesUntil].
func (v *View) ServeUntil(t time.Time) { v.serveUntil.Store(&t) }

// FreshAt returns when this instance last reached the ledger's end, or zero if it never has. The copy of the ledger counts as up to date
// for [ViewOptions.Lease] after that time. FreshAt is meant for messages to people. Code that needs an up-to-date copy calls [View.Sync]
// instead.
func (v *View) FreshAt() time.Time {
	if at := v.freshAt.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// SilentAt returns when the latest long interruption in reading the ledger ended, or zero if there was none. An interruption is long if it
// exceeds [timing.LedgerSilentAfter]. While such an interruption lasts, SilentAt returns the current time.
func (v *View) SilentAt() time.Time {
	if at := v.freshAt.Load(); at != nil && time.Since(*at) > timing.LedgerSilentAfter {
		return time.Now()
	}
	return *cmp.Or(v.resumedAt.Load(), new(time.Time))
}

// TopicsVersion returns a number that rises whenever the set of mirrored topics, or the set of their ids, changes.
func (v *View) TopicsVersion() uint64 { return v.version.Load() }

// Partition returns a mirrored partition's newest snapshot, or nil if the ledger has no state for the partition. Check the snapshot's Err
// first.
func (v *View) Partition(topic string, p int32) *Partition {
	if sl := v.index.slot(topic, p); sl != nil {
		return sl.cur.Load()
	}
	return nil
}

// Command returns the newest command for a partition, or nil. The partition need not have a state in the ledger yet.
func (v *View) Command(topic string, p int32) *Command {
	sl := v.index.slot(topic, p)
	if sl == nil {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return sl.command
}

// HasTopic reports whether any partition of the topic has a state in the ledger, even an unreadable one.
func (v *View) HasTopic(topic string) bool { return v.index.has(topic) }

// HasAnyTopic reports whether the ledger has at least one mirrored topic.
func (v *View) HasAnyTopic() bool { return v.index.topicCount.Load() > 0 }

// Topics returns the mirrored topics in a new map.
func (v *View) Topics() map[string]bool { return v.index.names() }

// TopicByID finds a mirrored topic by its topic id on this cluster, the destination. It uses the ids that are stored in the ledger.
func (v *View) TopicByID(id [16]byte) (string, bool) {
	return v.index.byID(ID(id))
}

// All returns the newest snapshots of all mirrored partitions, sorted by topic and partition.
func (v *View) All() []*Partition {
	var all []*Partition
	for _, topic := range slices.Sorted(maps.Keys(v.Topics())) {
		v.EachOf(topic, func(p *Partition) { all = append(all, p) })
	}
	return all
}

// Each calls f with the newest snapshot of every mirrored partition, in no particular order.
func (v *View) Each(f func(*Partition)) {
	v.index.each(func(sl *partitionSlot) {
		if p := sl.cur.Load(); p != nil {
			f(p)
		}
	})
}

// EachOf calls f with the newest snapshot of each partition of one topic, in order.
func (v *View) EachOf(topic string, f func(*Partition)) {
	t := v.index.topic(topic)
	if t == nil {
		return
	}
	slots := *t.slots.Load()
	for i := range slots {
		if sl := slots[i].Load(); sl != nil {
			if p := sl.cur.Load(); p != nil {
				f(p)
			}
		}
	}
}

// TopicVersion returns a new number whenever the state, the checkpoint or the command of one of a topic's partitions changes, and 0 if
// the ledger has none of these. It takes no lock.
func (v *View) TopicVersion(topic string) uint64 {
	if t := v.index.topic(topic); t != nil {
		return t.version.Load()
	}
	return 0
}

// Instances returns the registered instances, sorted by id.
func (v *View) Instances() []*Instance {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.SortedFunc(maps.Values(v.instances), func(a, b *Instance) int { return cmp.Compare(a.ID, b.ID) })
}

// Instance returns the registered instance with the given id, or nil.
func (v *View) Instance(id string) *Instance {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.instances[id]
}

// UnreadableEntries returns, by key, the errors of the unreadable entries that belong to no mirrored partition. An unreadable entry of a
// mirrored partition appears in [Partition.Err] instead.
func (v *View) UnreadableEntries() map[string]error {
	if !v.everUnreadable.Load() {
		return map[string]error{}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.unreadable)
}

// markUnreadable adds an entry to [View.UnreadableEntries]. The caller holds v.mu.
func (v *View) markUnreadable(key string, err error) {
	v.unreadable[key] = err
	v.everUnreadable.Store(true)
}

// Changed returns a channel that is closed at the next change of any ledger entry. To miss no change, call Changed before reading the
// entries.
func (v *View) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.changed
}

// Position returns the next offset that this instance will read from a ledger partition.
func (v *View) Position(ledgerPartition int32) int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.parts[ledgerPartition].position
}

// WaitFor waits until all entries below offset in a ledger partition have been read, and are visible through the View.
func (v *View) WaitFor(ctx context.Context, ledgerPartition int32, offset int64) error {
	if ledgerPartition < 0 || ledgerPartition >= Partitions {
		return fmt.Errorf("ledger: no partition %d, it has %d", ledgerPartition, Partitions)
	}
	defer v.reading.Await(ctx).End()
	for {
		v.mu.Lock()
		st, moved := &v.parts[ledgerPartition], v.advanced
		pos := st.position
		done := st.loading == nil && st.position >= offset
		v.mu.Unlock()
		if done {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("ledger: partition %d is read to %d, waiting for %d "+
				"(a transaction of another producer left open there would hold it up): %w",
				ledgerPartition, pos, offset, context.Cause(ctx))
		}
	}
}

// decodedEntry is one record that was fetched from the ledger topic and decoded, ready to be applied to the in-memory copy of the ledger.
// It holds either the value or the decoding error.
type decodedEntry struct {
	key    Key
	val    any // a result of Decode; nil for a tombstone
	err    error
	offset int64
}

// readEntry decodes a record of the ledger topic. It returns an error if Lockstep would never write the record's key to ledgerPartition. If
// only the value is unreadable, it sets c.err instead.
func readEntry(ledgerPartition int32, key, value []byte, offset int64) (c decodedEntry, err error) {
	k, err := ParseKey(key)
	if err != nil {
		return decodedEntry{}, err
	}
	if want := k.LedgerPartition(); want != ledgerPartition {
		return decodedEntry{}, fmt.Errorf("ledger entry %q: in partition %d, belongs in %d: not written by lockstep",
			k, ledgerPartition, want)
	}
	if k.Partition >= maxPartition {
		return decodedEntry{}, fmt.Errorf("ledger entry %q: partition number above %d", k, maxPartition)
	}
	c = decodedEntry{key: k, offset: offset}
	c.val, c.err = Decode(key, value)
	return c, nil
}

// apply stores decoded entries in the in-memory copy of the ledger, and makes them visible to readers. The caller holds v.mu.
func (v *View) apply(changes []decodedEntry) {
	if len(changes) == 0 {
		return
	}
	var newSlots []*partitionSlot
	added := map[string]*partitionSlot{}
	touched := map[*partitionSlot]bool{} // true if more than the checkpoint changed
	for _, c := range changes {
		if c.key.Kind.isGlobal() {
			v.applyGlobal(c)
			continue
		}
		sl := v.index.slot(c.key.Topic, c.key.Partition)
		name := PartitionKey(c.key.Topic, c.key.Partition)
		if sl == nil {
			sl = added[name]
		}
		if sl == nil {
			if c.val == nil && c.err == nil {
				continue
			}
			sl = &partitionSlot{
				topic:           c.key.Topic,
				partition:       c.key.Partition,
				ledgerPartition: c.key.LedgerPartition(),
				local:           newLocalState(),
			}
			added[name] = sl
			newSlots = append(newSlots, sl)
		}
		if c.err != nil && !errors.As(c.err, new(*LostError)) {
			// A LostError means that the partition's state was lost together with an earlier ledger. It is not logged here, because the
			// code that detects that loss already logs the affected topics.
			v.log.Error("ledger entry can't be read", "topic", c.key.Topic, "partition", c.key.Partition, "offset", c.offset, "err", c.err)
		}
		switch val := c.val.(type) {
		case *PartitionState:
			sl.setState(val, c.err)
			sl.stateOffset = c.offset
			if val.State == epoch.StateLogAlignment || val.State == epoch.StateULERecovery || v.Detachment(val.Topic).PauseWrites {
				st := &v.parts[c.key.LedgerPartition()]
				st.ackRequiredOffset = max(st.ackRequiredOffset, c.offset)
			}
		case *Checkpoint:
			sl.setCheckpoint(val, c.err)
		case *Command:
			sl.setCommand(val, c.err)
		default: // an unreadable entry or a tombstone
			switch c.key.Kind {
			case KindCheckpoint:
				sl.setCheckpoint(nil, c.err)
			case KindCommand:
				sl.setCommand(nil, c.err)
			default:
				sl.setState(nil, c.err)
				sl.stateOffset = c.offset
			}
		}
		touched[sl] = touched[sl] || c.key.Kind != KindCheckpoint
	}
	v.publish(newSlots, touched)
}

// publish makes new snapshots of the changed partitions visible to readers. It updates the partitions before the set of topics, so that a
// visible topic always has its partitions.
func (v *View) publish(add []*partitionSlot, touched map[*partitionSlot]bool) {
	before := make(map[*partitionSlot]*Partition, len(touched))
	for sl := range touched {
		before[sl] = sl.cur.Load()
		sl.publish()
	}
	for _, sl := range add {
		v.index.add(sl)
	}
	topicsChanged := false
	for sl, was := range before {
		topicsChanged = v.index.update(sl, was, sl.cur.Load()) || topicsChanged
	}
	for sl := range touched {
		if sl.cur.Load() == nil {
			v.index.dropIfEmpty(sl.topic)
		}
	}
	if topicsChanged {
		v.version.Add(1)
	}
	for f := range v.feeds {
		f.add(touched)
	}
	close(v.changed)
	v.changed = make(chan struct{})
}

func topicID(p *Partition) ID {
	if lost := p.Lost(); lost != nil {
		// The partition's state was lost together with an earlier ledger. Its topic id is still needed, because a Fetch may identify the
		// topic only by that id.
		return lost.TopicID
	}
	if p == nil || p.Record == nil {
		return ID{}
	}
	return p.Record.TopicID
}

// updateFreshness recomputes when all ledger partitions were last read to their ends. It stores nil if the copy of the ledger must not be
// used, so that no client is served from it. The caller holds v.mu.
func (v *View) updateFreshness() {
	oldest := v.parts[0].endAt
	for i := range v.parts {
		if at := v.parts[i].endAt; at.Before(oldest) {
			oldest = at
		}
	}

	switch {
	case oldest.IsZero():
		v.freshAt.Store(nil) // A ledger partition has not been read to its end yet, so entries may be missing.
		return
	case v.opts.Guard != nil && !v.trusted:
		// The ledger may be an empty replacement of a lost ledger, and mirrored topics would then look like ordinary topics.
		// ViewOptions.Guard has yet to rule that out.
		v.freshAt.Store(nil)
		return
	case v.checkUsable() != nil:
		// The ledger's topic is gone, or the cluster has two ledger topics, as it does while the ledger is renamed. The copy can't be
		// trusted in either case.
		v.freshAt.Store(nil)
		return
	}

	if was := v.freshAt.Load(); was != nil && oldest.Sub(*was) > timing.LedgerSilentAfter {
		// Reading has resumed after a long interruption, which [View.SilentAt] must report. Store resumedAt before freshAt. Otherwise a
		// concurrent SilentAt could see a recent freshAt with the old resumedAt, and miss the interruption.
		v.resumedAt.Store(new(time.Now()))
	}
	v.freshAt.Store(&oldest)
	v.wakeSyncs()
	select {
	case <-v.ready:
	default:
		close(v.ready)
	}
}
