// Package failover does the work around a failover that concerns many partitions or needs the source. What one partition
// does while it is STOPPING needs neither, and is in package mirror.
//
// An instance has one [Coordinator]. It follows the ledger for stop commands and orders, and sees each mirror through
// the interfaces in stops.go. Of a [Partition] it knows only how far that is, and it answers with a [Permit].
//
// # A stop, in order
//
//  1. order.go: one instance lists the source's topics, and brings those that are new into the stop.
//  2. catchup.go: each instance holds its partitions back until they have reached the source's ends. Package catchup
//     decides when that is, or when it is no use to wait.
//  3. fence.go: meanwhile it takes over the configs and ACLs that the source has at its end. Then the partitions are
//     released together.
//  4. producers.go: each partition stores the source's producers with its stop. producers_saved.go keeps them over a
//     change of the owner.
//  5. watch.go, watch_aborts.go: afterwards, the owner counts what is still written to the source.
//
// A switch prepares its stops, and lets most of them follow its decision (complete.go, quiet.go, due.go).
//
// No step may keep a partition from stopping when the source is gone, so every question has a [Patience].
package failover
