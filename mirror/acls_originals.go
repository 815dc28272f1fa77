package mirror

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
)

// After a switch, the cluster that the clients have left has the originals of the ACLs, and administrators change the copies. A sync removes
// only what Lockstep has added, so a revoked right would stay on that cluster, and forbid the way back until a person removes it.

// withRevokedOriginals returns memory, the ledger's list of the mirror's ACLs, with the destination's ACLs whose copies have been deleted on
// the source. They count as added by Lockstep, so the sync removes them under the same safeguards as its own copies.
func (s *runningMirror) withRevokedOriginals(memory, atSource, atDestination []ledger.ACL) []ledger.ACL {
	switch {
	case s.o.UndoFor <= 0:
		return memory // The file doesn't ask the copy to follow deletions. In a migration, the old cluster may have clients of its own.
	case s.o.SourceLedger == nil:
		return memory // No mirror has ever copied in the opposite direction.
	case !s.o.ACLs.AtOnce || s.aclSyncPaused():
		return memory // The opposite mirror may be running, and about to create the copy.
	case s.o.ACLs.Renaming.names().Renames():
		return memory // The opposite mirror's list doesn't say from which principal it has made a copy.
	}
	// An unreadable list names no original, so none is removed.
	theirs, _ := s.o.SourceLedger.ACLs(s.o.Name)
	return acls.WithRevokedOriginals(memory, theirs, atSource, atDestination)
}
