package ledger

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// FillNote holds the progress of a partition's fill.
var FillNote = Declare[Fill]("fill", PerPartition, "fa9c864")

// Fill is the ledger entry with the target and the progress of a partition's fill. The fill advances the empty log before the first batch
// is mirrored, so that the destination's offsets are not behind the source's. The entry exists from before the fill's first empty record.
type Fill struct {
	TopicID ID    `json:"topicId"`
	Target  int64 `json:"target"`
	// Reached is the offset that the fill had reached when this entry was written, or [FillerAwaitsDeletion].
	Reached int64 `json:"at"`
	// Room is how far the log was filled beyond the source's offsets, or 0. This head start makes up for later holes in the source's log.
	// An offset without a record advances the source's log but not the copy, and so uses up one offset of the head start.
	Room int64 `json:"room,omitempty"`
	// If holes in the source's log have left the copy's offsets behind the source's, the partition must be filled further and copied again.
	// Recopying is set if Lockstep does that by itself, and otherwise NoRecopyReason says why not. [View.Fill] sets both fields from the
	// partition's [HoleRecopy] entry. They are not stored with the Fill, because earlier releases refuse a Fill with more fields.
	Recopying      bool   `json:"-"`
	NoRecopyReason string `json:"-"`
}

// HolesNote holds the decision whether to copy a log again with a larger fill. A log needs that when holes in the source's log have left
// the copy's offsets behind the source's.
var HolesNote = Declare[HoleRecopy]("holes", PerOriginal, "1680217f").Loose()

// HoleRecopy is the ledger entry that says whether Lockstep copies a partition again with a larger fill, and if not, why. A larger fill is
// needed when the copy's offsets have fallen behind the source's. That happens because holes use up offsets on the source, but none in the
// copy.
//
// The entry stays when the destination's topic is deleted, so that the next copy gets the larger fill from the start.
type HoleRecopy struct {
	TopicID        ID     `json:"topicId"`
	NoRecopyReason string `json:"kept,omitempty"` // why Lockstep doesn't copy the partition again without an operator
}

// LackedRoom reports whether a topic needs a fill beyond the source's offsets, because its current copy or an earlier one has fallen behind
// those offsets. A copy falls behind because holes use up offsets on the source, but none in the copy.
func (v *View) LackedRoom(topic string) (had bool) {
	if HolesNote.Any(v) {
		v.EachOf(topic, func(p *Partition) { had = had || HolesNote.Find(v, PartitionKey(topic, p.Partition)) != nil })
	}
	return had
}

// FillerAwaitsDeletion is the value of [Fill.Reached] while the fill's empty records must be deleted a second time. They can reappear when
// a broker's crash moves the log start offset back (H29). Meanwhile a compacted topic gets a cleanup policy that allows the deletion.
const FillerAwaitsDeletion = -1

// ActiveFill returns a partition's fill if that fill is in progress, and nil otherwise.
func (v *View) ActiveFill(p *Partition) *Fill {
	if f := v.Fill(p.Topic, p.Partition); f.InProgress(p) {
		return f
	}
	return nil
}

// InProgress reports whether a partition is still being filled, so that mirroring has yet to begin. f is nil if the partition has had no
// fill.
func (f *Fill) InProgress(p *Partition) bool {
	switch {
	case f == nil || p.Record == nil:
		return false
	case p.Log.Open() == nil:
		// The log gets its first mapping from the source's offsets to the brokers' when the fill is done. It has no mapping yet.
		return true
	}
	// A log that has been mirrored into is filled a second time only if it is being copied again (Recopying). That second fill is in
	// progress until mirroring resumes at or above the offset f.Target.
	return f.Recopying && f.AwaitsRoom(p.Log.Open(), 0)
}

// AwaitsRoom reports whether a log has yet to be filled beyond the source's offsets, and then copied again. A log needs this head start if
// the source has holes, which use up offsets on the source but none in the copy. The result is false if Lockstep has decided not to copy
// the log again by itself (NoRecopyReason).
//
// open is the log's newest mapping from the source's offsets to the brokers'. lead is how far the brokers' offsets are ahead of the
// source's ([Partition.Lead]). f may be nil.
func (f *Fill) AwaitsRoom(open *epoch.Span, lead int64) bool {
	switch {
	case f == nil || f.NoRecopyReason != "":
		return false // The log has had no fill, or Lockstep won't repeat the fill and the copy unless an operator requests that.
	case open.Kind != epoch.Mirrored:
		return false // The log has been failed over and accepts clients' records. Copying it again would delete those records.
	case f.Room == 0 && lead < 0:
		// The log was not filled beyond the source's offsets, and holes have left the brokers' offsets behind the source's.
		return true
	}
	// If the log is being copied again, it must first be filled up to the broker offset Target. That is done once the log's newest offset
	// mapping begins (PStart) at or above Target.
	return f.Recopying && open.PStart < f.Target
}

