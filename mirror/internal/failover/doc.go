// Package failover does the parts of a failover that concern many partitions or need the source. The work of a single partition in the
// state STOPPING is in package mirror.
//
// Each instance has one [Coordinator], which watches the ledger for requests to fail over. It accesses each mirror through the interfaces
// in failover.go. It reads only the progress of a [Partition], and gives the partition its decision as a [Permit].
//
// # The steps of a failover
//
//  1. new_topics.go: one instance lists the source's topics, and includes the new ones in the failover.
//  2. catchup.go: each instance delays the failover of its partitions until they are copied up to the source's end offsets. Package catchup
//     decides when they are, or when waiting is useless.
//  3. final_config_sync.go: meanwhile, the instance copies the source's final configs and ACLs. Then it lets all its partitions fail over
//     together.
//  4. producers.go: each partition stores the state of the source's producers with its failover. producers_saved.go preserves that state
//     when a partition moves to another instance.
//  5. repair_late.go, repair_late_aborts.go: afterwards, the instance counts the records that are still written to the source.
//
// A switch must keep the clients' wait short. So it stores its failover commands in the ledger in advance, and moves the clients as soon as
// the partitions are fully copied. Most partitions fail over afterwards (switch_complete.go, switch_idle_topics.go,
// switch_due_partitions.go).
//
// No step may prevent a failover when the source is lost, so every request to the source has [SourceTimeouts].
package failover
