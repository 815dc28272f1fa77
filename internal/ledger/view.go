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

// ViewOptions configures a [View]. Only Client is required.
type ViewOptions struct {
	// Client says how the destination is reached: seed brokers, TLS, SASL.
	Client []kgo.Opt
	Logger *slog.Logger
	// Topic makes the view read that topic, whether or not it is the cluster's ledger. Only a move needs that.
	Topic string
	// Lease is how long the view counts as fresh after the ledger was read to
	// its end; default [timing.Lease].
	Lease time.Duration
	// FetchWait is how long a broker may hold a fetch when nothing is new, 500 ms by default. The view of an idle
	// ledger is refreshed at this interval, so it must be well below Lease.
	FetchWait time.Duration
	// Guard is set for a view from which clients are served, and runs beside it. The view becomes ready only when Guard
	// has called vouch, because an empty ledger may stand in for a lost one. A guarded view never goes on with another
	// topic of the same name ([View.Gone]).
	Guard func(ctx context.Context, vouch func())
}

// View is this instance's copy of the ledger, which Run keeps current. Looking up a partition takes no lock and
// allocates nothing. A process needs only one View.
type View struct {
	opts ViewOptions
	log  *slog.Logger

	index   *index
	notes   sync.Map // noteKey to *Note
	about   sync.Map // a subject to its *subjectNotes
	version atomic.Uint64
	fresh   atomic.Pointer[time.Time] // every partition was read to its end at or after this
	resumed atomic.Pointer[time.Time] // the end of the last silence; nil: none
	until   atomic.Pointer[time.Time] // not fresh from then on; nil: no bound
	synced  atomic.Pointer[time.Time] // the ends that the leaders had then are reached; it renews no lease
	wanted  chan struct{}             // Sync is waiting
	ready   chan struct{}             // closed after the first full read
	gone    atomic.Bool
	twice   atomic.Bool // the other name holds a ledger too
	name    string      // of the topic; set once, before located is closed
	located chan struct{}
	reading transit.Meter // its fetches

	mu         sync.Mutex // guards the fields below, and writes to those above
	changed    chan struct{}
	moved      chan struct{} // closed and replaced when a position moves
	read       chan struct{} // see nextRead
	parts      [Partitions]follower
	instances  map[string]*Instance
	settings   map[string]*MirrorSettings
	configs    map[string]*TopicConfigs
	acls       map[string]*ACLs
	broken     map[string]error // entries that belong to no mirror partition
	everBroken atomic.Bool      // broken has had an entry; until then, a thousand stops that ask about it need no lock
	feeds      map[*Feed]bool
	switches   switches
	vouched    bool
	topicID    atomic.Pointer[ID] // of the topic that a guarded view reads; nil before the first look
}

// NewView makes a view; nothing is read until [View.Run].
func NewView(o ViewOptions) *View {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Lease = cmp.Or(o.Lease, timing.Lease)
	o.FetchWait = cmp.Or(o.FetchWait, 500*time.Millisecond)
	v := &View{
		opts:      o,
		log:       o.Logger,
		index:     newIndex(),
		wanted:    make(chan struct{}, 1),
		located:   make(chan struct{}),
		ready:     make(chan struct{}),
		changed:   make(chan struct{}),
		moved:     make(chan struct{}),
		instances: map[string]*Instance{},
		settings:  map[string]*MirrorSettings{},
		configs:   map[string]*TopicConfigs{},
		acls:      map[string]*ACLs{},
		broken:    map[string]error{},
		feeds:     map[*Feed]bool{},
		switches: switches{
			proposals: map[noteKey]int64{},
			members:   map[string]map[string]Member{},
			frontLeft: map[string]time.Time{},
			changed:   make(chan struct{}),
		},
	}
	for i := range v.parts {
		v.parts[i].reset(0)
	}
	if o.Topic != "" {
		v.settle(o.Topic)
	}
	return v
}

// Follow waits for a new view to read the ledger to its end, and keeps it current. The caller must call end, also after an error.
func Follow(ctx context.Context, o ViewOptions) (v *View, end func(), err error) {
	v = NewView(o)
	life, stop := context.WithCancel(context.WithoutCancel(ctx))
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { fail(v.Run(life)) }) // a topic that is no ledger ends the wait, too
	err = v.WaitReady(ctx)
	if errors.As(err, new(*TopicError)) {
		err = context.Cause(ctx)
	}
	return v, func() {
		stop()
		wg.Wait()
	}, err
}

// ReadOnce reads the ledger to its end and returns a view that is no longer updated.
func ReadOnce(ctx context.Context, o ViewOptions) (*View, error) {
	v, end, err := Follow(ctx, o)
	end()
	return v, err
}

// WaitReady waits for the first full read. Until then, a missing entry may simply be unread.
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

