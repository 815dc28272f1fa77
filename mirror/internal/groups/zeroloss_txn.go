package groups

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// TxnJournal gives the sync of group offsets access to the zero-loss journal, which stores the outcomes of the transactions that zero_loss
// protects. A failover keeps such a transaction only if the journal has its commit. So a transaction's offsets may be copied only once the
// journal has the commit, and a failover must then include them.
type TxnJournal interface {
	// Decides reports whether the journal currently decides which transactions a failover keeps.
	Decides() bool
	// PendingGroups returns those of the given groups whose offsets may come from a transaction that a failover would drop. The result
	// applies to offsets that were read before the call.
	PendingGroups(ctx context.Context, read []string) (map[string]bool, error)
	// Committed returns the offsets that a failover must give the groups.
	Committed() []zeroloss.GroupOffset
}

var errPending = errors.New("a transaction that moves its offsets has no outcome on the destination yet")

// readDecided fetches groups' offsets from the source, and passes them to take. With zero_loss, a failover keeps a transaction only if its
// outcome is stored on the destination. So if a group's offsets may come from a transaction whose outcome is not stored yet, take gets an
// error instead (Z14).
//
// The check is skipped while a planned switch is FENCED, because the source is then running and every transaction marker will arrive.
// readCtx limits only the requests to the source.
func (s *Sync) readDecided(
	ctx, readCtx context.Context,
	names []string,
	x syncPass,
	take func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	if s.journal == nil || x.fenced {
		s.src.fetchOffsets(readCtx, names, take)
		return
	}
	var read []string
	responses := map[string][]kmsg.OffsetFetchResponseGroupTopic{}
	s.src.fetchOffsets(readCtx, names, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		if err != nil || !s.journal.Decides() {
			take(name, ts, err)
		} else {
			read = append(read, name)
			responses[name] = ts
		}
	})
	if len(read) == 0 {
		return
	}
	pending, err := s.journal.PendingGroups(ctx, read)
	for _, name := range read {
		if pending[name] {
			take(name, nil, errPending)
		} else {
			take(name, responses[name], err)
		}
	}
}

// UseJournal makes the Sync consult the zero-loss journal. It must be called before Run.
func (s *Sync) UseJournal(o TxnJournal) { s.journal = o }

// applyJournalOffsets raises group offsets in the partitions that are being failed over. With zero_loss, Lockstep keeps a journal of
// committed transactions on the destination. A failover completes those transactions, so the groups must get the offsets that the
// transactions committed. These offsets need not wait for the mirror to catch up, because the failover itself appends the transactions'
// records to the copy.
func (s *Sync) applyJournalOffsets(parts partSet) {
	if s.journal == nil {
		return
	}
	for _, o := range s.journal.Committed() {
		p := s.find(o.Topic, o.Partition)
		switch {
		case !parts[p]:
			continue // The partition is not among those that are being failed over.
		case p.bounds.Replaced:
			continue // The source now has another topic of the same name, whose offsets don't apply to this copy.
		case !s.o.Match(o.Group):
			continue // The mirror doesn't select the group.
		}

		s.mu.Lock()
		if e := s.group(o.Group).add(p, s.cycles, s.now()); e.src.At < o.Offset {
			c := sourceCommit{Offset: Offset{o.Offset, -1}, meta: metaHash(&o.Metadata), text: &o.Metadata}
			if e.read.At <= o.Offset || !e.blocked {
				// The journal's offset replaces the commit that was last read from the source. The exception is a commit that is higher
				// than the journal's offset and still waits for the mirror to catch up.
				e.read = c
			}
			e.sourceRead = true
			e.outdated = false
			e.absent = false
			e.unreadReason = 0
			e.release(c)
		}
		s.mu.Unlock()
	}
}
