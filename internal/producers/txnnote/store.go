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

// Store reads and writes the ledger entries that let one mirror's transactional producers continue after a switch.
//
// These entries are stored under the mirror's name, which puts them into the same ledger partition as the entries about the switch's
// progress. So an instance that has read of a step of the switch has also read the producers' entries that were written before that step.
type Store struct {
	View   *ledger.View
	Writer *ledger.Writer
	Mirror string
}

var (
	// snapshotNote holds the state of the transactional ids at a switch. The note's key says whether the clients moved to the source or to
	// the destination.
	snapshotNote = ledger.Declare[Snapshot]("txn-stay.*", ledger.PerMirror, "b025eb1")
	// adoptionNote holds a transactional producer's identity after a switch. The entry pairs the producer id and epoch that the producer
	// still sends with those that the new cluster has issued for it.
	adoptionNote = ledger.Declare[Adoption]("txn-adoption.*", ledger.PerMirror, "b025eb1")
	// firstSequenceNote holds the sequence number of a moved transactional producer's first batch to a partition. Each partition has its
	// own note, because several instances may write these notes concurrently.
	firstSequenceNote = ledger.Declare[firstSequence]("txn-adoption.*.first", ledger.AfterTopic, "0c3f3e6")
)

// In returns a copy of b that reads from the given up-to-date copy of the ledger.
func (b Store) In(now ledger.SyncedView) Store {
	b.View = now.View()
	return b
}

// snapshotKey returns the part of a ledger note's key that identifies a transactional id within one switch's snapshot.
func snapshotKey(s *Snapshot, id string) string {
	hash := sha256.Sum256([]byte(id))
	return fmt.Sprintf("%d.%x", s.Attempt, hash[:16])
}

// Snapshot returns the snapshot of transactional ids from the latest switch attempt towards side (source or destination), or nil.
func (b Store) Snapshot(side epoch.Side) (*Snapshot, error) {
	return snapshotNote.With(side.String()).Get(b.View, b.Mirror)
}

// PutSnapshot stores a snapshot. It first removes the transactional ids that don't fit into a ledger note, and returns how many it removed.
func (b Store) PutSnapshot(ctx context.Context, side epoch.Side, s *Snapshot) (dropped int, err error) {
	dropped, err = s.trim(ledger.MaxNoteBytes - 1024)
	if err != nil {
		return 0, err
	}
	return dropped, b.Writer.PutNotes(ctx, snapshotNote.With(side.String()).New(b.Mirror, *s))
}

// trim removes transactional ids until the snapshot fits into room bytes. It keeps the most recently used ids.
func (s *Snapshot) trim(room int) (dropped int, err error) {
	used := s.lastUses()
	for _, id := range slices.SortedFunc(maps.Keys(s.IDs), func(a, b string) int { return cmp.Compare(used[b], used[a]) }) {
		text, err := json.Marshal(map[string]IDState{id: s.IDs[id]})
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

// lastUses estimates when each transactional id was last used on the cluster that the clients leave. If the snapshot is too large for the
// ledger, the least recently used ids are dropped.
//
// A coordinator reports a time only for a transactional id that has begun a transaction. But a Flink sink initialises its next id in
// advance, and that id must be kept in preference to thousands that the sink never uses again. Brokers issue producer ids in ascending
// blocks. So the entries are sorted by producer id, and an entry without a time counts as slightly newer than the entry before it.
func (s *Snapshot) lastUses() map[string]int64 {
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(s.IDs)), func(id string) bool { return s.IDs[id].Newest == nil })
	slices.SortFunc(ids, func(a, b string) int { return cmp.Compare(s.IDs[a].Newest.ProducerID, s.IDs[b].Newest.ProducerID) })
	used := map[string]int64{}
	last := int64(0)
	for _, id := range ids {
		last++
		if s.IDs[id].Newest.StartMillis > 0 {
			last = s.IDs[id].Newest.StartMillis
		}
		used[id] = last
	}
	// An entry with the empty transactional id is not a producer, but a flag that [Snapshot.SetLocalUnknown] sets. It counts as the newest
	// entry, so that it is never dropped from the snapshot.
	used[""] = math.MaxInt64
	return used
}

