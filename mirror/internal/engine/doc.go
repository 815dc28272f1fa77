// Package engine runs the partitions of one mirror, and takes each from state to state.
//
// It knows no manager. Its owner adds and removes partitions, hands over metadata, and
// writes the checkpoints. All that an engine asks of its owner is in [Options].
//
// # Files
//
//   - engine.go starts and ends partitions. metadata.go, store.go, memory.go and metrics.go
//     have what they share. Occasional requests go through package conns.
//   - partition.go is a partition's goroutine. It obeys command.go, follows leaders.go, and
//     writes the ledger in ledger_writes.go.
//   - quiet.go keeps the set of the partitions that have something to do, and audits the others. partition_telemetry.go keeps those small.
//   - state.go lists the states, and each has a file of its own. A failover is stopping.go,
//     and a first start or a failback is aligning.go.
//   - compacted_rebuild.go rebuilds a compacted partition while readers still see the old log.
//   - first_offset.go, detach_fill.go and log_start_pin.go decide where a log begins. source_loss.go keeps the records that
//     a source has lost in large numbers, and destination_log.go reads the log back.
//   - zeroloss.go claims a protected partition in the journal, and says how far it is safe.
//   - catchup_progress.go, status_measure.go, repair_direct_writes.go and groups.go tell a stop, the verdict and the sync of
//     groups how far a partition is.
//
// A partition has two parts that are packages of their own, and know nothing of its
// states. Package pipeline is the hot path, which copies batches while the partition
// runs. Package destlog reads the partition's log back from the destination.
// Package stranded keeps the batches that have landed there under an unnoticed leader epoch.
//
// # Goroutines
//
// [Engine.Run] starts and waits for an engine's goroutines: one for each partition that has
// work, and the workers that drive the pipelines. Only a partition's own goroutine changes
// its log, its generation and its state in the ledger, and it may block to do so.
//
// # Locks
//
// The order is:
//
//  1. Engine.saving, then Engine.mu
//  2. Partition.mu
//  3. the lock of the pipelines' workers
//  4. the lock of one pipeline
//  5. those of Memory, Metrics, [ledger.LocalState], the ledger's view, the crew of goroutines and the active set
//
// None is held across I/O, a ledger write or a channel send that may block. Fetchers and
// writers never take the first two: a pipeline only wakes its partition's goroutine.
package engine
