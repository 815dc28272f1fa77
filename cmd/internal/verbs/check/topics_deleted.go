package check

import "github.com/lockstep-kafka/lockstep/internal/config"

// checkDeletions says what the mirror does when the source deletes a topic, and names topics.undo_for if the file lacks that key.
func (k *checker) checkDeletions(m *config.Mirror) {
	const what = "deletions"
	const remedy = "topics.undo_for: 7d hides the copy at once, and keeps its records for a week"
	switch {
	case m.Topics.UndoFor > 0:
		k.add(OK, m.Name, what, "a deleted topic's copy is hidden, and its records are kept for %s", m.Topics.UndoFor)
	case m.SameOffsets.Enabled:
		// The file is for a migration, which an operator watches until it ends.
		k.add(OK, m.Name, what, "a deleted topic's copy stays visible; %s", remedy)
	case m.Topics.DeleteAfter > 0:
		k.add(Warn, m.Name, what, "a topic that is deleted and created again is not mirrored until topics.delete_after has passed").
			adviseWith(afterSemicolon, "in its place, "+remedy)
	default:
		k.add(Warn, m.Name, what, "a deleted topic comes back at a failover, and a new topic of its name waits for your command").
			adviseWith(afterSemicolon, remedy)
	}
}
