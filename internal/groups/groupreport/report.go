// Package groupreport defines the ledger notes about consumer groups. A
// partition's owner writes a [Report] at a stop and in answer to a [Request], so
// that any instance can show the outcome and the next owner can finish the work.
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
	// ReportNote holds where a partition's groups stand.
	ReportNote = ledger.Declare[Report]("groups", ledger.PerPartition, "9fd705b")
	// RequestNote holds a request to sync groups now.
	RequestNote = ledger.Declare[Request]("groups-sync", ledger.PerTopic, "9fd705b")
)

// Request asks the owners of a topic's partitions to sync groups now.
type Request struct {
	Seq    int64     `json:"seq"`
	Until  time.Time `json:"until"`            // an owner that sees it later ignores it
	Groups []string  `json:"groups,omitempty"` // empty means all
	Force  bool      `json:"force,omitempty"`
	Rewind bool      `json:"rewind,omitempty"` // an owner that is too old for it doesn't answer
}

// Report says where the groups of one partition stand.
type Report struct {
	Stop    *Stop `json:"stop,omitempty"`    // nil while the partition is mirrored
	Request int64 `json:"request,omitempty"` // Seq of the newest request that was answered
	// Asked reports whether the source answered for all groups. If it did not,
	// Heard is when it last had, or zero if it never answered this owner.
	Asked bool      `json:"asked,omitempty"`
	Heard time.Time `json:"heard,omitzero"`
	// Waiting reports whether held offsets may still be released, because the
	// partitions that hold them are catching up.
	Waiting bool `json:"waiting,omitempty"`
	// Names and Warnings cover all partitions of the topic that were synced
	// together. Only one of their reports carries them.
	Names    Names    `json:"names,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
	Behind   []Offset `json:"behind,omitempty"`   // the offsets that are not in step
	Unlisted int      `json:"unlisted,omitempty"` // how many more did not fit
}

// Offset is a group's offset that is not in step.
type Offset struct {
	Group  string `json:"group"`
	Share  bool   `json:"share,omitempty"`
	State  string `json:"state"`
	Error  string `json:"error,omitempty"`
	Here   int64  `json:"here"` // the destination's offset, -1 for none, or Unknown
	Source Commit `json:"source"`
	// Owed reports whether Source is still to be written, provided that the
	// destination's offset has not changed.
	Owed bool `json:"owed,omitempty"`
	// Stale reports whether the source did not tell its current commit.
	Stale bool `json:"stale,omitempty"`
	// Held is a newer commit of the source that waits for the group's output (R9).
	Held *Commit `json:"held,omitempty"`
	// Skips is the number of records that the group would skip, or 0. It is stored as an Error of [WouldSkip].
	Skips int64 `json:"-"`
}

// Unknown is an offset that could not be read.
const Unknown = -2

// Commit is a committed offset, or none if Offset is -1.
type Commit struct {
	Offset   int64   `json:"o"`
	Epoch    int32   `json:"e"`
	Metadata *string `json:"m,omitempty"`
}

// Stop identifies a stop by the start of the native span that it opened.
type Stop struct {
	V int64 `json:"v"`
	P int64 `json:"p"`
}

// StopOf identifies the stop that ended in l.
func StopOf(l *epoch.Log) *Stop { return &Stop{V: l.Open().VStart, P: l.Open().PStart} }

// Describes reports whether r is about a stop of l after which nothing was mirrored.
func (r *Report) Describes(l *epoch.Log) bool { return r != nil && r.Stop.opened(l) }

// OfLastStop reports whether r is about the very stop that has opened l's newest span. It accepts nil.
func (r *Report) OfLastStop(l *epoch.Log) bool { return r.Describes(l) && *r.Stop == *StopOf(l) }

func (stop *Stop) opened(l *epoch.Log) bool {
	if stop == nil {
		return false
	}
	for _, s := range slices.Backward(l.Spans) {
		if s.Kind != epoch.Native {
			break
		}
		if s.VStart == stop.V && s.PStart == stop.P {
			return true
		}
	}
	return false
}

// Read returns a partition's report, or nil if it has no readable one. Where its groups stand is then unknown.
func Read(v ledger.Notes, topic string, partition int32) *Report {
	r, _ := ReportNote.Get(v, ledger.PartitionKey(topic, partition))
	return r
}

// Names holds a hash of six bytes for each of a set of groups, which is enough
// to count the groups of several reports.
type Names []byte

const hashSize = 6

// Set is a set of hashed group names.
type Set map[Hash]bool

// Hash stands for a group's name.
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

// maxNames keeps Names within half of a note.
const maxNames = 50_000

// Names packs the set, or maxNames of its groups.
func (s Set) Names() (n Names) {
	for h := range s {
		n = append(n, h[:]...)
	}
	return n[:min(len(n), maxNames*hashSize)]
}
