// Package completenote has the two notes by which a switch learns that a copy is complete, without waiting for its stop.
// The attempt says where the source's logs end, and each owner answers for its partitions.
package completenote

import (
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

var (
	// DrainedNote holds where the source's logs end behind the fence of the newest attempt.
	DrainedNote = ledger.Declare[Drained]("switch-drained", ledger.PerMirror, "14f2fcff")
	// CompleteNote holds which partitions of one owner are complete. Its subject ends in that owner's lowest ledger partition.
	CompleteNote = ledger.Declare[Complete]("switch-complete.*", ledger.PerMirror, "14f2fcff")
)

// Drained lets the owners act on an attempt's prepared stops.
type Drained struct {
	Seq int64     `json:"seq"` // of the state behind the fence
	At  time.Time `json:"at"`  // of the commands
	// Read is when the ends were asked for. It is zero if the source is lost.
	Read time.Time `json:"read,omitzero"`
	// Ends has the partitions whose checkpoints did not stand at the source's end.
	Ends map[string]map[int32]int64 `json:"ends,omitempty"`
	// AllFirst says that those were too many for a note, so all partitions stop before the decision.
	AllFirst bool `json:"allFirst,omitempty"`
	// Surveyed says that the attempt has read the source before the fence. Busy then has the sorted topics that are not quiet.
	Surveyed bool     `json:"surveyed,omitempty"`
	Busy     []string `json:"busy,omitempty"`
}

// StopsFirst stands in [Drained].Ends for a partition that must stop before the decision.
const StopsFirst = -1

// Of returns the note for a mirror's commands of one time, or nil. One that can't be read only makes the attempt wait.
func Of(v ledger.Notes, mirror string, at time.Time) *Drained {
	if d, _ := DrainedNote.Shared(v, mirror); d != nil && d.At.Equal(at) {
		return d
	}
	return nil
}

// Lost reports whether the attempt expects no answer from the source.
func (d *Drained) Lost() bool { return d.Read.IsZero() }

// End returns what the note says of a partition. If it is not listed, it is quiet: it ends where its checkpoint stands.
func (d *Drained) End(topic string, partition int32) (end int64, listed bool) {
	if d.AllFirst {
		return StopsFirst, true
	}
	end, listed = d.Ends[topic][partition]
	return end, listed
}

// Quiet reports whether all of a topic's logs start and end where the ledger says, and no client has touched it.
func (d *Drained) Quiet(topic string) bool {
	_, busy := slices.BinarySearch(d.Busy, topic)
	return d.Surveyed && !busy
}

// List adds a partition's end.
func (d *Drained) List(topic string, partition int32, end int64) {
	if d.Ends == nil {
		d.Ends = map[string]map[int32]int64{}
	}
	if d.Ends[topic] == nil {
		d.Ends[topic] = map[int32]int64{}
	}
	d.Ends[topic][partition] = end
}

// Note makes the note, without the ends if they don't fit.
func (d *Drained) Note(mirror string) *ledger.Note {
	if n := DrainedNote.New(mirror, *d); len(n.Value) <= ledger.MaxNoteBytes {
		return n
	}
	*d = Drained{Seq: d.Seq, At: d.At, Read: d.Read, AllFirst: true}
	return DrainedNote.New(mirror, *d)
}

// Complete says that partitions copy nothing more, and that their groups' offsets and their configs are in step. Any
// instance may write a note, so it proves nothing about records: the checkpoints do, which only the owner can write (W34).
type Complete struct {
	At     time.Time          `json:"at"`               // of the commands
	Homes  []int32            `json:"homes"`            // the ledger partitions that it is about, sorted
	Except map[string][]int32 `json:"except,omitempty"` // their partitions that stop before the decision, sorted
	// Groups sums up the last sync. It is nil if the mirror syncs no groups.
	Groups *groupreport.Report `json:"groups,omitempty"`
}

// Note makes the note. Homes must not be empty.
func (c *Complete) Note(mirror string) *ledger.Note {
	return CompleteNote.With(strconv.Itoa(int(c.Homes[0]))).New(mirror, *c)
}

// Answers are the notes of all owners.
type Answers []*Complete

// Answers returns those that are about d's commands.
func (d *Drained) Answers(v ledger.Notes, mirror string) (all Answers) {
	for n := range ledger.Partitions {
		if c, _ := CompleteNote.With(strconv.Itoa(n)).Shared(v, mirror); c != nil && c.At.Equal(d.At) { // as in Of
			all = append(all, c)
		}
	}
	return all
}

// Has reports whether an owner has called a partition complete.
func (all Answers) Has(p *ledger.Partition) bool {
	return slices.ContainsFunc(all, func(c *Complete) bool {
		_, covered := slices.BinarySearch(c.Homes, p.LedgerPartition)
		_, excepted := slices.BinarySearch(c.Except[p.Topic], p.Partition)
		return covered && !excepted
	})
}

// Homes says which ledger partitions they are about.
func (all Answers) Homes() (answered [ledger.Partitions]bool) {
	for n := range answered {
		answered[n] = slices.ContainsFunc(all, func(c *Complete) bool { return slices.Contains(c.Homes, int32(n)) })
	}
	return answered
}

// Except reports whether an owner stops a partition of a topic before the decision.
func (all Answers) Except(topic string) bool {
	return slices.ContainsFunc(all, func(c *Complete) bool { return len(c.Except[topic]) > 0 })
}

// Groups returns the owners' reports on the groups.
func (all Answers) Groups() (reports []*groupreport.Report) {
	for _, c := range all {
		if c.Groups != nil {
			reports = append(reports, c.Groups)
		}
	}
	return reports
}
