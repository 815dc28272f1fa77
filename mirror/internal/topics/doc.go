// Package topics makes the destination's topics follow the source's: it creates them, grows them, gives them their
// configs, and ends them. It copies no record, and knows no running partition.
//
// An instance has one [Local], for all that needs no source, and a [Syncer] for each mirror. A sync takes a [Snapshot] at the
// source, changes the ledger and the destination, and publishes a [State]. Package mirror reads that state to decide
// which partitions run. The other direction is three small interfaces: [Instance], [Host] and [SourceLedger].
//
// # Files
//
//   - lifecycle_rule.go: [Next], the pure rule for a topic's life. lifecycle.go and metadata.go gather its facts.
//   - syncer.go, sync.go: the loop, and one sync of the topics that the source lists. admin.go sends its requests.
//   - sync_partial.go: syncs of only the topics that wait.
//   - ledger_entries.go, id.go: a partition's first ledger record, and the topic id that clients see.
//   - begin_at.go: copies that begin at the end or at a time.
//   - takeover.go: a topic that exists here before it is mirrored.
//   - deleted.go, deleted_before_failback.go, recreated.go: topics that the source has deleted, or created again. deleted_cause.go says
//     which of their copies may go.
//   - configs.go, configs_retention_bytes.go: the configs while a topic is mirrored. Package topicrules decides them.
//   - destination.go, configs_restore.go: topics that are deleted or grown here, and the configs after a failover.
//   - status.go: why a topic is not mirrored.
//
// # What must hold
//
// The ledger knows each partition before its topic is created, or a client could take the topic for an ordinary one.
// The owner of a topic's partition 0 announces it. Every instance syncs every topic, but writes only the records of the ledger
// partitions that it owns. So each step must be safe to repeat, and a new topic is pending until all instances have seen it.
package topics
