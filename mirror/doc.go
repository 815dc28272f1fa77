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
// This package is the manager. The engine and a partition's states are in package engine, which knows nothing of the manager. That
// package and the others named here lie in mirror/internal.
//
//   - manager.go starts and ends everything, and checkpoints.go saves the positions.
//   - owner.go takes and releases ledger partitions, which package ownership shares out. reconcile.go runs their mirrored partitions,
//     and reconcile_triggers.go follows the ledger for them.
//   - metadata.go polls both clusters' leaders for the engines, and log_cleaner.go suspends compaction for them.
//   - settings.go and metrics.go answer verbs and Prometheus.
//   - engine.go offers package engine under this package's names.
//   - drill.go mirrors a drill's stand-in topics, which package drillcleanup removes afterwards.
//
// The other files begin with their subject:
//
//   - source: one configured mirror or wave, and what it knows about its source cluster.
//   - topic: connects package topics, which makes the destination's topics match the source's, and has the public types about topics.
//   - retention: compares where both logs begin, and deletes what the source has deleted.
//   - groups, acls, quotas: connect the packages groups, acls and entities.
//   - txn: looks up open transactions, ends local ones, and creates the spool topics.
//   - failover, failback: connect package failover, and say what a failback would cut.
//   - switch, waves, zeroloss, logins, status, detach: the mirror's part in these subjects. Each has a folder in the repository's
//     internal, whose README explains it.
package mirror
