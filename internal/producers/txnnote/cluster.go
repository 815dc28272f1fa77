package txnnote

import "github.com/lockstep-kafka/lockstep/epoch"

// OfCluster finds the newest stay on a cluster that has a ledger of its own. A stay describes the transactional ids as they were when a
// switch brought the clients there, so an older one would misjudge their producers.
//
// own reads that cluster's ledger, in which the cluster is the destination. other reads the other cluster's ledger, in which it is the
// source. An installation with a separate Lockstep for each cluster has stored the stays on both clusters in the other ledger. OfCluster
// returns the book that has the stay, and the cluster's side in it.
func OfCluster(own, other Book) (Book, epoch.Side) {
	earlier, _ := other.Stay(epoch.SideSource) // whoever asks own for its stay hears of an error that matters
	switch later, err := own.Stay(epoch.SideDestination); {
	case earlier == nil || err != nil:
		// The other ledger has no stay on this cluster, or the stay in own can't be read to compare the two. So own counts.
	case later == nil || later.Attempt < earlier.Attempt:
		return other, epoch.SideSource // The other ledger has the only stay, or that of the later switch.
	}
	return own, epoch.SideDestination
}