// Fresh reports whether the whole ledger was read to its end within the lease. Nothing may be served from a view that
// is not fresh (H10). After the clock is set back, Fresh is false until the next full read. Time during which the
// machine slept counts against the lease.
func (v *View) Fresh() bool {
	at := v.fresh.Load()
	if at == nil {
		return false
	}
	now := time.Now()
	if d := now.Sub(*at); d < 0 || d >= v.opts.Lease {
		return false
	}
	if until := v.until.Load(); until != nil && (!now.Before(*until) || now.UnixNano() >= until.UnixNano()) {
		return false
	}
	wall := now.UnixNano() - at.UnixNano()
	return wall >= 0 && wall < int64(v.opts.Lease)
}

// ServeUntil sets the time after which the view is not fresh, even if it keeps reading. The [Registrar] passes the time
// that this instance has promised in its ledger entry.
func (v *View) ServeUntil(t time.Time) { v.until.Store(&t) }

// FreshAt returns when the view last reached the ledger's end, or zero if it never has. The lease counts from then.
// It is for what people are told. To wait for the ledger, use [View.Sync].
func (v *View) FreshAt() time.Time {
	if at := v.fresh.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// SilentAt returns the last time at which the ledger had not been read for [timing.UnheardAfter], or zero. That is now while
// the silence lasts.
func (v *View) SilentAt() time.Time {
	if at := v.fresh.Load(); at != nil && time.Since(*at) > timing.UnheardAfter {
		return time.Now()
	}
	return *cmp.Or(v.resumed.Load(), new(time.Time))
}

// TopicsVersion grows when the set of mirror topics, or of their ids, changes.
func (v *View) TopicsVersion() uint64 { return v.version.Load() }

// Partition returns a mirror partition's newest snapshot, or nil if the ledger has no record of it. Check its Err
// first.
func (v *View) Partition(topic string, p int32) *Partition {
	if sl := v.index.slot(topic, p); sl != nil {
		return sl.cur.Load()
	}
	return nil
}

// Command returns the newest command for a partition, or nil. The partition need not have a record yet.
func (v *View) Command(topic string, p int32) *Command {
	sl := v.index.slot(topic, p)
	if sl == nil {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return sl.command
}

// Topic reports whether a partition of the topic has a record, a broken one
// included.
func (v *View) Topic(topic string) bool { return v.index.has(topic) }

// Any reports whether there is a mirror topic at all.
func (v *View) Any() bool { return v.index.shown.Load() > 0 }

// Topics returns the mirror topics in a new map.
func (v *View) Topics() map[string]bool { return v.index.names() }

// TopicByID finds a mirror topic by its id in this (the destination) cluster,
// as the records have it.
func (v *View) TopicByID(id [16]byte) (string, bool) {
	return v.index.byID(ID(id))
}

// All returns the newest snapshots of all mirror partitions, sorted by topic and partition.
func (v *View) All() []*Partition {
	var all []*Partition
	for _, topic := range slices.Sorted(maps.Keys(v.Topics())) {
		v.EachOf(topic, func(p *Partition) { all = append(all, p) })
	}
	return all
}

// Each calls f with the newest snapshot of every mirror partition, in no order.
func (v *View) Each(f func(*Partition)) {
	v.index.each(func(sl *slot) {
		if p := sl.cur.Load(); p != nil {
			f(p)
		}
	})
}

// EachOf is Each for the partitions of one topic, in order.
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

// TopicVersion rises after each change of a record, a checkpoint or a command of a topic. It takes no lock.
func (v *View) TopicVersion(topic string) uint64 {
	if t := v.index.topic(topic); t != nil {
		return t.version.Load()
	}
	return 0
}

// Instances are the registered instances, sorted by id.
func (v *View) Instances() []*Instance {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.SortedFunc(maps.Values(v.instances), func(a, b *Instance) int { return cmp.Compare(a.ID, b.ID) })
}

// Instance returns one of them, or nil.
func (v *View) Instance(id string) *Instance {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.instances[id]
}

// Broken returns, by key, the unreadable entries that belong to no mirror partition. The others appear in
// [Partition.Err].
func (v *View) Broken() map[string]error {
	if !v.everBroken.Load() {
		return map[string]error{}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.broken)
}

// markBroken adds to [View.Broken]. mu is held.
func (v *View) markBroken(key string, err error) {
	v.broken[key] = err
	v.everBroken.Store(true)
}

// Changed returns a channel that is closed at the next change of any entry. To miss no change, call it before reading
// the view.
func (v *View) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.changed
}

// Position is the next offset to be read of a ledger partition.
func (v *View) Position(ledgerPartition int32) int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.parts[ledgerPartition].position
}

