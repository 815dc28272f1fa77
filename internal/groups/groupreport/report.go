// Package groupreport defines the ledger notes about the copying of consumer groups' offsets. A [Request] is an operator's request to copy
// the offsets now. A [Report] lists the offsets of one partition that a failover or such a request has not copied. Reports are in the
// ledger so that any instance can show them, and so that an instance that takes a partition over can write the missing offsets.
package groupreport

import (
	"encoding/binary"
	"hash/fnv"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

var (
	// ReportNote holds which group offsets of a partition are not in sync.
	ReportNote = ledger.Declare[Report]("groups", ledger.PerPartition, "9fd705b")
	// RequestNote holds a request to sync groups now.
	RequestNote = ledger.Declare[Request]("groups-sync", ledger.PerTopic, "9fd705b")
)

// Request is the ledger note in which an operator requests an immediate sync of a topic's group offsets, with `lockstep groups sync`. The
// instances that mirror the topic's partitions carry it out.
type Request struct {
	Seq    int64     `json:"seq"`
	Until  time.Time `json:"until"`            // an instance that reads the request after this time ignores it
	Groups []string  `json:"groups,omitempty"` // empty means all
	Force  bool      `json:"force,omitempty"`
	// Rewind allows lowering the offsets of groups that would skip records. An older Lockstep version that doesn't know this field doesn't
	// respond to the request.
	Rewind bool `json:"rewind,omitempty"`
}

// Report is the ledger note with the outcome of syncing one partition's group offsets, at a failover or at an operator's request. It lists
// the offsets that differ from the source's, so that any instance can show them or finish writing them.
type Report struct {
	Failover *FailoverID `json:"stop,omitempty"`    // nil while the partition is mirrored
	Request  int64       `json:"request,omitempty"` // Seq of the newest Request that was handled
	// AllRead reports whether the source responded for all groups. If AllRead is false, ReadUntil is the last time at which the source did
	// respond for all groups. ReadUntil is zero if the instance that wrote the report has never read all groups.
	AllRead   bool      `json:"asked,omitempty"`
	ReadUntil time.Time `json:"heard,omitzero"`
	// Waiting is set while some offsets are delayed, but may still be written. They are delayed until the mirror has copied the other
	// partitions too, because the groups' applications may have written their output there.
	Waiting bool `json:"waiting,omitempty"`
	// Names holds the hashed names of the synced groups, and Warnings holds the warnings about the sync. Both cover all of the topic's
	// partitions that were synced together, but only one of those partitions has them in its report.
	Names    Names            `json:"names,omitempty"`
	Warnings []string         `json:"warnings,omitempty"`
	Behind   []UnsyncedOffset `json:"behind,omitempty"`   // the offsets that are not in sync with the source
	Unlisted int              `json:"unlisted,omitempty"` // how many more such offsets did not fit into the note
}

// UnsyncedOffset describes a group's committed offset of one partition that is not in sync between the source and the destination. It is
// one row of a partition's report in the ledger, with both clusters' offsets and the reason for the difference.
type UnsyncedOffset struct {
	Group       string `json:"group"`
	Share       bool   `json:"share,omitempty"`
	State       string `json:"state"`
	Error       string `json:"error,omitempty"`
	Destination int64  `json:"here"` // the destination's offset, -1 for none, or Unknown
	Source      Commit `json:"source"`
	// Pending reports whether the offset in Source still has to be written to the destination. It is written only if the destination's
	// offset has not changed in the meantime.
	Pending bool `json:"owed,omitempty"`
	// Stale reports whether the group's current offset could not be read from the source.
	Stale bool `json:"stale,omitempty"`
	// Blocked is a newer commit from the source that may not be copied yet. The group's application may have written output before this
	// commit, and that output must be mirrored first (R9).
	Blocked *Commit `json:"held,omitempty"`
	// Skips is the number of records that the group would skip, or 0. The ledger stores the number only as text in Error, as [WouldSkip]
	// formats it.
	Skips int64 `json:"-"`
}

// Unknown is the placeholder for an offset that could not be read.
const Unknown = -2

// Commit is a group's committed offset with its leader epoch and metadata, in the form in which a report in the ledger stores it. An Offset
// of -1 means that the group has no commit.
type Commit struct {
	Offset   int64   `json:"o"`
	Epoch    int32   `json:"e"`
	Metadata *string `json:"m,omitempty"`
}

// FailoverID identifies one failover of a partition, so that a note in the ledger can say which failover it describes. The id is the offset
// at which clients' writes begin after the failover. V is that offset as clients see it, and P as the broker counts it.
type FailoverID struct {
	V int64 `json:"v"`
	P int64 `json:"p"`
}

// FailoverOf returns the id of the failover that resulted in the log l.
func FailoverOf(l *epoch.Log) *FailoverID { return &FailoverID{V: l.Open().VStart, P: l.Open().PStart} }

// Describes reports whether r is about a failover of the log l, and nothing has been mirrored into l since that failover.
func (r *Report) Describes(l *epoch.Log) bool { return r != nil && r.Failover.opened(l) }

// OfLastFailover reports whether r is about the most recent failover of the log l. The log's newest range of offsets (span) must have begun
// with that failover. r may be nil.
func (r *Report) OfLastFailover(l *epoch.Log) bool {
	return r.Describes(l) && *r.Failover == *FailoverOf(l)
}

func (id *FailoverID) opened(l *epoch.Log) bool {
	if id == nil {
		return false
	}
	for _, s := range slices.Backward(l.Spans) {
		if s.Kind != epoch.Native {
			break
		}
		if s.VStart == id.V && s.PStart == id.P {
			return true
		}
	}
	return false
}

// Read returns the ledger's report on a partition's group offsets. Such a report is written at a failover or at an operator's request, and
// lists the offsets that were not copied. Read returns nil if there is no readable report. It is then unknown whether the offsets are in
// sync.
func Read(v ledger.Notes, topic string, partition int32) *Report {
	r, _ := ReportNote.Get(v, ledger.PartitionKey(topic, partition))
	return r
}

// Names is a set of consumer groups' names, packed as a hash of six bytes for each name so that it fits into a ledger note. The hashes are
// enough to count the distinct groups of several reports.
type Names []byte

const hashSize = 6

// Set is a set of hashed consumer group names in memory. It is used to merge and count the groups of several reports.
type Set map[Hash]bool

// Hash is a six-byte hash of a consumer group's name. Ledger notes store it instead of the name, to save space.
type Hash [hashSize]byte

// HashOf returns the hash of a group's name.
func HashOf(group string) Hash {
	h := fnv.New64a()
	_, _ = h.Write([]byte(group))
	return Hash(binary.LittleEndian.AppendUint64(nil, h.Sum64()))
}

// Add adds a group.
func (s Set) Add(group string) { s[HashOf(group)] = true }

// Has reports whether the set holds a group.
func (s Set) Has(group string) bool { return s[HashOf(group)] }

// Merge adds the groups of a report.
func (s Set) Merge(n Names) {
	for ; len(n) >= hashSize; n = n[hashSize:] {
		s[Hash(n)] = true
	}
}

// maxNames is the most groups that Names holds, so that Names takes at most half of a ledger note's size limit.
const maxNames = 50_000

// Names returns the set in packed form, with at most maxNames groups.
func (s Set) Names() (n Names) {
	for h := range s {
		n = append(n, h[:]...)
	}
	return n[:min(len(n), maxNames*hashSize)]
}
