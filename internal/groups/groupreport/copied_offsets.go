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

// CopiesNote holds the list of groups whose offsets Lockstep has copied. The list tells offsets that came from the source apart from
// offsets that clients have committed on the destination.
var CopiesNote = ledger.Declare[Copies]("groups-copies", ledger.PerPartition, "e4328f6")

// Copies is a note in the ledger about one partition. It lists the groups whose committed offsets Lockstep has copied from the source. An
// instance that takes the partition over may lower or delete only those groups' offsets. Without the list, the instance could not tell them
// from clients' commits, because brokers don't store who committed an offset.
type Copies struct {
	Names Names `json:"names,omitempty"` // sorted
	// Failover and At are set when the partition fails over. Failover identifies that failover. At holds, for each name, the offset that
	// the group had on both clusters at that time, or -1.
	Failover *FailoverID `json:"stop,omitempty"`
	At       []int64     `json:"at,omitempty"`
}

// maxCopies limits the ledger's list of the groups whose offsets Lockstep has copied, so that the list fits into one ledger note. If a
// group doesn't fit, the next instance takes its offset for a client's commit, and so doesn't lower or delete it.
const maxCopies = 30_000

// NewCopies returns a ledger note which says that Lockstep has copied the given groups' offsets from the source. If failover is not nil,
// the note also stores each group's offset at that failover, for a later failback.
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

// With returns a new list of the groups whose offsets Lockstep has copied: the groups in c, and the given groups. For a newly added group,
// the offset at the failover is stored as -1, which means unknown. c may be nil.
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

// ReadCopies reads from the ledger the list of groups whose offsets of a partition Lockstep has copied from the source. It returns nil if
// the ledger has no readable list. Lockstep then takes all offsets for clients' own commits, and neither lowers nor deletes them.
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

// Has reports whether the group's offset on the destination is listed as copied by Lockstep, as opposed to committed by a client. c may be
// nil.
func (c *Copies) Has(group string) bool {
	_, ok := c.find(group)
	return ok
}

// AtFailover returns a group's committed offset at the time when the partition with the log l failed over. It returns -1 if the two
// clusters had different offsets then, or if c has no offset for this group and this failover. c may be nil.
func (c *Copies) AtFailover(group string, l *epoch.Log) int64 {
	if i, ok := c.find(group); ok && i < len(c.At) && c.Failover.opened(l) {
		return c.At[i]
	}
	return -1
}

// AllAtFailover returns each group in c with its committed offset at the time when the partition failed over, or with -1 if that offset is
// unknown. l is the partition's log. If c was not written for that failover, matches is false and all offsets are -1. c may be nil.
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
