// Package mirror copies partitions of a source cluster into the destination
// and keeps their virtual logs. Package epoch makes the decisions; this package
// asks the brokers and writes the results to the ledger. docs/design.md follows a
// batch, a failover and a failback through it.
//
// # Files
//
//   - Ownership: manager.go runs an instance's mirrors. owner.go, takes.go and
//     store.go acquire ledger partitions, and reconcile.go starts their partitions.
//   - Topics: sourcelook.go lists the source's, and sync.go makes the destination
//     match, with internal/topicrules and internal/topicadmin.
//   - Groups and ACLs: internal/groups and internal/acls, which groups_hooks.go and
//     acls.go connect.
//   - The pipeline, in a batch's order: fetcher.go, fetched.go, transform.go,
//     queue.go, slow.go and writer.go. engine.go runs it, and memory.go bounds it.
//   - Open transactions: txnwindow.go and internal/window hold their records back,
//     and spool.go stores them.
//   - A partition's life: actor.go is its goroutine, and lifecycle.go obeys commands.
//     recover.go resolves doubts about the destination, and align.go a divergence
//     from the source.
//   - Failover: stopcatchup.go mirrors the rest, stop.go and stoptxns.go are
//     STOPPING, and producers.go stores the source's producers. Afterwards
//     stopwatch.go watches the source, and local.go the destination.
//   - Failback: rehearse.go and takeover.go decide whether to begin. start.go and
//     starttxns.go are LOG_ALIGNMENT.
//   - Rebuilding a compacted topic: shadow.go, localcopy.go and cleaner.go.
//
// # Goroutines
//
// [Engine.Run] starts and waits for all of them: one for each partition (ledger
// writes and re-reads, which may block), one for each source broker, one for
// each destination broker and lane, and the slow pool's workers. Only the
// partition's own goroutine changes its log, generation and state; fetchers
// only append to its queue, writers only take from it.
//
// # Locks
//
// Engine.mu before Partition.mu before Metrics.mu and what [ledger.Live] locks;
// none is held across I/O, a ledger write or a channel send that may block.
// Partition.mu is taken once for an answered partition and once for a produced
// batch, never for a record. A fetch answer
// counts only if the partition's token is still the one it was asked with: any
// reset of the position changes the token.
package mirror
