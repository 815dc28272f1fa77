// Package failover does the work around a failover that concerns many partitions or needs the source. What one partition
// does while it is STOPPING needs neither, and is in package mirror.
//
// An instance has one [Coordinator]. It follows the ledger for stop commands and orders, and sees each mirror through
// the interfaces in failover.go. Of a [Partition] it knows only how far that is, and it answers with a [Permit].
//
// # A stop, in order
//
//  1. new_topics.go: one instance lists the source's topics, and brings those that are new into the stop.
//  2. catchup.go: each instance holds its partitions back until they have reached the source's ends. Package catchup
//     decides when that is, or when it is no use to wait.
//  3. final_config_sync.go: meanwhile it takes over the configs and ACLs that the source has at its end. Then the partitions are
//     released together.
//  4. producers.go: each partition stores the source's producers with its stop. producers_saved.go keeps them over a
//     change of the owner.
//  5. repair_late.go, repair_late_aborts.go: afterwards, the owner counts what is still written to the source.
//
// A switch prepares its stops, and lets most of them follow its decision (switch_complete.go, switch_quiet_topics.go,
// switch_due_partitions.go).
//
// No step may keep a partition from stopping when the source is gone, so every question has a [Patience].
package failover
