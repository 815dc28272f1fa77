package txnnote

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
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

func staySubject(side epoch.Side) string { return "txn-stay." + side.String() }

func adoptionSubject(attempt int64, id string) string {
	hash := sha256.Sum256([]byte(id))
	return fmt.Sprintf("txn-adoption.%d.%x", attempt, hash[:16])
}

// Stay returns the note of the newest attempt that led towards a side. It is nil if there is none that can be read.
func (b Book) Stay(side epoch.Side) *Stay {
	s := &Stay{}
	if n := b.View.Note(staySubject(side), b.Mirror); n == nil || n.Read(s) != nil {
		return nil
	}
	return s
}

// PutStay stores a stay. It first takes out the ids that don't fit into a note, and returns how many those are.
func (b Book) PutStay(ctx context.Context, side epoch.Side, s *Stay) (dropped int, err error) {
	if dropped, err = s.trim(ledger.MaxNoteBytes - 1024); err != nil {
		return 0, err
	}
	return dropped, b.Writer.PutValue(ctx, staySubject(side), b.Mirror, s)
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
	used, last := map[string]int64{}, int64(0)
	for _, id := range ids {
		if last++; s.IDs[id].There.StartMillis > 0 {
			last = s.IDs[id].There.StartMillis
		}
		used[id] = last
	}
	return used
}

// Adoption returns a transactional id's adoption during a stay, or nil. It takes no lock.
func (b Book) Adoption(s *Stay, id string) *Adoption {
	a := &Adoption{}
	if n := b.View.Note(adoptionSubject(s.Attempt, id), b.Mirror); n == nil || n.Read(a) != nil {
		return nil
	}
	return a
}

// PutAdoption returns when the view shows the adoption.
func (b Book) PutAdoption(ctx context.Context, s *Stay, id string, a Adoption) error {
	return b.Writer.PutValue(ctx, adoptionSubject(s.Attempt, id), b.Mirror, a)
}

// firstSubject is that of the notes with an adopted producer's first sequences. Each partition has its own, because
// several instances may write them at once.
func (b Book) firstSubject(attempt int64, id string) string {
	return adoptionSubject(attempt, b.Mirror+"/"+id) + ".first"
}

type first struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Sequence  int32  `json:"sequence"`
}

// First returns the sequence of an adopted producer's first batch to a partition, if it was stored. It takes no lock.
func (b Book) First(s *Stay, id, topic string, partition int32) (sequence int32, ok bool) {
	var f first
	n := b.View.Note(b.firstSubject(s.Attempt, id), ledger.RecordKey(topic, partition))
	ok = n != nil && n.Read(&f) == nil
	return f.Sequence, ok
}

// AllFirst returns [Book.First] of all partitions.
func (b Book) AllFirst(s *Stay, id string) Sequences {
	all := Sequences{}
	for _, n := range b.View.Notes(b.firstSubject(s.Attempt, id)) {
		var f first
		if n.Read(&f) == nil {
			all.Add(f.Topic, f.Partition, f.Sequence)
		}
	}
	return all
}

// PutFirst returns when the view shows the sequences.
func (b Book) PutFirst(ctx context.Context, s *Stay, id string, all Sequences) error {
	var notes []*ledger.Note
	for topic, partitions := range all {
		for partition, sequence := range partitions {
			n, err := ledger.NewNote(b.firstSubject(s.Attempt, id), ledger.RecordKey(topic, partition), first{topic, partition, sequence})
			if err != nil {
				return err
			}
			notes = append(notes, n)
		}
	}
	return b.Writer.PutNotes(ctx, notes...)
}

// Forget removes the notes about some ids' adoptions during a stay that has ended.
func (b Book) Forget(ctx context.Context, s *Stay, ids []string) error {
	var gone []*ledger.Note
	firsts := map[string]bool{}
	for _, id := range ids {
		gone = append(gone, &ledger.Note{Subject: adoptionSubject(s.Attempt, id), ID: b.Mirror})
		firsts[b.firstSubject(s.Attempt, id)] = true
	}
	for n := range b.View.EachNote {
		if firsts[n.Subject] {
			gone = append(gone, &ledger.Note{Subject: n.Subject, ID: n.ID})
		}
	}
	return b.Writer.PutNotes(ctx, gone...)
}
