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

// This file has the ledger's support for recovering from the deletion of its topic. Package restore does the rest.

// LostError is the error ([Partition.Err]) of a mirrored partition whose state was lost together with an earlier ledger topic. Lockstep
// refuses to serve such a partition until the ledger is imported or rebuilt.
type LostError struct {
	TopicID ID `json:"topicId"`
}

func (e *LostError) Error() string { return e.text().Words }

// Suggested returns the commands that the error's message suggests, for [problem.CommandsOf].
func (e *LostError) Suggested() problem.Commands { return e.text().Commands }

func (*LostError) text() problem.Text {
	return problem.Say("the ledger was lost, and only it knew this topic's offsets. Keep the topic, which may hold the only copy of its records: "+
		"import an export of the ledger, or run %s", problem.Run("ledger rebuild"))
}

// lostPrefix begins the value that is stored in place of a partition's lost state. No release can decode this value as a state, so earlier
// releases refuse the partition too.
const lostPrefix = `{"v":4,"lost":`

// Entry returns a ledger entry that says that a mirrored partition's state was lost together with an earlier ledger. The entry takes the
// place of that state.
func (e *LostError) Entry(topic string, partition int32) Entry {
	return Entry{PartitionKey(topic, partition), fmt.Appendf(nil, `%s{"topicId":"%s"}}`, lostPrefix, e.TopicID)}
}

// decodeLost decodes a ledger value that says that a mirrored partition's state was lost together with an earlier ledger. It returns nil
// for any other value.
func decodeLost(value []byte) *LostError {
	var j struct{ Lost *LostError }
	if bytes.HasPrefix(value, []byte(lostPrefix)) && json.Unmarshal(value, &j) == nil {
		return j.Lost
	}
	return nil
}

// Lost returns the partition's [LostError] if its state was lost with an earlier ledger, and nil otherwise. p may be nil.
func (p *Partition) Lost() *LostError {
	if p == nil || p.Err == nil {
		return nil
	}
	e, _ := errors.AsType[*LostError](p.Err)
	return e
}

// Lost reports whether the state of any of the topic's partitions was lost together with an earlier ledger.
func (v *View) Lost(topic string) (lost bool) {
	v.EachOf(topic, func(p *Partition) { lost = lost || p.Lost() != nil })
	return lost
}

// markTrusted is called once a check has shown that the ledger topic is not an empty replacement of a lost ledger. A View with a
// [ViewOptions.Guard] becomes ready only after this call.
func (v *View) markTrusted() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.trusted = true
	v.updateFreshness()
}

// Gone reports whether the ledger topic that this View has read is missing or has been replaced. The View then keeps its entries unchanged,
// and may be the last copy of the ledger. Only a View with a [ViewOptions.Guard] detects this.
func (v *View) Gone() bool { return v.gone.Load() }

// TopicID returns the id of the ledger topic, for a View with a [ViewOptions.Guard]. The id is zero before the first Metadata response, and
// on brokers without topic ids. TopicID takes no lock.
func (v *View) TopicID() ID { return *cmp.Or(v.topicID.Load(), &ID{}) }

// errGone means that the ledger topic is missing or has been replaced. The error is retriable, because a broker that has just started may
// report that no topics exist.
var errGone = fmt.Errorf("the ledger's topic was deleted: %w", kerr.UnknownTopicOrPartition)

// observeTopic decides from a Metadata response whether the ledger topic that the View reads is gone. id is that topic's id in the
// response, or nil if the topic is missing. If the ledger has moved to a topic with another name, id is nil and replaced is true.
func (v *View) observeTopic(id *ID, replaced bool) {
	if v.opts.Guard == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.topicID.CompareAndSwap(nil, id)
	first := v.topicID.Load()
	gone := first != nil && (id == nil || *id != *first)
	if gone && (id != nil || replaced) {
		v.freshAt.Store(nil)
	}
	if !v.gone.Swap(gone) && gone && !v.twoLedgers.Load() {
		v.log.Error("the ledger's topic is gone, so mirror topics are refused. If it was deleted, this instance may hold its last copy: "+
			"before you end the instance, save that with this command",
			"command", problem.Run("ledger export --output ledger.json"), "topic", v.name)
	}
	if !gone {
		v.twoLedgers.Store(false)
	}
}

// Entry is a raw key and value of the ledger topic, as used to export, import and rebuild a ledger. A nil value deletes the key.
type Entry struct {
	Key   string          `json:"key"`
	Value json.RawMessage `json:"value"`
}

// Encodable is any value that can be stored as a ledger entry, such as a partition's state or a command. It provides the entry's key and
// its encoded value.
type Encodable interface {
	Key() string
	Encode() ([]byte, error)
}

// EntryOf encodes x as a raw ledger entry.
func EntryOf(x Encodable) (Entry, error) {
	value, err := x.Encode()
	return Entry{x.Key(), value}, err
}

// Entries returns all readable entries, sorted by key. It omits the instances' registrations, because each instance writes its own again.
func (v *View) Entries() ([]Entry, error) {
	var all []Encodable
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
		if n := x.(*Note); n.err == nil && v.switches.shouldExport(k.(noteKey), n) {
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

// shouldExport reports whether a note belongs in an export of the ledger. Instances' terms and their confirmations of a switch's state are
// left out.
//
// Of the proposals for a switch's state, only the one that is in effect is exported. Among competing proposals the first in the ledger
// counts, and an export doesn't keep that order.
func (s *switchCache) shouldExport(k noteKey, n *Note) bool {
	if _, proposal := s.proposals[k]; proposal {
		st, err := switchNote.Read(n)
		return err == nil && st.Token == s.state(k.id).Token
	}
	return !n.matches(switchAckNote.name) && !n.matches(termNote.name)
}

// OfSwitch reports whether a note holds the state of a switch. Its ID is then the mirror's name.
func (n *Note) OfSwitch() bool { return n.matches(switchNote.name) }

// PutEntries writes raw entries without a transaction, and returns when this instance has read them back. Use it only for keys that no
// mirroring instance can be writing at the same time.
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
		ends[n], err = w.writeWithoutTxn(ctx, int32(n), es...)
		if err != nil {
			return err
		}
	}
	return w.view.WaitForAll(ctx, ends)
}

// PutOwned writes already encoded entries to ledger partition n, in order, in one or more transactions. The caller must have become that
// partition's writer with [Writer.Acquire].
func (w *Writer) PutOwned(ctx context.Context, n int32, entries []Entry) error {
	var some []entry
	size := 0
	for i, e := range entries {
		some = append(some, entry{key: e.Key, value: e.Value})
		size += some[len(some)-1].size()
		if i+1 < len(entries) && size+len(entries[i+1].Value) < maxTxnBytes {
			continue
		}
		if err := w.submit(ctx, n, nil, some...); err != nil {
			return err
		}
		some, size = nil, 0
	}
	return nil
}

// WaitForAll calls [View.WaitFor] for every ledger partition. If all offsets are zero, it waits until the ledger has been read to its end
// once.
func (v *View) WaitForAll(ctx context.Context, offsets [Partitions]int64) error {
	for n, offset := range offsets {
		if err := v.WaitFor(ctx, int32(n), offset); err != nil {
			return err
		}
	}
	return nil
}
