// Package mirror copies partitions of a source cluster into the destination
// and keeps their virtual logs. Package epoch makes the decisions; this package
// asks the brokers and writes the results to the ledger. docs/design.md follows a
// batch, a failover and a failback through it.
//
// An instance has one [Manager], which runs an [Engine] for each mirror. The engine
// runs a [Partition] for each partition that the instance owns.
//
// # Files
//
// A file's prefix names its subject:
//
//   - manager: which partitions run on this instance. internal/ownership shares
//     them out among the instances.
//   - source: one configured mirror, and what it knows about its source cluster.
//   - topic: connects internal/topics, which makes the destination's topics match the
//     source's, and has the public types about topics.
//   - retention: compares where both logs begin, and deletes what the source has deleted.
//   - groups, acls: connect internal/groups and internal/acls to the manager.
//   - engine: runs the partitions of one mirror, and tells them the leaders that
//     metadata.go reports. Occasional requests go through internal/conns, and
//     partitions share them through internal/together.
//   - txn: looks up open transactions, ends local ones, and creates the spool topics.
//   - partition: a partition's goroutine, its commands, leaders, ledger record and fill.
//   - state: one type for each state of a partition; state.go lists them. A failover
//     is state_stopping.go, and a first start or a failback is state_aligning.go.
//   - stop: connects internal/stops, which catches up before STOPPING, stores the
//     source's producers, and watches the source afterwards.
//   - drill: mirrors a drill's stand-in topics, which internal/sweep removes afterwards.
//   - shadow: rebuilds a compacted partition while readers still see the old log.
//
// A partition has two parts that are packages of their own, and know nothing of its
// states. internal/pipeline is the hot path, which copies batches while the partition
// runs. internal/destlog reads the partition's log back from the destination.
//
// # Goroutines
//
// [Engine.Run] starts and waits for an engine's goroutines: one for each partition,
// and the workers that drive the pipelines. Only a partition's own goroutine changes
// its log, its generation and its state in the ledger, and it may block to do so.
//
// # Locks
//
// The order is:
//
//  1. Engine.mu
//  2. Partition.mu
//  3. the lock of the pipelines' workers
//  4. the lock of one pipeline
//  5. those of Memory, Metrics, [ledger.Live] and the ledger's view
//
// None is held across I/O, a ledger write or a channel send that may block. Fetchers and
// writers never take the first two: a pipeline only wakes its partition's goroutine.
package mirror
