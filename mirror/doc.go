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
//   - engine: assigns partitions to fetchers and writers, by the leaders that
//     metadata.go reports. Occasional requests go through internal/conns, and
//     partitions share them through internal/together.
//   - pipeline: the hot path. A batch passes fetcher, fetched, transform, merge,
//     queue, slow (if it must be re-encoded) and writer. intruder counts what others
//     have written in between.
//   - txn: holds records back until their transaction ends, in internal/window or
//     in a spool topic. It also looks up open transactions, and ends local ones.
//   - partition: a partition's goroutine, its commands and its ledger record.
//   - state: one type for each state of a partition; state.go lists them. A failover
//     is state_stopping.go, and a first start or a failback is state_aligning.go.
//   - stop: the work around STOPPING. It catches up before (with internal/catchup),
//     stores the source's producers, and watches the source afterwards.
//   - drill: mirrors a drill's stand-in topics, which internal/sweep removes afterwards.
//   - destlog: reads a partition's log back from the destination.
//   - shadow: rebuilds a compacted partition while readers still see the old log.
//
// # Goroutines
//
// [Engine.Run] starts and waits for an engine's goroutines: one for each partition,
// the fetchers of each source broker, the writers of each destination broker, and
// the slow pool's workers. Only a partition's own goroutine changes its log, its
// generation and its state in the ledger, and it may block to do so. Fetchers fill
// the partition's queue, and writers drain it.
//
// # Locks
//
// The order is Engine.mu, Partition.mu, Workers.mu, Pipeline.mu, and then Metrics.mu or
// the locks of [ledger.Live]. None is held across I/O, a ledger write or a channel send
// that may block.
package mirror
