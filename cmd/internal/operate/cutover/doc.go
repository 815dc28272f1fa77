// Package cutover moves the clients of a mirror's fronts from one cluster to the other. [epoch.Switch] has the states,
// and the design explains them.
//
//   - member.go runs on every instance. It opens and shuts the fronts as the ledger says, and acknowledges.
//   - attempt.go runs on the instance that took the command, and goes through the states.
//   - ahead.go has what comes before the fence: the wait for gates that open by themselves, and the partitions' preparation.
//   - arrive.go prepares the cluster that clients go to, and leave.go checks the one that they leave. ends.go reads
//     the clusters' log ends for both.
//   - peer.go has the Lockstep in front of the source do its half.
//   - silent.go goes on without the fronts that a lost site has taken along.
//   - pair.go joins two services to an installation at two sites. pair_front.go stands in for member.go there, and
//     pair_attempt.go has what an attempt does differently. pair_standing.go describes both clusters.
//   - siblings.go closes the source for what has moved with another of its mirrors. watch.go shares what the fronts see of
//     their clients, order.go checks a switch by that, and along.go brings along what they read of other mirrors.
//   - waves.go cuts a wave out of its mirror and puts it back, and waves_lost.go fails them all over when the source is
//     lost. pair_waves.go has what they need at two sites. propose.go answers `lockstep waves`.
//   - upkeep.go finishes what a dead instance has left, and starts the mirror on the side that clients have left.
//   - check.go says whether a switch would work. Package gates examines the clusters for it.
//     undone.go names what a way back without a peer would undo.
package cutover
