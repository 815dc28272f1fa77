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

// CopiesNote holds which groups' offsets are copies.
var CopiesNote = ledger.Declare[Copies]("groups-copies", ledger.PerPartition, "e4328f6")

// Copies names the groups whose offset of one partition is a copy of the source's. Brokers don't record who has committed,
// so only this tells a later owner which offsets it may set back or delete.
type Copies struct {
	Names Names `json:"names,omitempty"` // sorted
	// A stop adds itself, and for each name the offset at which both clusters had the group then, or -1.
	Stop *Stop   `json:"stop,omitempty"`
	At   []int64 `json:"at,omitempty"`
}

// maxCopies keeps names and offsets within a note. Further groups count as clients' own.
const maxCopies = 30_000

// NewCopies returns the note for groups and their offsets. It keeps the offsets only with a stop.
func NewCopies(groups map[Hash]int64, stop *Stop) *Copies {
	c := &Copies{Stop: stop}
	sorted := slices.SortedFunc(maps.Keys(groups), func(a, b Hash) int { return bytes.Compare(a[:], b[:]) })
	for _, h := range sorted[:min(len(sorted), maxCopies)] {
		c.Names = append(c.Names, h[:]...)
		if stop != nil {
			c.At = append(c.At, groups[h])
		}
	}
	return c
}

// With returns the note with further groups, of which the stop knew nothing. It accepts nil.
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
	return NewCopies(all, c.Stop)
}

// ReadCopies returns a partition's note, or nil if it has no readable one. All offsets then count as clients' own, which
// Lockstep neither sets back nor deletes.
func ReadCopies(v ledger.Notes, topic string, partition int32) *Copies {
	c, _ := CopiesNote.Get(v, ledger.PartitionKey(topic, partition))
	return c
}

// All yields the groups. It accepts nil.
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

// Has reports whether a group's offset is a copy. It accepts nil.
func (c *Copies) Has(group string) bool {
	_, ok := c.find(group)
	return ok
}

// AtStop returns the offset at which both clusters had a group when l was stopped, or -1. It accepts nil.
func (c *Copies) AtStop(group string, l *epoch.Log) int64 {
	if i, ok := c.find(group); ok && i < len(c.At) && c.Stop.opened(l) {
		return c.At[i]
	}
	return -1
}

// AllAtStop returns [Copies.AtStop] for each group, and reports whether the note is that of l's stop. It accepts nil.
func (c *Copies) AllAtStop(l *epoch.Log) (all map[Hash]int64, stopped bool) {
	all = map[Hash]int64{}
	stopped = c != nil && c.Stop.opened(l)
	for i, h := range slices.Collect(c.All()) {
		all[h] = -1
		if stopped && i < len(c.At) {
			all[h] = c.At[i]
		}
	}
	return all, stopped
}
