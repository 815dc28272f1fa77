package ledger

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// memberReportNote holds the group members that an instance has seen in clients' requests, for a switch. The instance's id replaces the *
// in the name.
var memberReportNote = Declare[MemberReport]("heard.*", PerInstance, "9952a59d")

// MemberReport is the ledger entry in which an instance lists the consumer group members that use its fronts. The instance writes the
// report during a switch, so that the switch can create seats for those members.
type MemberReport struct {
	Attempt int64 `json:"attempt"`
	// Seq is the sequence number of the switch state that the report responds to. Both clusters' ledgers may store the switch, each with
	// its own numbers. Seq then comes from the ledger of the cluster that the clients move to.
	Seq     int64 `json:"seq"`
	Partial bool  `json:"partial,omitempty"`
	// Members is a list of [seats.AcceptedMember] in JSON, compressed with gzip.
	Members []byte `json:"members,omitempty"`
}

// maxUnpackedBytes limits the size of a decompressed list of group members. The limit is far above what a [seats.MemberTable] holds.
const maxUnpackedBytes = 64 << 20

// Note returns a ledger entry in which the given instance reports the consumer group members that use its fronts. If the list of members
// doesn't fit into [MaxNoteBytes], Note shortens the list and marks it as partial.
func (h MemberReport) Note(mirror, instance string, changes seats.MemberChanges) *Note {
	h.Partial = changes.Partial
	for all := changes.Sightings; ; all, h.Partial = all[:len(all)*3/4], true {
		var packed bytes.Buffer
		if len(all) > 0 {
			w := gzip.NewWriter(&packed)
			_ = json.NewEncoder(w).Encode(all) // Encoding these types into a buffer can't fail.
			_ = w.Close()
		}
		h.Members = packed.Bytes()
		if n := memberReportNote.With(url.PathEscape(instance)).New(mirror, h); len(n.Value) <= MaxNoteBytes {
			return n
		}
	}
}

// MemberReport returns an instance's newest report of group members, or an empty report.
func (v *View) MemberReport(mirror, instance string) MemberReport {
	if h, _ := memberReportNote.With(url.PathEscape(instance)).Shared(v, mirror); h != nil { // An unreadable report is treated as no report.
		return *h
	}
	return MemberReport{}
}

// UnpackMembers decompresses and decodes the report's list of group members.
func (h MemberReport) UnpackMembers() (all []seats.AcceptedMember, _ error) {
	if len(h.Members) == 0 {
		return nil, nil
	}
	r, err := gzip.NewReader(bytes.NewReader(h.Members))
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r, maxUnpackedBytes)).Decode(&all)
	}
	if err != nil {
		return nil, fmt.Errorf("its list of groups' members can't be read: %w", err)
	}
	return all, nil
}
