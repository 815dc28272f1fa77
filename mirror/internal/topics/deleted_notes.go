package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// A topic's notes are removed together with its copy. But a task that has read the partitions' states just before may write their notes
// just after. Nothing would ever remove those, so each instance looks for them.

// lateNotesEvery is the pause between two searches for such notes.
const lateNotesEvery = time.Minute

// lateNotesLoop removes the notes of partitions that no longer exist, until ctx ends.
func (lc *Local) lateNotesLoop(ctx context.Context) {
	var seen map[*ledger.Note]bool
	for backoff.Sleep(ctx, lateNotesEvery) {
		now := lc.notesWithoutPartition()
		var lasting []*ledger.Note
		for n := range now {
			// A note that was not there a minute ago may belong to a new topic, whose entries this instance has yet to read.
			if seen[n] {
				lasting = append(lasting, n)
			}
		}
		seen = now
		err := lc.removeIfTopicIsGone(ctx, lasting)
		if err != nil {
			lc.Logger.Debug("the notes of deleted partitions are not removed yet", "err", err)
		}
	}
}

// notesWithoutPartition returns the notes about partitions of topics that the ledger lacks, as far as this instance maintains the topics.
func (lc *Local) notesWithoutPartition() map[*ledger.Note]bool {
	notes := map[*ledger.Note]bool{}
	for n := range lc.View.EachNote {
		if n.Scope() == ledger.PerPartition && !lc.View.HasTopic(n.Topic()) && lc.Owned.Has(deletenote.LedgerPartition(n.Topic())) {
			notes[n] = true
		}
	}
	return notes
}

// removeIfTopicIsGone removes the notes whose topics the brokers lack too. Of any other topic, the ledger may have lost only the states.
func (lc *Local) removeIfTopicIsGone(ctx context.Context, notes []*ledger.Note) error {
	if len(notes) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, SyncTimeout)
	defer cancel()
	names := map[string]bool{}
	for _, n := range notes {
		names[n.Topic()] = true
	}
	topics, err := ask.Topics(ctx, lc.Client, sortedKeys(names)...)
	if err != nil {
		return err
	}
	var tombstones []*ledger.Note
	for _, n := range notes {
		if ask.Absent(topics.Topic(n.Topic()).Err) && !lc.View.HasTopic(n.Topic()) {
			tombstones = append(tombstones, n.Tombstone())
		}
	}
	return lc.Writer.PutNotes(ctx, tombstones...)
}
