package txnnote

import "github.com/lockstep-kafka/lockstep/epoch"

// FindSnapshot finds out which ledger has the newest [Snapshot] for a cluster. A snapshot is the state of the transactional ids when a
// switch moved the clients to that cluster. An older snapshot describes an earlier switch, and would misjudge the producers.
//
// The snapshot is normally in the cluster's own ledger (own), where the cluster is called the destination. But an installation that has run
// a separate Lockstep for each cluster keeps all snapshots in one ledger. So the snapshot may be in the other cluster's ledger (other),
// where the cluster is called the source. FindSnapshot returns the ledger's Store, and the side under which to look the snapshot up.
func FindSnapshot(own, other Store) (Store, epoch.Side) {
	// The error is ignored. An error that matters is reported when the caller reads the snapshot from own.
	earlier, _ := other.Snapshot(epoch.SideSource)
	switch later, err := own.Snapshot(epoch.SideDestination); {
	case earlier == nil || err != nil:
		// The other ledger has no snapshot for this cluster, or the snapshot in own is unreadable and can't be compared. So own is used.
	case later == nil || later.Attempt < earlier.Attempt:
		return other, epoch.SideSource // The other ledger has the only snapshot, or the snapshot of the later switch.
	}
	return own, epoch.SideDestination
}
