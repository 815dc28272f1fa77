package proxytest

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// View is a fake of the in-memory copy of the ledger from which the proxy learns about mirrored topics. A test sets its fields directly.
type View struct {
	IsFresh bool
	ReadAt  time.Time
	Version uint64
	Topics  map[string]bool
	IDs     map[[16]byte]string
	Parts   map[partkey.Key]*ledger.Partition
	Notes   []*ledger.Note // a later note overrides an earlier note with the same subject and id
}

// Note returns the ledger note with the given subject and id, or nil.
func (v *View) Note(subject, id string) (found *ledger.Note) {
	for _, n := range v.Notes {
		if n.Subject == subject && n.ID == id {
			found = n
		}
	}
	return found
}

// Fresh returns IsFresh.
func (v *View) Fresh() bool { return v.IsFresh }

// SyncedSince reports whether ReadAt is after t.
func (v *View) SyncedSince(t time.Time) (ledger.SyncedView, bool) {
	return ledger.SyncedView{}, v.ReadAt.After(t)
}

// TopicsVersion returns Version.
func (v *View) TopicsVersion() uint64 { return v.Version }

// HasAnyTopic reports whether there is any mirrored topic.
func (v *View) HasAnyTopic() bool { return len(v.Topics) > 0 }

// HasTopic reports whether t is a mirrored topic.
func (v *View) HasTopic(t string) bool { return v.Topics[t] }

// TopicByID returns the name of the mirrored topic with the given id.
func (v *View) TopicByID(id [16]byte) (string, bool) {
	n, ok := v.IDs[id]
	return n, ok
}

// Each calls f with every mirrored partition, in no particular order.
func (v *View) Each(f func(*ledger.Partition)) {
	for _, p := range v.Parts {
		f(p)
	}
}

// Partition returns a mirrored partition, or nil.
func (v *View) Partition(t string, p int32) *ledger.Partition {
	return v.Parts[partkey.Of(t, p)]
}