// LowOnRoom reports whether holes in the source's log have used up more than nine tenths of the head start that the fill gave the copy's
// offsets. lead is how far the copy's offsets are still ahead of the source's ([Partition.Lead]). f may be nil.
func (f *Fill) LowOnRoom(lead int64) bool { return f != nil && lead < f.Room/10 }

// fillCache holds each partition's [Fill] from the ledger in decoded form, so that the proxy's event loops don't have to parse JSON.
type fillCache struct {
	topics sync.Map // topic → *sync.Map of PartitionKey → *Fill
	any    atomic.Bool
}

func (fs *fillCache) apply(key string, n *Note) error {
	topic, _, _ := strings.Cut(key, "/")
	found, _ := fs.topics.LoadOrStore(topic, &sync.Map{})
	parts := found.(*sync.Map)
	if n == nil {
		parts.Delete(key)
		if key == PartitionKey(topic, 0) { // If the fill entry of partition 0 is removed, the whole topic is gone.
			fs.topics.Delete(topic)
		}
		return nil
	}
	f, err := FillNote.Read(n)
	if err != nil {
		return err
	}
	parts.Store(key, f)
	fs.any.Store(true)
	return nil
}

// AnyFilled reports whether any partition may have a [Fill].
func (v *View) AnyFilled() bool { return v.index.notes.fills.any.Load() }

// Fill returns a partition's fill, or nil if it has had none.
func (v *View) Fill(topic string, partition int32) *Fill {
	parts, ok := v.index.notes.fills.topics.Load(topic)
	if !ok {
		return nil
	}
	key := PartitionKey(topic, partition)
	found, _ := parts.(*sync.Map).Load(key)
	f, _ := found.(*Fill)
	switch own := v.TopicIDs(topic).Own; {
	case f == nil:
		return nil
	case !own.IsZero() && !f.TopicID.IsZero() && own != f.TopicID:
		return nil // The destination's topic has another id by now, so the fill was for an earlier topic of that name.
	}

	h, err := HolesNote.Shared(v, key)
	if err != nil {
		h = &HoleRecopy{TopicID: f.TopicID, NoRecopyReason: "the ledger's note about its holes can't be read"}
	}
	if h != nil && h.TopicID == f.TopicID {
		f = new(*f)
		f.Recopying = h.NoRecopyReason == ""
		f.NoRecopyReason = h.NoRecopyReason
	}
	return f
}

// FilledForDetach reports whether a topic was filled before it was mirrored, so that it can be detached with its offsets unchanged.
func (v *View) FilledForDetach(topic string) bool { return v.Fill(topic, 0) != nil }

// Lead returns how far the brokers' offsets are ahead of the offsets that clients see, as of the newest checkpoint. Each hole in the
// source's log reduces the lead by one. ok is false while the log has no offset mapping yet, or is being rebuilt.
func (p *Partition) Lead() (lead int64, ok bool) {
	if p.Record == nil || p.Log.Open() == nil || p.Record.Shadow != nil {
		return 0, false
	}
	s := p.Log.Open()
	cp := p.Checkpoint
	switch {
	case cp == nil || cp.Lineage != p.Record.Lineage:
		// The checkpoint is missing, or is about an earlier history of the log. So use the lead with which the current offset mapping
		// began.
		return p.Log.Lead(), true
	case s.Kind != epoch.Mirrored || cp.Under != s.Gen:
		// Use the lead with which the current offset mapping began. Either the partition has been failed over, and the lead no longer
		// changes. Or the checkpoint was made under another mapping, which may have had a different lead.
		return p.Log.Lead(), true
	}
	// P and PStart are the brokers' offsets, and Position and VStart are the source's.
	return max(cp.P, s.PStart) - max(cp.Position, s.VStart), true
}
