package ledger

import (
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// These notes belong to topics that leave Lockstep (package detach).
var (
	// DetachedNote holds how far a topic has left Lockstep.
	DetachedNote = Declare[Detachment]("detached", PerTopic, "9fd705b")
	// RewrittenNote holds which log was rewritten.
	RewrittenNote = Declare[Rewrite]("rewritten", PerPartition, "9fd705b")
	// MoveNote holds a group's offsets before and after a detach. Its id is the [View.MoveID].
	MoveNote = Declare[Move]("detached-group", PerTopicID, "9fd705b")
)

// DetachStep says how far a topic is on its way out. Unless the topic keeps its offsets, the proxy refuses reads and
// commits in every step, because a request doesn't show whether its offset is the source's or the brokers'.
type DetachStep string

// These are the steps. A topic that is attached has none.
const (
	Levelling   DetachStep = "levelling"   // the offsets are being made the same; those of groups are still the old ones
	Detaching   DetachStep = "detaching"   // the groups' offsets are being translated
	Rewriting   DetachStep = "rewriting"   // the log is being copied, so writes wait too
	Detached    DetachStep = "detached"    // the groups have the brokers' offsets
	Reattaching DetachStep = "reattaching" // the groups are getting their old offsets back
)

// Detachment is the state of a topic that has left Lockstep or is leaving it.
type Detachment struct {
	Step    DetachStep `json:"step"`
	TopicID ID         `json:"topicId"` // a later topic of the same name is not detached
	Run     string     `json:"run"`     // the command at work; one that reads another's name here gives up
	// Configs holds the original values of the topic configs that a rewrite changes. "" stands for one that was not set.
	Configs map[string]string `json:"configs,omitempty"`
	// Same holds, by partition, the offset from which Lockstep and the brokers have the same offsets. It is set if the
	// topic is detached and keeps its offsets. Groups then store the brokers' offsets, without a leader epoch.
	Same []int64 `json:"same,omitempty"`
	// Skipped holds, by partition, where the old offsets end and the jump to Same begins. The offsets in between are the
	// brokers'. It is nil if no log has jumped. Earlier releases refuse the note, rather than skip a reader's records.
	Skipped []int64 `json:"skipped,omitempty"`
	// Hold asks the proxies to let groups wait while the command changes what their offsets mean. With HoldWrites,
	// producers wait too. Each hold has a new value.
	Hold       string `json:"hold,omitempty"`
	HoldWrites bool   `json:"holdWrites,omitempty"`

	seen time.Time // when this process first read Hold
}

// HoldFor is how long a proxy obeys a hold, so that a command that is killed stops nobody for good. The command has half
// of that time, counted from before its write. The other half covers an instance that reads the ledger late.
const HoldFor = 30 * time.Second

// Keeps reports whether the topic leaves with its offsets, so that the proxy goes on serving it.
func (d Detachment) Keeps() bool {
	// Only a detach that keeps the offsets has the step Levelling. Once it is finished, Same is set.
	return d.Step == Levelling || (d.Step == Detached && d.Same != nil)
}

// Unfinished reports whether a command is at work on the topic, or has been interrupted.
func (d Detachment) Unfinished() bool {
	midway := d.Step != "" && d.Step != Detached // The topic is neither attached nor detached.
	// A command still has groups' offsets to commit after it has stored Detached, and clears Hold only when it is done.
	return midway || d.Hold != ""
}

// Holds reports whether clients must wait now.
func (d Detachment) Holds(now time.Time) bool { return d.Hold != "" && now.Sub(d.seen) < HoldFor }

// SameFrom returns a partition's entry of Same. A partition that was added later has never had other offsets.
func (d Detachment) SameFrom(partition int32) int64 {
	if partition < 0 || int(partition) >= len(d.Same) {
		return 0
	}
	return d.Same[partition]
}

// InJump reports whether an offset lies within the jump of a partition whose log is l. The jump is the range of offsets that a detach
// skips, so that those which clients see catch up with the brokers'. No record has had such an offset through Lockstep, so it can
// mean what it means at the brokers. A group that lags is shown such an offset, so that its lag doesn't count the jump (H26).
func (d Detachment) InJump(partition int32, l *epoch.Log, offset int64) bool {
	switch {
	case partition < 0 || int(partition) >= len(d.Skipped):
		return false // The partition's log has not jumped.
	case offset <= d.Skipped[partition] || offset >= d.SameFrom(partition):
		return false // The offset is from before the jump, or at or above its end.
	}
	// An unclean election can take the jump back. It stands while the log's newest stretch begins at its end, with the same offsets
	// for clients and brokers.
	return l.Open().VStart == d.Same[partition] && l.Lead() == 0
}

// Move is the translation of one group's offsets in one topic.
type Move struct {
	Group   string         `json:"group"`
	Offsets []*MovedOffset `json:"offsets"`
}

// MovedOffset is a group's offset in one partition, through Lockstep and at the brokers.
type MovedOffset struct {
	Partition int32 `json:"partition"`
	Old       int64 `json:"old"`
	OldEpoch  int32 `json:"old_epoch"`
	New       int64 `json:"new"`
}

// MoveID returns the id of the note with a group's [Move] in a topic.
func (v *View) MoveID(topic, group string) string {
	return v.TopicIDs(topic).Own.String() + "/" + url.PathEscape(group)
}

// Rewrite names a log whose mirrored span may hold records that clients wrote here. It lapses with the next start,
// which opens a new generation.
type Rewrite struct {
	Lineage string `json:"lineage"`
	Gen     int16  `json:"gen"`
}

// detachments holds those notes decoded, so that the proxy's event loops parse nothing.
type detachments struct {
	topics  sync.Map // topic → *Detachment
	count   atomic.Int64
	version atomic.Uint64
}

// noted applies a note, or its removal if n is nil. A note that can't be read closes its topic to all clients.
func (ds *detachments) noted(topic string, n *Note) error {
	defer ds.version.Add(1)
	if n == nil {
		if _, had := ds.topics.LoadAndDelete(topic); had {
			ds.count.Add(-1)
		}
		return nil
	}
	d, err := DetachedNote.Read(n)
	if err != nil {
		d = &Detachment{Step: Rewriting}
	}
	d.seen = time.Now()
	if was, had := ds.topics.Load(topic); had && was.(*Detachment).Hold == d.Hold {
		d.seen = was.(*Detachment).seen
	}
	if _, had := ds.topics.Swap(topic, d); !had {
		ds.count.Add(1)
	}
	return err
}

// awaitDetachment has this instance acknowledge a detachment at once, because clients may be waiting. v.mu is held.
func (v *View) awaitDetachment(c change) {
	if noteKeyOf(c.key).subject == DetachedNote.name {
		st := &v.parts[c.key.LedgerPartition()]
		st.awaited = max(st.awaited, c.offset)
	}
}

// Unaware returns the instances that may serve clients and have not acknowledged a topic's newest [Detachment], or a
// record that was written while that holds the topic's writes. One that has done so has no earlier write in flight (H10).
func (v *View) Unaware(topic string) (ids []string) {
	k, err := ParseKey([]byte(DetachedNote.Tombstone(topic).Key()))
	if err != nil {
		return []string{err.Error()}
	}
	awaited := map[int32]int64{k.LedgerPartition(): -1}
	v.EachOf(topic, func(p *Partition) { awaited[p.Home] = -1 })
	v.mu.Lock()
	for n := range awaited {
		awaited[n] = v.parts[n].awaited
	}
	v.mu.Unlock()
	for _, i := range v.Instances() {
		seen := len(i.Applied) == Partitions
		for n, offset := range awaited {
			seen = seen && i.Applied[n] > offset
		}
		if !seen && time.Since(i.ServesUntil) < timing.LateWrite {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// DetachVersion returns a number that changes with any [Detachment].
func (v *View) DetachVersion() uint64 { return v.index.moves.detached.version.Load() }

// AnyDetached reports whether any topic may have a [Detachment].
func (v *View) AnyDetached() bool { return v.index.moves.detached.count.Load() > 0 }

// Detachment returns a mirror topic's state. Its Step is empty while the topic is attached.
func (v *View) Detachment(topic string) Detachment {
	if !v.AnyDetached() || !v.Topic(topic) {
		return Detachment{}
	}
	found, _ := v.index.moves.detached.topics.Load(topic)
	d, ok := found.(*Detachment)
	switch {
	case !ok:
		return Detachment{}
	case !d.TopicID.IsZero() && d.TopicID != v.TopicIDs(topic).Own:
		return Detachment{} // The destination's topic has another id by now, so only an earlier topic of that name was detached.
	}
	return *d
}

// Rewritten reports whether a partition was rewritten since its stop. Its open span then no longer begins at the first
// record that clients wrote here.
func (v *View) Rewritten(topic string, partition int32) bool {
	n := RewrittenNote.Find(v, RecordKey(topic, partition))
	p := v.Partition(topic, partition)
	if n == nil || p == nil || p.Record == nil {
		return false
	}
	r, err := RewrittenNote.Read(n)
	return err != nil || *r == Rewrite{Lineage: p.Record.Lineage, Gen: p.Log.LastGen}
}
