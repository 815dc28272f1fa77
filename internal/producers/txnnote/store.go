package txnnote

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Book reads and writes the notes of one mirror. They have its name as their id, like the switch's own notes. So an
// instance that has read a decision, or an acknowledgement, has read the notes that were written before it.
type Book struct {
	View   *ledger.View
	Writer *ledger.Writer
	Mirror string
}

var (
	// stayNote holds the transactional ids at a switch. Its subject names the side that the clients went to.
	stayNote = ledger.Declare[Stay]("txn-stay.*", ledger.PerMirror, "b025eb1")
	// adoptionNote holds a transactional producer's identity after a switch.
	adoptionNote = ledger.Declare[Adoption]("txn-adoption.*", ledger.PerMirror, "b025eb1")
	// firstNote holds the sequence of an adopted producer's first batch. Each partition has its own, because several
	// instances may write them at once.
	firstNote = ledger.Declare[first]("txn-adoption.*.first", ledger.AfterTopic, "0c3f3e6")
)

// In returns the book that reads through now.
func (b Book) In(now ledger.SyncedView) Book {
	b.View = now.View()
	return b
}

// during names a transactional id during a stay, in a subject.
func during(s *Stay, id string) string {
	hash := sha256.Sum256([]byte(id))
	return fmt.Sprintf("%d.%x", s.Attempt, hash[:16])
}

// Stay returns the note of the newest attempt that led towards a side, or nil.
func (b Book) Stay(side epoch.Side) (*Stay, error) {
	return stayNote.With(side.String()).Get(b.View, b.Mirror)
}

// PutStay stores a stay. It first takes out the ids that don't fit into a note, and returns how many those are.
func (b Book) PutStay(ctx context.Context, side epoch.Side, s *Stay) (dropped int, err error) {
	dropped, err = s.trim(ledger.MaxNoteBytes - 1024)
	if err != nil {
		return 0, err
	}
	return dropped, b.Writer.PutNotes(ctx, stayNote.With(side.String()).New(b.Mirror, *s))
}

// trim keeps the ids that were used last.
func (s *Stay) trim(room int) (dropped int, err error) {
	used := s.lastUses()
	for _, id := range slices.SortedFunc(maps.Keys(s.IDs), func(a, b string) int { return cmp.Compare(used[b], used[a]) }) {
		text, err := json.Marshal(map[string]Passage{id: s.IDs[id]})
		if err != nil {
			return 0, err
		}
		if len(text) > room {
			delete(s.IDs, id)
			dropped++
		} else {
			room -= len(text)
		}
	}
	return dropped, nil
}

// lastUses returns when each id was last used on the cluster that clients leave. Coordinators tell that only of an id that
// has begun a transaction. But a sink has just taken the one that it will use next, among thousands that it never uses
// again. Brokers give producer ids in ascending blocks, so such an id counts as a little newer than the one before it.
func (s *Stay) lastUses() map[string]int64 {
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(s.IDs)), func(id string) bool { return s.IDs[id].There == nil })
	slices.SortFunc(ids, func(a, b string) int { return cmp.Compare(s.IDs[a].There.ProducerID, s.IDs[b].There.ProducerID) })
	used := map[string]int64{}
	last := int64(0)
	for _, id := range ids {
		last++
		if s.IDs[id].There.StartMillis > 0 {
			last = s.IDs[id].There.StartMillis
		}
		used[id] = last
	}
	used[""] = math.MaxInt64 // see SetUnseen
	return used
}

// Adoption returns a transactional id's adoption during a stay, or nil. It takes no lock. Nobody may change the result.
func (b Book) Adoption(s *Stay, id string) (*Adoption, error) {
	return adoptionNote.With(during(s, id)).Shared(b.View, b.Mirror)
}

// PutAdoption returns when the view shows the adoption.
func (b Book) PutAdoption(ctx context.Context, s *Stay, id string, a Adoption) error {
	return b.Writer.PutNotes(ctx, adoptionNote.With(during(s, id)).New(b.Mirror, a))
}

func (b Book) firsts(s *Stay, id string) ledger.Subject[first] {
	return firstNote.With(during(s, b.Mirror+"/"+id))
}

type first struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Sequence  int32  `json:"sequence"`
}

// First returns the sequence of an adopted producer's first batch to a partition, if it was stored. It takes no lock.
func (b Book) First(s *Stay, id, topic string, partition int32) (sequence int32, ok bool) {
	f, _ := b.firsts(s, id).Shared(b.View, ledger.PartitionKey(topic, partition)) // PutFirst refuses what can't be read
	if f == nil {
		return 0, false
	}
	return f.Sequence, true
}

// AllFirst returns [Book.First] of all partitions.
func (b Book) AllFirst(s *Stay, id string) (Sequences, error) {
	all := Sequences{}
	for _, n := range b.firsts(s, id).All(b.View) {
		f, err := firstNote.Read(n)
		if err != nil {
			return nil, err
		}
		all.Add(f.Topic, f.Partition, f.Sequence)
	}
	return all, nil
}

// PutFirst returns when the view shows the sequences. It replaces none that can't be read, because the broker would take
// the later batch for a duplicate of the first.
func (b Book) PutFirst(ctx context.Context, s *Stay, id string, all Sequences) error {
	var notes []*ledger.Note
	for topic, partitions := range all {
		for partition, sequence := range partitions {
			key := ledger.PartitionKey(topic, partition)
			if _, err := b.firsts(s, id).Get(b.View, key); err != nil {
				return err
			}
			notes = append(notes, b.firsts(s, id).New(key, first{topic, partition, sequence}))
		}
	}
	return b.Writer.PutNotes(ctx, notes...)
}

// Forget removes the notes about some ids' adoptions during a stay that has ended.
func (b Book) Forget(ctx context.Context, s *Stay, ids []string) error {
	var gone []*ledger.Note
	firsts := map[string]bool{}
	for _, id := range ids {
		gone = append(gone, adoptionNote.With(during(s, id)).Tombstone(b.Mirror))
		firsts[b.firsts(s, id).Name()] = true
	}
	for n := range b.View.EachNote {
		if firsts[n.Subject] {
			gone = append(gone, n.Tombstone())
		}
	}
	return b.Writer.PutNotes(ctx, gone...)
}