// WaitFor waits until everything below offset in a ledger partition has been
// read and is shown.
func (v *View) WaitFor(ctx context.Context, ledgerPartition int32, offset int64) error {
	if ledgerPartition < 0 || ledgerPartition >= Partitions {
		return fmt.Errorf("ledger: no partition %d, it has %d", ledgerPartition, Partitions)
	}
	defer v.reading.Await(ctx).End()
	for {
		v.mu.Lock()
		st, moved := &v.parts[ledgerPartition], v.moved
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

// change is one entry as read.
type change struct {
	key    Key
	val    any // a result of Decode; nil for a tombstone
	err    error
	offset int64
}

// readEntry decodes a record of the topic. It fails if this program would never write that key to that partition. An
// unreadable value sets c.err instead.
func readEntry(ledgerPartition int32, key, value []byte, offset int64) (c change, err error) {
	k, err := ParseKey(key)
	if err != nil {
		return change{}, err
	}
	if want := k.LedgerPartition(); want != ledgerPartition {
		return change{}, fmt.Errorf("ledger entry %q: in partition %d, belongs in %d: not written by lockstep", k, ledgerPartition, want)
	}
	if k.Partition >= maxPartition {
		return change{}, fmt.Errorf("ledger entry %q: partition number above %d", k, maxPartition)
	}
	c = change{key: k, offset: offset}
	c.val, c.err = Decode(key, value)
	return c, nil
}

// apply stores changes and publishes them. v.mu is held.
func (v *View) apply(changes []change) {
	if len(changes) == 0 {
		return
	}
	var fresh []*slot
	added := map[string]*slot{}
	touched := map[*slot]bool{} // true if more than the checkpoint changed
	for _, c := range changes {
		if c.key.Kind.named() {
			v.applyNamed(c)
			continue
		}
		sl := v.index.slot(c.key.Topic, c.key.Partition)
		name := RecordKey(c.key.Topic, c.key.Partition)
		if sl == nil {
			sl = added[name]
		}
		if sl == nil {
			if c.val == nil && c.err == nil {
				continue
			}
			sl = &slot{topic: c.key.Topic, partition: c.key.Partition, home: c.key.LedgerPartition(), live: newLive()}
			added[name] = sl
			fresh = append(fresh, sl)
		}
		if c.err != nil && !errors.As(c.err, new(*LostError)) { // whoever finds a loss names its topics once
			v.log.Error("ledger entry can't be read", "topic", c.key.Topic, "partition", c.key.Partition, "offset", c.offset, "err", c.err)
		}
		switch val := c.val.(type) {
		case *Record:
			sl.setRecord(val, c.err)
			sl.recordAt = c.offset
			if val.State == epoch.StateLogAlignment || val.State == epoch.StateULERecovery || v.Detachment(val.Topic).HoldWrites {
				st := &v.parts[c.key.LedgerPartition()]
				st.awaited = max(st.awaited, c.offset)
			}
		case *Checkpoint:
			sl.setCheckpoint(val, c.err)
		case *Command:
			sl.setCommand(val, c.err)
		default: // broken, or a tombstone
			switch c.key.Kind {
			case KindCheckpoint:
				sl.setCheckpoint(nil, c.err)
			case KindCommand:
				sl.setCommand(nil, c.err)
			default:
				sl.setRecord(nil, c.err)
				sl.recordAt = c.offset
			}
		}
		touched[sl] = touched[sl] || c.key.Kind != KindCheckpoint
	}
	v.publish(fresh, touched)
}

// publish makes the touched slots visible. It updates the slots before the set of topics, so that a visible topic
// always has its partitions.
func (v *View) publish(add []*slot, touched map[*slot]bool) {
	before := make(map[*slot]*Partition, len(touched))
	for sl := range touched {
		before[sl] = sl.cur.Load()
		sl.publish()
	}
	for _, sl := range add {
		v.index.add(sl)
	}
	renamed := false
	for sl, was := range before {
		renamed = v.index.moved(sl, was, sl.cur.Load()) || renamed
	}
	if renamed {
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
		return lost.TopicID // a Fetch may name the topic by nothing else
	}
	if p == nil || p.Record == nil {
		return ID{}
	}
	return p.Record.TopicID
}

// markFresh recomputes when all ledger partitions were last read to their ends. It stores nil if the view must not be used, so that
// no client is served from it. v.mu is held.
func (v *View) markFresh() {
	oldest := v.parts[0].endAt
	for i := range v.parts {
		if at := v.parts[i].endAt; at.Before(oldest) {
			oldest = at
		}
	}

	switch {
	case oldest.IsZero():
		v.fresh.Store(nil) // A ledger partition has not been read to its end yet, so entries may be missing.
		return
	case v.opts.Guard != nil && !v.vouched:
		// The ledger may be an empty replacement of a lost one, and mirror topics would then pass for ordinary ones.
		// ViewOptions.Guard has yet to rule that out.
		v.fresh.Store(nil)
		return
	case v.halted() != nil:
		// The ledger's topic is gone, or its current and its former name both hold a ledger, so neither can be believed.
		v.fresh.Store(nil)
		return
	}

	if was := v.fresh.Load(); was != nil && oldest.Sub(*was) > timing.UnheardAfter {
		v.resumed.Store(new(time.Now())) // first, or SilentAt could see neither the silence nor its end
	}
	v.fresh.Store(&oldest)
	v.noteRead()
	select {
	case <-v.ready:
	default:
		close(v.ready)
	}
}
