package ledger

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// FillNote holds how far an empty log was advanced.
var FillNote = Declare[Fill]("fill", PerPartition, "fa9c864")

// Fill says that a partition's empty log was advanced before its first mirrored batch, so that the brokers' offsets are
// not behind the source's. It is stored before the first filler is written.
type Fill struct {
	TopicID ID    `json:"topicId"`
	Target  int64 `json:"target"`
	At      int64 `json:"at"` // how far it had got when the note was written, or FillerIsBack
	// Room is how many holes the source's log may still get after the fill began. It is 0 for a log that has none.
	Room int64 `json:"room,omitempty"`
	// [View.Fill] adds these from the partition's [Holes], because earlier releases refuse a fill with more fields.
	Anew bool   `json:"-"`
	Kept string `json:"-"`
}

// HolesNote holds what has become of a log that has got holes without having room for them.
var HolesNote = Declare[Holes]("holes", PerOriginal, "1680217f").Loose()

// Holes says that a partition's owner copies it again with room, or why not. It outlasts the copy, so that the next one
// gets room from the start.
type Holes struct {
	TopicID ID     `json:"topicId"`
	Kept    string `json:"kept,omitempty"` // why the owner leaves the copy to the operator
}

// HadHoles reports whether a topic's copy, or an earlier one, has lacked room for holes.
func (v *View) HadHoles(topic string) (had bool) {
	if HolesNote.Any(v) {
		v.EachOf(topic, func(p *Partition) { had = had || HolesNote.Find(v, RecordKey(topic, p.Partition)) != nil })
	}
	return had
}

// FillerIsBack is the [Fill].At of a log in front of which filler waits to be deleted again. A compacted topic gets the
// policy for that meanwhile.
const FillerIsBack = -1

// Filling returns the fill of a partition while it is under way, or else nil.
func (v *View) Filling(p *Partition) *Fill {
	if f := v.Fill(p.Topic, p.Partition); f.UnderWay(p) {
		return f
	}
	return nil
}

// UnderWay reports whether a partition is still being filled, so that its copy has yet to begin. f is nil if it has had no fill.
func (f *Fill) UnderWay(p *Partition) bool {
	switch {
	case f == nil || p.Record == nil:
		return false
	case p.Log.Open() == nil:
		// A span is a stretch of the log with one mapping from the source's offsets to the brokers'. The first one opens when the
		// fill is done.
		return true
	}
	// Anew says that the log is being emptied, filled further and copied again. It has a span already, so that fill is done only when
	// the newest span begins at the fill's target or above.
	return f.Anew && f.AwaitsRoom(p.Log.Open(), 0)
}

// AwaitsRoom reports whether the instance that mirrors a log has yet to give it room, or to say why it doesn't. Room means filling
// beyond the source's offsets, because each hole in the source's log brings the brokers' offsets down by one against the source's.
// open is the log's newest span, and lead is how far the brokers' offsets are ahead ([Partition.Lead]). f may be nil.
func (f *Fill) AwaitsRoom(open *epoch.Span, lead int64) bool {
	switch {
	case f == nil || f.Kept != "":
		return false // The log has had no fill, or Kept says why only an operator may have it copied again.
	case open.Kind != epoch.Mirrored:
		return false // The log has been failed over and takes clients' writes, which copying it again would delete.
	case f.Room == 0 && lead < 0:
		return true // The log has no room, and holes have left the brokers' offsets behind the source's.
	}
	// The log is being copied again (Anew), and gets its room when the newest span begins at the fill's target in the brokers'
	// offsets.
	return f.Anew && open.PStart < f.Target
}

// Tight reports whether less than a tenth of the room is left at the given [Partition.Lead]. f may be nil.
func (f *Fill) Tight(lead int64) bool { return f != nil && lead < f.Room/10 }

// fills holds those notes decoded, so that the proxy's event loops parse nothing.
type fills struct {
	topics sync.Map // topic → *sync.Map of record key → *Fill
	any    atomic.Bool
}

func (fs *fills) noted(key string, n *Note) error {
	topic, _, _ := strings.Cut(key, "/")
	found, _ := fs.topics.LoadOrStore(topic, &sync.Map{})
	parts := found.(*sync.Map)
	if n == nil {
		parts.Delete(key)
		if key == RecordKey(topic, 0) { // the topic has ended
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
func (v *View) AnyFilled() bool { return v.index.moves.fills.any.Load() }

// Fill returns a partition's fill, or nil if it has had none.
func (v *View) Fill(topic string, partition int32) *Fill {
	parts, ok := v.index.moves.fills.topics.Load(topic)
	if !ok {
		return nil
	}
	key := RecordKey(topic, partition)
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
		h = &Holes{TopicID: f.TopicID, Kept: "the ledger's note about its holes can't be read"}
	}
	if h != nil && h.TopicID == f.TopicID {
		f = new(*f)
		f.Anew = h.Kept == ""
		f.Kept = h.Kept
	}
	return f
}

// Prepared reports whether a topic was mirrored so that it can leave with its offsets.
func (v *View) Prepared(topic string) bool { return v.Fill(topic, 0) != nil }

// Lead returns by how many offsets the brokers' log is ahead of the one that clients see, as of the newest checkpoint.
// Each hole in the source's log takes one away. ok is false while the log has no span or is being rebuilt.
func (p *Partition) Lead() (lead int64, ok bool) {
	if p.Record == nil || p.Log.Open() == nil || p.Record.Shadow != nil {
		return 0, false
	}
	s := p.Log.Open()
	cp := p.Checkpoint
	switch {
	case cp == nil || cp.Lineage != p.Record.Lineage:
		// No checkpoint records the mirror's progress in this history (lineage) of the log, so the lead at the newest span's start is
		// all that is known.
		return p.Log.Lead(), true
	case s.Kind != epoch.Mirrored || cp.Under != s.Gen:
		// The lead at the newest span's start counts here too. After a failover it no longer changes. A checkpoint with another
		// generation number than the span's was made under another span, whose lead may differ.
		return p.Log.Lead(), true
	}
	// P and PStart are the brokers' offsets, and Position and VStart are the source's.
	return max(cp.P, s.PStart) - max(cp.Position, s.VStart), true
}
