package txnnote

import "github.com/lockstep-kafka/lockstep/epoch"

// OfCluster finds the newest stay on a cluster that has a ledger of its own, and returns its book and its side there. own is
// that ledger's book. An installation in two parts has noted the stays on both clusters in the other one.
func OfCluster(own, other Book) (Book, epoch.Side) {
	earlier, _ := other.Stay(epoch.SideSource) // whoever asks own for its stay hears of an error that matters
	switch later, err := own.Stay(epoch.SideDestination); {
	case earlier == nil || err != nil:
		// The other book has no stay on this cluster, or this cluster's book can't be read to compare the two.
	case later == nil || later.Attempt < earlier.Attempt:
		return other, epoch.SideSource // The other book has the only stay, or the newer one.
	}
	return own, epoch.SideDestination
}
