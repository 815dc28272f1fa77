// Package mirror copies partitions of a source cluster into the destination
// and keeps their virtual logs. Package epoch makes the decisions; this package
// asks the brokers and writes the results to the ledger. docs/design.md follows a
// batch, a failover and a failback through it.
//
// An instance has one [Manager], which [New] makes from [Options]. It runs an engine for
// each mirror, and the engine runs each partition that the instance owns. A program that
// has a ledger and metadata of its own can run an [Engine] without a manager.
//
// # Files
//
// This package is the manager. The engine and a partition's states are in internal/engine,
// which knows nothing of the manager.
//
//   - manager.go starts and ends everything, and checkpoints.go saves the positions. owner.go takes and releases ledger partitions,
//     which internal/ownership shares out, and reconcile.go runs their mirrored partitions.
//     notice.go follows the ledger for them, and audits the quiet ones.
//   - settings.go, measure.go, troubles.go, warnings.go and metrics.go answer verbs and status.
//   - metadata.go polls both clusters' leaders for the engines.
//   - engine.go offers internal/engine under this package's names.
//   - cleaner.go suspends compaction, and fill.go deletes filler that has come back.
//   - drill.go mirrors a drill's stand-in topics, which internal/sweep removes afterwards.
//
// The other files begin with their subject:
//
//   - source: one configured mirror, and what it knows about its source cluster. A wave is one too, and
//     source_common.go has what it shares with its mirror.
//   - topic: connects internal/topics, which makes the destination's topics match the
//     source's, and has the public types about topics.
//   - retention: compares where both logs begin, and deletes what the source has deleted.
//   - groups, acls: connect internal/groups and internal/acls. acls_gains asks whether a switch would give anybody more rights.
//   - entities: connects internal/entities, which mirrors groups' configs and quotas.
//   - renaming: makes ACLs and quotas follow users whose principals differ between the clusters.
//   - txn: looks up open transactions, ends local ones, and creates the spool topics.
//   - stop: connects internal/stops, which catches up before STOPPING, stores the
//     source's producers, and watches the source afterwards.
package mirror
