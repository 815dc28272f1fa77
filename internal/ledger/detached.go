package ledger

import (
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// These ledger notes describe topics that are detached or being detached (package detach).
var (
	// DetachedNote holds how far the detach of a topic has got.
	DetachedNote = Declare[Detachment]("detached", PerTopic, "9fd705b")
	// RewrittenNote holds which log a detach has rewritten.
	RewrittenNote = Declare[RewrittenLog]("rewritten", PerPartition, "9fd705b")
	// GroupTranslationNote holds a group's offsets before and after a detach has translated them. The detach translates the offsets that
	// Lockstep showed into the brokers' own. The note's id is the [View.GroupTranslationID].
	GroupTranslationNote = Declare[GroupTranslation]("detached-group", PerTopicID, "9fd705b")
)

// DetachStep is the stage that the detach of a topic has reached.
//
// Lockstep shows clients the source's offsets, while the destination's brokers have offsets of their own. If a detach changes which offsets
// clients must use, the proxy refuses reads and offset commits in every stage. The reason is that a request doesn't show which kind of
// offset it contains.
type DetachStep string

// These are the steps of a detach. A topic that is not being detached has the empty step.
const (
	// The offsets that Lockstep shows to clients are being raised to equal the brokers' own. The groups' committed offsets are not
	// translated yet.
	Levelling   DetachStep = "levelling"
	Detaching   DetachStep = "detaching"   // the groups' offsets are being translated
	Rewriting   DetachStep = "rewriting"   // the log is being replaced by a clean copy, so clients can neither read nor write
	Detached    DetachStep = "detached"    // the groups have the brokers' offsets
	Reattaching DetachStep = "reattaching" // the groups are getting their old offsets back
)

// Detachment is the ledger note with the state of a topic that is detached or being detached. The proxy uses it to decide whether to serve
// the topic, and with which offsets.
type Detachment struct {
	Step    DetachStep `json:"step"`
	TopicID ID         `json:"topicId"` // TopicID makes sure that a later topic of the same name is not treated as detached.
	// RunID identifies the run of `lockstep detach` that is working on the topic. A run gives up if it finds another run's id in this
	// field.
	RunID string `json:"run"`
	// Configs holds the original values of the topic configs that are changed while the log is rewritten. "" means that the config was not
	// set.
	Configs map[string]string `json:"configs,omitempty"`
	// SameOffsetsFrom holds, by partition, the offset from which Lockstep shows clients the brokers' own offsets. Older records keep the
	// offsets that Lockstep has always shown, which may be lower than the brokers'. The field is set only after a detach with same_offsets.
	// Groups then store the brokers' offsets, without a leader epoch.
	SameOffsetsFrom []int64 `json:"same,omitempty"`
	// JumpStarts holds, by partition, the first offset that the detach has skipped. A detach makes the offsets that clients see jump
	// forward to SameOffsetsFrom, so that they equal the brokers' own. An offset inside the jump is treated as a broker's offset.
	// JumpStarts is nil if no log has jumped.
	//
	// Earlier releases would make a consumer skip records at a jump. So it is intended that they refuse an entry with this field.
	JumpStarts []int64 `json:"skipped,omitempty"`
	// PauseID, if set, makes the proxies delay groups' requests while the detach changes what the groups' offsets mean. With PauseWrites,
	// producers must wait too. Each pause has a new id.
	PauseID     string `json:"hold,omitempty"`
	PauseWrites bool   `json:"holdWrites,omitempty"`

	pauseReadAt time.Time // when this process first read the current PauseID
}

// MaxDetachPause is the longest time for which a proxy makes clients wait for a detach. With this limit, a killed detach command doesn't
// block clients for ever.
//
// The command requests the pause through the ledger, and must finish its work within half of this time, counted from before the request.
// The other half allows for an instance that reads the ledger late.
const MaxDetachPause = 30 * time.Second

// KeepsOffsets reports whether the topic is detached, or being detached, with same_offsets. After such a detach, new records have the same
// offsets through Lockstep as at the brokers. So the proxy can go on serving the clients that have not moved to the brokers yet.
func (d Detachment) KeepsOffsets() bool {
	// Only a detach with same_offsets goes through the step Levelling, and sets SameOffsetsFrom when it is finished.
	return d.Step == Levelling || (d.Step == Detached && d.SameOffsetsFrom != nil)
}

// Unfinished reports whether a detach command is still working on the topic, or was interrupted.
func (d Detachment) Unfinished() bool {
	midway := d.Step != "" && d.Step != Detached // The topic is neither attached nor detached.
	// After the command has stored the step Detached, it must still commit the groups' offsets. It clears PauseID only when that is done.
	return midway || d.PauseID != ""
}

// PausesClients reports whether the detach is making clients wait. now is the current time.
func (d Detachment) PausesClients(now time.Time) bool {
	return d.PauseID != "" && now.Sub(d.pauseReadAt) < MaxDetachPause
}

// SameFrom returns the offset from which clients and brokers use the same offsets in a partition. It returns 0 for a partition that was
// added after the detach, because its offsets have never differed.
func (d Detachment) SameFrom(partition int32) int64 {
	if partition < 0 || int(partition) >= len(d.SameOffsetsFrom) {
		return 0
	}
	return d.SameOffsetsFrom[partition]
}

// InJump reports whether an offset is among those that a detach has skipped in a partition whose log is l. A detach makes the offsets that
// clients see jump forward, so that they equal the brokers' own.
//
// A group that is still behind the jump is given the brokers' offset for its position, so that its lag doesn't include the jump (H26). That
// offset can lie inside the jump. Lockstep has never shown a record at a skipped offset, so such an offset can only be the brokers'.
func (d Detachment) InJump(partition int32, l *epoch.Log, offset int64) bool {
	switch {
	case partition < 0 || int(partition) >= len(d.JumpStarts):
		return false // The partition's log has not jumped.
	case offset <= d.JumpStarts[partition] || offset >= d.SameFrom(partition):
		return false // The offset is from before the jump, or at or above its end.
	}
	// An unclean leader election can truncate the log, and so undo the jump. Check that the log's current offset mapping still begins at
	// the jump's end, and gives clients and brokers the same offsets.
	return l.Open().VStart == d.SameOffsetsFrom[partition] && l.Lead() == 0
}

// GroupTranslation is the ledger entry with one consumer group's committed offsets in one topic, both as Lockstep showed them and as the
// brokers count them. A detach stores the entry before it replaces the first kind with the second. So both kinds are still known if the
// detach is interrupted or undone.
type GroupTranslation struct {
	Group   string              `json:"group"`
	Offsets []*TranslatedOffset `json:"offsets"`
}

// TranslatedOffset is a group's committed offset in one partition, in two forms: as clients saw it through Lockstep before a detach, and as
// the brokers count it.
type TranslatedOffset struct {
	Partition int32 `json:"partition"`
	Old       int64 `json:"old"`
	OldEpoch  int32 `json:"old_epoch"`
	New       int64 `json:"new"`
}

// GroupTranslationID returns the id of the ledger note that holds a group's [GroupTranslation] for a topic.
func (v *View) GroupTranslationID(topic, group string) string {
	return v.TopicIDs(topic).Own.String() + "/" + url.PathEscape(group)
}

// RewrittenLog is the ledger entry that says that `detach --rewrite` has replaced a partition's records with a clean copy. After such a
// rewrite, Lockstep can no longer tell the mirrored records from those that clients wrote to this cluster.
//
// The entry applies only while its Lineage and Gen match the log's. The next failback changes them.
type RewrittenLog struct {
	Lineage string `json:"lineage"`
	Gen     int16  `json:"gen"`
}

// detachmentCache holds each topic's detach state ([Detachment]) from the ledger in decoded form, so that the proxy's event loops don't
// have to parse JSON.
type detachmentCache struct {
	topics  sync.Map // topic → *Detachment
	count   atomic.Int64
	version atomic.Uint64
}

// apply caches a topic's [Detachment] from the ledger entry n, or removes it from the cache if n is nil. If n can't be decoded, the topic
// is closed to all clients.
func (ds *detachmentCache) apply(topic string, n *Note) error {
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
	d.pauseReadAt = time.Now()
	if was, had := ds.topics.Load(topic); had && was.(*Detachment).PauseID == d.PauseID {
		d.pauseReadAt = was.(*Detachment).pauseReadAt
	}
	if _, had := ds.topics.Swap(topic, d); !had {
		ds.count.Add(1)
	}
	return err
}

// requireDetachAck makes this instance confirm in the ledger, at once, that it has read a new [Detachment]. Clients may be waiting until
// all instances have confirmed that. The caller holds v.mu.
func (v *View) requireDetachAck(c decodedEntry) {
	if noteKeyOf(c.key).subject == DetachedNote.name {
		st := &v.parts[c.key.LedgerPartition()]
		st.ackRequiredOffset = max(st.ackRequiredOffset, c.offset)
	}
}

// MissingDetachAcks returns the instances for which a detach of the topic must still wait. Every instance that may be serving clients must
// acknowledge that it has read the topic's newest [Detachment]. It must also acknowledge each [PartitionState] that was stored while the
// detach paused the topic's writes.
//
// An instance acknowledges an entry only when all client writes that it forwarded before reading the entry have ended (H10).
func (v *View) MissingDetachAcks(topic string) (ids []string) {
	k, err := ParseKey([]byte(DetachedNote.Tombstone(topic).Key()))
	if err != nil {
		return []string{err.Error()}
	}
	awaited := map[int32]int64{k.LedgerPartition(): -1}
	v.EachOf(topic, func(p *Partition) { awaited[p.LedgerPartition] = -1 })
	v.mu.Lock()
	for n := range awaited {
		awaited[n] = v.parts[n].ackRequiredOffset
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

// DetachVersion returns a number that changes whenever any topic's [Detachment] changes.
func (v *View) DetachVersion() uint64 { return v.index.notes.detached.version.Load() }

// AnyDetached reports whether any topic may have a [Detachment].
func (v *View) AnyDetached() bool { return v.index.notes.detached.count.Load() > 0 }

// Detachment returns a mirrored topic's detach state. Its Step is empty while the topic is attached.
func (v *View) Detachment(topic string) Detachment {
	if !v.AnyDetached() || !v.HasTopic(topic) {
		return Detachment{}
	}
	found, _ := v.index.notes.detached.topics.Load(topic)
	d, ok := found.(*Detachment)
	switch {
	case !ok:
		return Detachment{}
	case !d.TopicID.IsZero() && d.TopicID != v.TopicIDs(topic).Own:
		return Detachment{} // The destination's topic has another id by now, so only an earlier topic of that name was detached.
	}
	return *d
}

// Rewritten reports whether `detach --rewrite` has replaced a partition's records with a clean copy since the partition's failover. If so,
// the log no longer shows where the mirrored records end and clients' own records begin.
func (v *View) Rewritten(topic string, partition int32) bool {
	n := RewrittenNote.Find(v, PartitionKey(topic, partition))
	p := v.Partition(topic, partition)
	if n == nil || p == nil || p.Record == nil {
		return false
	}
	r, err := RewrittenNote.Read(n)
	return err != nil || *r == RewrittenLog{Lineage: p.Record.Lineage, Gen: p.Log.LastGen}
}
