package txnnote

import "github.com/lockstep-kafka/lockstep/epoch"

// FindSnapshot finds the snapshot of transactional ids from the latest switch to a cluster that has its own ledger. It returns the store
// that has the snapshot, and the cluster's side (source or destination) in that store. An older snapshot would misjudge the producers,
// because it describes an earlier switch.
//
// own reads the cluster's own ledger, in which the cluster is the destination. other reads the other cluster's ledger, in which the cluster
// is the source. Both must be searched, because an installation may have run a separate Lockstep for each cluster. Such an installation has
// stored the snapshots for both clusters in the other ledger.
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
