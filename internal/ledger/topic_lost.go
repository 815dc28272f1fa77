package ledger

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file holds what the ledger needs on the day on which its topic is deleted. Package rescue does the rest.

// LostError is the [Partition.Err] of a partition whose record went with an earlier ledger.
type LostError struct {
	TopicID ID `json:"topicId"`
}

func (e *LostError) Error() string { return e.text().Words }

// Suggested serves [problem.CommandsOf].
func (e *LostError) Suggested() problem.Commands { return e.text().Commands }

func (*LostError) text() problem.Text {
	return problem.Say("the ledger was lost, and only it knew this topic's offsets. Keep the topic, which may hold the only copy of its records: "+
		"import an export of the ledger, or run %s", problem.Run("ledger rebuild"))
}

// lostPrefix begins the value that takes the place of a lost record. No release can read it as a record, so the earlier
// ones refuse the partition too.
const lostPrefix = `{"v":4,"lost":`

// Entry returns the entry that marks a partition as lost.
func (e *LostError) Entry(topic string, partition int32) Entry {
	return Entry{RecordKey(topic, partition), fmt.Appendf(nil, `%s{"topicId":"%s"}}`, lostPrefix, e.TopicID)}
}

// decodeLost returns nil unless value marks a partition as lost.
func decodeLost(value []byte) *LostError {
	var j struct{ Lost *LostError }
	if bytes.HasPrefix(value, []byte(lostPrefix)) && json.Unmarshal(value, &j) == nil {
		return j.Lost
	}
	return nil
}

// Lost returns the partition's mark, or nil if it has none. p may be nil.
func (p *Partition) Lost() *LostError {
	if p == nil || p.Err == nil {
		return nil
	}
	e, _ := errors.AsType[*LostError](p.Err)
	return e
}

// Lost reports whether a partition of the topic is marked as lost.
func (v *View) Lost(topic string) (lost bool) {
	v.EachOf(topic, func(p *Partition) { lost = lost || p.Lost() != nil })
	return lost
}

// vouch lets a guarded view become ready.
func (v *View) vouch() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.vouched = true
	v.markFresh()
}

// Gone reports whether the topic that a guarded view has read is missing, or has been replaced. The view then keeps
// its entries as they were, and they may be the last copy.
func (v *View) Gone() bool { return v.gone.Load() }

// TopicID returns the id of the topic that a guarded view reads. It is zero before the first look, and on brokers without ids.
// It takes no lock.
func (v *View) TopicID() ID { return *cmp.Or(v.topicID.Load(), &ID{}) }

// errGone is retriable, because a broker that has just started may know no topics.
var errGone = fmt.Errorf("the ledger's topic was deleted: %w", kerr.UnknownTopicOrPartition)

// sawTopic takes in the result of a look-up. id is nil if the view's topic is missing, or if a topic with the other name
// has replaced it.
func (v *View) sawTopic(id *ID, replaced bool) {
	if v.opts.Guard == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.topicID.CompareAndSwap(nil, id)
	first := v.topicID.Load()
	gone := first != nil && (id == nil || *id != *first)
	if gone && (id != nil || replaced) {
		v.fresh.Store(nil)
	}
	if !v.gone.Swap(gone) && gone && !v.twice.Load() {
		v.log.Error("the ledger's topic is gone, so mirror topics are refused. If it was deleted, this instance may hold its last copy: "+
			"before you end the instance, save that with this command",
			"command", problem.Run("ledger export --output ledger.json"), "topic", v.name)
	}
	if !gone {
		v.twice.Store(false)
	}
}

// Entry is a key of the ledger's topic with its value. A nil value deletes the key.
type Entry struct {
	Key   string          `json:"key"`
	Value json.RawMessage `json:"value"`
}

// Content is a record, a note or anything else that the ledger stores.
type Content interface {
	Key() string
	Encode() ([]byte, error)
}

// EntryOf encodes x.
func EntryOf(x Content) (Entry, error) {
	value, err := x.Encode()
	return Entry{x.Key(), value}, err
}

// Entries returns all readable entries, sorted by key. It leaves out those of instances, which write theirs again.
func (v *View) Entries() ([]Entry, error) {
	var all []Content
	v.mu.Lock()
	v.Each(func(p *Partition) {
		if p.Record == nil {
			return
		}
		all = append(all, p.Record)
		if p.Checkpoint != nil {
			all = append(all, p.Checkpoint)
		}
		if p.Command != nil {
			all = append(all, p.Command)
		}
	})
	for _, x := range v.settings {
		all = append(all, x)
	}
	for _, x := range v.configs {
		all = append(all, x)
	}
	for _, x := range v.acls {
		all = append(all, x)
	}
	for k, x := range v.notes.Range {
		if n := x.(*Note); n.err == nil && v.switches.counts(k.(noteKey), n) {
			all = append(all, n)
		}
	}
	v.mu.Unlock()
	out := make([]Entry, len(all))
	for i, x := range all {
		var err error
		out[i], err = EntryOf(x)
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(out, func(a, b Entry) int { return cmp.Compare(a.Key, b.Key) })
	return out, nil
}

// counts is false for acknowledgements, and for proposals that have not won. The order of proposals doesn't survive an
// export.
func (s *switches) counts(k noteKey, n *Note) bool {
	if _, proposal := s.proposals[k]; proposal {
		st, err := switchNote.Read(n)
		return err == nil && st.Token == s.state(k.id).Token
	}
	return !n.matches(memberNote.name)
}

// OfSwitch reports whether a note holds the state of a switch. Its ID is then the mirror's name.
func (n *Note) OfSwitch() bool { return n.matches(switchNote.name) }

// PutEntries writes entries as they are, outside of the owners' transactions, and returns when the view shows them.
// It is only for keys that no owner can be writing.
func (w *Writer) PutEntries(ctx context.Context, entries ...Entry) error {
	var by [Partitions][]entry
	for _, e := range entries {
		k, err := ParseKey([]byte(e.Key))
		if err != nil {
			return err
		}
		by[k.LedgerPartition()] = append(by[k.LedgerPartition()], entry{key: e.Key, value: e.Value})
	}
	var ends [Partitions]int64
	for n, es := range by {
		var err error
		ends[n], err = w.plain(ctx, int32(n), es...)
		if err != nil {
			return err
		}
	}
	return w.view.WaitForAll(ctx, ends)
}

// PutOwned writes entries as they are and in their order, in transactions of ledger partition n, which must have been
// acquired.
func (w *Writer) PutOwned(ctx context.Context, n int32, entries []Entry) error {
	var some []entry
	size := 0
	for i, e := range entries {
		some = append(some, entry{key: e.Key, value: e.Value})
		size += some[len(some)-1].size()
		if i+1 < len(entries) && size+len(entries[i+1].Value) < groupBytes {
			continue
		}
		if err := w.submit(ctx, n, nil, some...); err != nil {
			return err
		}
		some, size = nil, 0
	}
	return nil
}

// WaitForAll is [View.WaitFor] for every ledger partition. With zeros it waits for the first read.
func (v *View) WaitForAll(ctx context.Context, offsets [Partitions]int64) error {
	for n, offset := range offsets {
		if err := v.WaitFor(ctx, int32(n), offset); err != nil {
			return err
		}
	}
	return nil
}
