package txnnote

import "github.com/lockstep-kafka/lockstep/epoch"

// OfCluster finds the newest stay on a cluster that has a ledger of its own, and returns its book and its side there. own is
// that ledger's book. An installation in two parts has noted the stays on both clusters in the other one.
func OfCluster(own, other Book) (Book, epoch.Side) {
	earlier, _ := other.Stay(epoch.SideSource) // whoever asks own for its stay hears of an error that matters
	if later, err := own.Stay(epoch.SideDestination); earlier != nil && err == nil && (later == nil || later.Attempt < earlier.Attempt) {
		return other, epoch.SideSource
	}
	return own, epoch.SideDestination
}
