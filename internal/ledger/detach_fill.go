package ledger

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// FillNote holds how far the fill has advanced an empty log's offsets.
var FillNote = Declare[Fill]("fill", PerPartition, "fa9c864")

// Fill is the ledger note that describes a partition's fill. The fill advances the empty log before the first batch is mirrored, so that
// the destination's offsets are not behind the source's. The note is stored before the first empty record is written.
type Fill struct {
	TopicID ID    `json:"topicId"`
	Target  int64 `json:"target"`
	// Reached is the offset that the fill had reached when this entry was written, or [FillerAwaitsDeletion].
	Reached int64 `json:"at"`
	// Room is how far the log was filled beyond the source's offsets, or 0. Each later hole in the source's log uses up one offset of this
	// reserve.
	Room int64 `json:"room,omitempty"`
	// These fields say whether the partition is being copied again with a larger fill, or why not. [View.Fill] sets them from the
	// partition's [HoleRecopy] entry. They are not stored with the Fill, because earlier releases refuse a Fill with more fields.
	Recopying      bool   `json:"-"`
	NoRecopyReason string `json:"-"`
}

// HolesNote holds whether a log is copied again because its fill left no room for the source's holes.
var HolesNote = Declare[HoleRecopy]("holes", PerOriginal, "1680217f").Loose()

// HoleRecopy is the ledger entry for a partition whose broker offsets have fallen behind the source's, because its fill had no reserve for
// holes. The entry says that the partition is being copied again with a larger fill, or why it is not. The entry outlives the copy, so that
// the next copy gets the larger fill from the start.
type HoleRecopy struct {
	TopicID        ID     `json:"topicId"`
	NoRecopyReason string `json:"kept,omitempty"` // why Lockstep doesn't copy the partition again without an operator
}

// LackedRoom reports whether the fill of a topic's current copy, or of an earlier copy, left too little room for the source's holes.
func (v *View) LackedRoom(topic string) (had bool) {
	if HolesNote.Any(v) {
		v.EachOf(topic, func(p *Partition) { had = had || HolesNote.Find(v, PartitionKey(topic, p.Partition)) != nil })
	}
	return had
}

// FillerAwaitsDeletion is the value of [Fill.Reached] while the fill's empty records are at the start of the log again, and have yet to be
// deleted. Meanwhile a compacted topic gets a cleanup policy that allows the deletion.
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
		// A span is a range of the log with one mapping from the source's offsets to the brokers'. The first span opens when the fill is
		// done.
		return true
	}
	// Recopying means that the log is being emptied, filled further and copied again. The log still has an offset mapping from the earlier
	// copy. So the new fill is done only when the newest mapping begins at or above the fill's target.
	return f.Recopying && f.AwaitsRoom(p.Log.Open(), 0)
}

// AwaitsRoom reports whether a log must still be filled beyond the source's offsets, to leave room for holes. The room is needed because
// each hole in the source's log lowers the brokers' offsets by one relative to the source's. The result is false if NoRecopyReason says why
// the log is not copied again.
//
// open is the log's newest range of mapped offsets. lead is how far the brokers' offsets are ahead of the source's ([Partition.Lead]). f
// may be nil.
func (f *Fill) AwaitsRoom(open *epoch.Span, lead int64) bool {
	switch {
	case f == nil || f.NoRecopyReason != "":
		return false // The log has had no fill, or only an operator may have it copied again.
	case open.Kind != epoch.Mirrored:
		return false // The log has been failed over and accepts clients' records. Copying it again would delete those records.
	case f.Room == 0 && lead < 0:
		// The log was not filled beyond the source's offsets, and holes have left the brokers' offsets behind the source's.
		return true
	}
	// A log that is being copied again has enough room once its newest range begins at the fill's target. PStart and Target are both broker
	// offsets.
	return f.Recopying && open.PStart < f.Target
}

// LowOnRoom reports whether less than a tenth of the fill's reserve for holes is left. lead is the result of [Partition.Lead]. f may be
// nil.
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
		// No checkpoint belongs to the log's current history (lineage). So only the lead at the start of the log's newest range is known.
		return p.Log.Lead(), true
	case s.Kind != epoch.Mirrored || cp.Under != s.Gen:
		// Use the lead at the start of the log's newest range in two more cases. First, the lead no longer changes after a failover.
		// Second, a checkpoint whose Under differs from the range's Gen was made for another range, which may have a different lead.
		return p.Log.Lead(), true
	}
	// P and PStart are the brokers' offsets, and Position and VStart are the source's.
	return max(cp.P, s.PStart) - max(cp.Position, s.VStart), true
}
