// Package completenote defines two ledger entries (notes) through which a switch learns that the copy is complete. With them, the switch
// need not wait for each partition's failover.
//
// The instance that runs the switch writes the source's log ends in the first entry. Each instance that mirrors partitions copies up to
// these ends, and then reports its partitions as complete in the second entry.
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
	// CompleteNote holds which partitions one instance has completely copied. Each instance needs a key of its own. So the key ends in the
	// number of the first partition of the ledger topic that is assigned to the instance.
	CompleteNote = ledger.Declare[Complete]("switch-complete.*", ledger.PerMirror, "14f2fcff")
)

// SourceEnds is the ledger entry in which a switch publishes the source's log end offsets while clients wait. The mirroring instances copy
// up to these offsets.
//
// Earlier, the switch has stored a failover command for each partition in the ledger. The instances may carry out those commands only once
// this entry exists.
type SourceEnds struct {
	Seq int64     `json:"seq"` // the sequence number of the switch's state FENCED
	At  time.Time `json:"at"`  // the timestamp of the switch's failover commands, which identifies the switch
	// Read is when the log ends were requested. It is zero if the source is lost.
	Read time.Time `json:"read,omitzero"`
	// Ends has the source's log end of a partition only if that end differs from the copy's position as stored in the ledger (its
	// checkpoint).
	Ends map[string]map[int32]int64 `json:"ends,omitempty"`
	// AllFirst means that Ends was left out, because it was too large for a ledger entry. The copies then can't be compared with the log
	// ends, so all partitions fail over before the switch moves the clients.
	AllFirst bool `json:"allFirst,omitempty"`
	// ReadBeforeFence means that the switch looked for idle topics before the state FENCED. An idle topic was already completely copied
	// then, and no client has changed it since. If ReadBeforeFence is set, Busy lists all other topics, sorted.
	ReadBeforeFence bool     `json:"surveyed,omitempty"`
	Busy            []string `json:"busy,omitempty"`
}

// FailsOverFirst is the value in [SourceEnds].Ends for a partition that must fail over before the switch moves the clients.
const FailsOverFirst = -1

// Of returns the source's log ends that a switch has published in the ledger, or nil. The switch is identified by the timestamp of its
// failover commands. An unreadable entry also gives nil. That is safe, because it only delays the switch.
func Of(v ledger.Notes, mirror string, at time.Time) *SourceEnds {
	if d, _ := SourceEndsNote.Shared(v, mirror); d != nil && d.At.Equal(at) {
		return d
	}
	return nil
}

// Lost reports whether the source was declared lost, so that the switch expects no response from it.
func (d *SourceEnds) Lost() bool { return d.Read.IsZero() }

// End returns the source's log end of a partition. It returns [FailsOverFirst] instead if the partition must fail over before the clients
// move. The second result is false if d has no value for the partition. The source's log then ends at the copy's position as stored in the
// ledger (its checkpoint).
func (d *SourceEnds) End(topic string, partition int32) (end int64, listed bool) {
	if d.AllFirst {
		return FailsOverFirst, true
	}
	end, listed = d.Ends[topic][partition]
	return end, listed
}

// Idle reports whether a topic needs no more copying during the switch. Its partitions on the source start and end at the same offsets that
// the ledger records for their copies. And no client has changed the topic during the switch.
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

// Note encodes d as a ledger entry. If the entry would exceed the size limit, Note removes the log ends from d. It then sets d.AllFirst,
// which makes all partitions fail over before the clients move.
func (d *SourceEnds) Note(mirror string) *ledger.Note {
	if n := SourceEndsNote.New(mirror, *d); len(n.Value) <= ledger.MaxNoteBytes {
		return n
	}
	*d = SourceEnds{Seq: d.Seq, At: d.At, Read: d.Read, AllFirst: true}
	return SourceEndsNote.New(mirror, *d)
}

// Complete is the ledger entry in which an instance reports that it has finished copying its partitions for a switch. Their groups' offsets
// and their configs are then in sync too.
//
// The report may come from an instance that has meanwhile lost the partitions to another instance. So the switch also verifies each
// partition's copy position in the ledger (its checkpoint), which only the current instance can write (W34).
type Complete struct {
	At time.Time `json:"at"` // the timestamp of the switch's failover commands, which identifies the switch
	// LedgerPartitions lists partitions of the ledger topic, sorted. The report covers every mirrored partition whose state is stored in
	// one of them.
	LedgerPartitions []int32 `json:"homes"`
	// Except lists the partitions that the instance could not confirm as complete. They fail over before the clients move instead. It maps
	// each topic to sorted partition numbers.
	Except map[string][]int32 `json:"except,omitempty"`
	// Groups summarises the last copy of the groups' offsets. It is nil if the mirror copies no groups.
	Groups *groupreport.Report `json:"groups,omitempty"`
}

// Note encodes c as a ledger note. LedgerPartitions must not be empty.
func (c *Complete) Note(mirror string) *ledger.Note {
	return CompleteNote.With(strconv.Itoa(int(c.LedgerPartitions[0]))).New(mirror, *c)
}

// Reports is a list of ledger entries that the mirroring instances have written during one switch. In each entry, an instance reports that
// the partitions which it mirrors are completely copied.
type Reports []*Complete

// Reports returns the ledger entries in which instances have reported their partitions as completely copied. It returns only the entries
// for the switch that has published d.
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

// LedgerPartitions returns a flag for each partition of the ledger topic. The flag is set if the instance that is assigned that partition
// has reported the end of its copying.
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