// Adoption returns the ledger note that pairs a moved producer's old and new producer ids, or nil. id is the transactional id, and s
// describes the switch. Adoption takes no lock. The caller must not change the result.
func (b Store) Adoption(s *Snapshot, id string) (*Adoption, error) {
	return adoptionNote.With(snapshotKey(s, id)).Shared(b.View, b.Mirror)
}

// PutAdoption stores the note that pairs a moved producer's old and new producer ids. It returns when the instance's copy of the ledger
// contains the note.
func (b Store) PutAdoption(ctx context.Context, s *Snapshot, id string, a Adoption) error {
	return b.Writer.PutNotes(ctx, adoptionNote.With(snapshotKey(s, id)).New(b.Mirror, a))
}

func (b Store) firstSequenceSubject(s *Snapshot, id string) ledger.Subject[firstSequence] {
	return firstSequenceNote.With(snapshotKey(s, b.Mirror+"/"+id))
}

// firstSequence is a ledger entry about one transactional producer and one partition. It holds the sequence number of the first batch that
// the producer sent to the partition after a switch. The new cluster's broker expects the producer to begin at 0, so the proxy subtracts
// this number from the producer's sequence numbers.
type firstSequence struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Sequence  int32  `json:"sequence"`
}

// FirstSequence returns the sequence number of the first batch that a transactional producer sent to a partition after the switch that s
// describes. ok is false if the ledger doesn't have that number. FirstSequence takes no lock.
func (b Store) FirstSequence(s *Snapshot, id, topic string, partition int32) (sequence int32, ok bool) {
	// An unreadable note counts as missing. That is safe, because PutFirstSequences refuses to replace such a note.
	f, _ := b.firstSequenceSubject(s, id).Shared(b.View, ledger.PartitionKey(topic, partition))
	if f == nil {
		return 0, false
	}
	return f.Sequence, true
}

// FirstSequences returns the result of [Store.FirstSequence] for all partitions.
func (b Store) FirstSequences(s *Snapshot, id string) (Sequences, error) {
	all := Sequences{}
	for _, n := range b.firstSequenceSubject(s, id).All(b.View) {
		f, err := firstSequenceNote.Read(n)
		if err != nil {
			return nil, err
		}
		all.Add(f.Topic, f.Partition, f.Sequence)
	}
	return all, nil
}

// PutFirstSequences stores, for each partition, the sequence number of the first batch that a transactional producer sent after a switch.
// It returns when the instance's copy of the ledger contains the numbers.
//
// The proxy subtracts the stored number from the producer's sequence numbers, so the number must never change. If it did, a second batch
// would reach the broker with the sequence number 0, and be dropped as a duplicate. So PutFirstSequences fails rather than replace an
// unreadable entry.
func (b Store) PutFirstSequences(ctx context.Context, s *Snapshot, id string, all Sequences) error {
	var notes []*ledger.Note
	for topic, partitions := range all {
		for partition, sequence := range partitions {
			key := ledger.PartitionKey(topic, partition)
			if _, err := b.firstSequenceSubject(s, id).Get(b.View, key); err != nil {
				return err
			}
			notes = append(notes, b.firstSequenceSubject(s, id).New(key, firstSequence{topic, partition, sequence}))
		}
	}
	return b.Writer.PutNotes(ctx, notes...)
}

// DeleteAdoptions deletes what the ledger holds for translating the requests of the given transactional ids: their new producer ids
// ([Adoption]), and the sequence numbers of their first batches. These entries are stored separately for each switch, and s says which
// switch's entries to delete.
func (b Store) DeleteAdoptions(ctx context.Context, s *Snapshot, ids []string) error {
	var gone []*ledger.Note
	firsts := map[string]bool{}
	for _, id := range ids {
		gone = append(gone, adoptionNote.With(snapshotKey(s, id)).Tombstone(b.Mirror))
		firsts[b.firstSequenceSubject(s, id).Name()] = true
	}
	for n := range b.View.EachNote {
		if firsts[n.Subject] {
			gone = append(gone, n.Tombstone())
		}
	}
	return b.Writer.PutNotes(ctx, gone...)
}
