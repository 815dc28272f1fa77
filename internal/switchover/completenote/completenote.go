// Package completenote defines two ledger entries (notes) that show a switch that the copy is complete, so that the switch need not wait
// for each partition's failover. The instance that runs the switch writes the source's log ends in one note. Each instance that mirrors
// partitions responds with a note that reports its partitions as complete.
package completenote

import (
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

var (
	// SourceEndsNote holds the source's log ends in the state FENCED of the newest switch.
	SourceEndsNote = ledger.Declare[SourceEnds]("switch-drained", ledger.PerMirror, "14f2fcff")
	// CompleteNote holds which partitions one instance has completely copied. Each instance is responsible for some partitions of the
	// ledger topic, and the note's subject ends in the lowest of their numbers.
	CompleteNote = ledger.Declare[Complete]("switch-complete.*", ledger.PerMirror, "14f2fcff")
)

// SourceEnds is the ledger entry in which a switch publishes the source's log end offsets while clients wait. The instances that mirror the
// partitions copy up to these offsets. The entry also permits them to carry out the failover commands that the switch has stored in
// advance.
type SourceEnds struct {
	Seq int64     `json:"seq"` // the sequence number of the switch's state FENCED
	At  time.Time `json:"at"`  // the timestamp of the switch's failover commands, which identifies the switch
	// Read is when the log ends were requested. It is zero if the source is lost.
	Read time.Time `json:"read,omitzero"`
	// Ends has the source's log end of a partition only if that end differs from the copy's position as stored in the ledger (its
	// checkpoint).
	Ends map[string]map[int32]int64 `json:"ends,omitempty"`
	// AllFirst means that Ends was too large for a note. All partitions then fail over before the switch moves the clients.
	AllFirst bool `json:"allFirst,omitempty"`
	// ReadBeforeFence means that the switch also read the source's log ends before the state FENCED. Busy then lists, sorted, the topics
	// that are not idle in the sense of [SourceEnds.Idle].
	ReadBeforeFence bool     `json:"surveyed,omitempty"`
	Busy            []string `json:"busy,omitempty"`
}

// FailsOverFirst is the value in [SourceEnds].Ends for a partition that must fail over before the switch moves the clients.
const FailsOverFirst = -1

// Of returns the source's log ends for the switch whose failover commands have the timestamp at, or nil. An unreadable ledger entry is
// ignored, which only makes the switch wait.
func Of(v ledger.Notes, mirror string, at time.Time) *SourceEnds {
	if d, _ := SourceEndsNote.Shared(v, mirror); d != nil && d.At.Equal(at) {
		return d
	}
	return nil
}

// Lost reports whether the source was declared lost, so that the switch expects no response from it.
func (d *SourceEnds) Lost() bool { return d.Read.IsZero() }

// End returns the source's log end of a partition, or [FailsOverFirst]. If listed is false, the source's log ends at the copy's position as
// stored in the ledger (its checkpoint).
func (d *SourceEnds) End(topic string, partition int32) (end int64, listed bool) {
	if d.AllFirst {
		return FailsOverFirst, true
	}
	end, listed = d.Ends[topic][partition]
	return end, listed
}

// Idle reports whether all partitions of a topic start and end at the offsets that the ledger has, and no client has changed the topic
// during the switch.
func (d *SourceEnds) Idle(topic string) bool {
	_, busy := slices.BinarySearch(d.Busy, topic)
	return d.ReadBeforeFence && !busy
}

// SetEnd stores the source's log end of a partition in d.
func (d *SourceEnds) SetEnd(topic string, partition int32, end int64) {
	if d.Ends == nil {
		d.Ends = map[string]map[int32]int64{}
	}
	if d.Ends[topic] == nil {
		d.Ends[topic] = map[int32]int64{}
	}
	d.Ends[topic][partition] = end
}

// Note encodes d as a ledger note. If the log ends don't fit, Note removes them from d and sets AllFirst.
func (d *SourceEnds) Note(mirror string) *ledger.Note {
	if n := SourceEndsNote.New(mirror, *d); len(n.Value) <= ledger.MaxNoteBytes {
		return n
	}
	*d = SourceEnds{Seq: d.Seq, At: d.At, Read: d.Read, AllFirst: true}
	return SourceEndsNote.New(mirror, *d)
}

// Complete is the ledger entry in which an instance reports to a switch that its partitions have finished copying. Their groups' offsets
// and their configs are then in sync too. Any instance can write such an entry, so Complete is no evidence that the records are copied. The
// evidence is each partition's stored copy position (checkpoint), which only the instance that mirrors the partition can write (W34).
type Complete struct {
	At time.Time `json:"at"` // the timestamp of the switch's failover commands, which identifies the switch
	// LedgerPartitions lists partitions of the ledger topic, sorted. The report covers every mirrored partition whose state is stored in
	// one of them.
	LedgerPartitions []int32 `json:"homes"`
	// Except lists, by topic and sorted, the partitions that the report doesn't cover. These partitions fail over before the clients move.
	Except map[string][]int32 `json:"except,omitempty"`
	// Groups summarises the last copy of the groups' offsets. It is nil if the mirror copies no groups.
	Groups *groupreport.Report `json:"groups,omitempty"`
}

// Note encodes c as a ledger note. LedgerPartitions must not be empty.
func (c *Complete) Note(mirror string) *ledger.Note {
	return CompleteNote.With(strconv.Itoa(int(c.LedgerPartitions[0]))).New(mirror, *c)
}

// Reports is the list of the instances' reports to one switch. In each report, an instance states in the ledger that its partitions are
// completely copied.
type Reports []*Complete

// Reports returns the [Complete] notes that belong to the same failover commands as d.
func (d *SourceEnds) Reports(v ledger.Notes, mirror string) (all Reports) {
	for n := range ledger.Partitions {
		if c, _ := CompleteNote.With(strconv.Itoa(n)).Shared(v, mirror); c != nil && c.At.Equal(d.At) {
			// an unreadable note only makes the switch wait
			all = append(all, c)
		}
	}
	return all
}

// IsComplete reports whether an instance has reported the partition as completely copied.
func (all Reports) IsComplete(p *ledger.Partition) bool {
	return slices.ContainsFunc(all, func(c *Complete) bool {
		_, covered := slices.BinarySearch(c.LedgerPartitions, p.LedgerPartition)
		_, excepted := slices.BinarySearch(c.Except[p.Topic], p.Partition)
		return covered && !excepted
	})
}

// LedgerPartitions returns, for each ledger partition, whether a report covers it.
func (all Reports) LedgerPartitions() (reported [ledger.Partitions]bool) {
	for n := range reported {
		reported[n] = slices.ContainsFunc(all, func(c *Complete) bool { return slices.Contains(c.LedgerPartitions, int32(n)) })
	}
	return reported
}

// HasException reports whether any partition of the topic fails over before the switch moves the clients.
func (all Reports) HasException(topic string) bool {
	return slices.ContainsFunc(all, func(c *Complete) bool { return len(c.Except[topic]) > 0 })
}

// Groups returns the instances' reports on the copying of the groups' offsets.
func (all Reports) Groups() (reports []*groupreport.Report) {
	for _, c := range all {
		if c.Groups != nil {
			reports = append(reports, c.Groups)
		}
	}
	return reports
}
