package groupreport

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"sort"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// CopiesNote holds which groups' offsets are copies. An offset is a copy if Lockstep has copied it from the source, as opposed to a client
// having committed it.
var CopiesNote = ledger.Declare[Copies]("groups-copies", ledger.PerPartition, "e4328f6")

// Copies is a note in the ledger about one partition. It lists the groups whose committed offsets Lockstep has copied from the source,
// because brokers don't store who committed an offset. An instance that takes the partition over may lower or delete only the listed
// groups' offsets.
type Copies struct {
	Names Names `json:"names,omitempty"` // sorted
	// Failover and At are set when the partition fails over. Failover identifies that failover. At holds, for each name, the offset that
	// the group had on both clusters at that time, or -1.
	Failover *FailoverID `json:"stop,omitempty"`
	At       []int64     `json:"at,omitempty"`
}

// maxCopies is the most groups that a Copies note lists, so that the names and offsets fit into one ledger note. The offsets of further
// groups are treated as if clients had committed them.
const maxCopies = 30_000

// NewCopies returns a note that lists the given groups. The note includes the groups' offsets only if failover is not nil.
func NewCopies(groups map[Hash]int64, failover *FailoverID) *Copies {
	c := &Copies{Failover: failover}
	sorted := slices.SortedFunc(maps.Keys(groups), func(a, b Hash) int { return bytes.Compare(a[:], b[:]) })
	for _, h := range sorted[:min(len(sorted), maxCopies)] {
		c.Names = append(c.Names, h[:]...)
		if failover != nil {
			c.At = append(c.At, groups[h])
		}
	}
	return c
}

// With returns a copy of the note that also lists the given groups. A newly added group gets -1 as its offset at the failover. c may be
// nil.
func (c *Copies) With(groups []string) *Copies {
	all := map[Hash]int64{}
	for _, name := range groups {
		all[HashOf(name)] = -1
	}
	if c == nil {
		return NewCopies(all, nil)
	}
	for i, h := range slices.Collect(c.All()) {
		all[h] = -1
		if i < len(c.At) {
			all[h] = c.At[i]
		}
	}
	return NewCopies(all, c.Failover)
}

// ReadCopies returns a partition's Copies note, or nil if the ledger has no readable note. Without the note, all offsets are treated as if
// clients had committed them, so Lockstep neither lowers nor deletes them.
func ReadCopies(v ledger.Notes, topic string, partition int32) *Copies {
	c, _ := CopiesNote.Get(v, ledger.PartitionKey(topic, partition))
	return c
}

// All yields the hashes of the listed groups' names. c may be nil.
func (c *Copies) All() iter.Seq[Hash] {
	return func(yield func(Hash) bool) {
		for i := 0; c != nil && i+hashSize <= len(c.Names) && yield(Hash(c.Names[i:])); i += hashSize {
		}
	}
}

func (c *Copies) find(group string) (int, bool) {
	if c == nil {
		return 0, false
	}
	h := HashOf(group)
	return sort.Find(len(c.Names)/hashSize, func(i int) int { return bytes.Compare(h[:], c.Names[i*hashSize:][:hashSize]) })
}

// Has reports whether the note lists a group's offset as a copy. c may be nil.
func (c *Copies) Has(group string) bool {
	_, ok := c.find(group)
	return ok
}

// AtFailover returns the offset that a group had on both clusters when the log l was failed over, or -1. c may be nil.
func (c *Copies) AtFailover(group string, l *epoch.Log) int64 {
	if i, ok := c.find(group); ok && i < len(c.At) && c.Failover.opened(l) {
		return c.At[i]
	}
	return -1
}

// AllAtFailover returns the result of [Copies.AtFailover] for each listed group. It also reports whether the note was written for the
// failover of the log l. c may be nil.
func (c *Copies) AllAtFailover(l *epoch.Log) (all map[Hash]int64, matches bool) {
	all = map[Hash]int64{}
	matches = c != nil && c.Failover.opened(l)
	for i, h := range slices.Collect(c.All()) {
		all[h] = -1
		if matches && i < len(c.At) {
			all[h] = c.At[i]
		}
	}
	return all, matches
}
