// Package topics keeps the destination's topics in line with the source's topics. It creates topics, adds partitions, sets configs and
// handles deletions. It copies no records, and doesn't manage the partitions that are being mirrored.
//
// An instance has one [Local], for all work that needs no source, and one [Syncer] for each mirror. A sync takes a [Snapshot] of the
// source's topics, updates the ledger and the destination, and publishes a [State]. Package mirror reads the State to decide which
// partitions to mirror. This package calls back into package mirror through three small interfaces: [Instance], [Host] and [SourceLedger].
//
// # Files
//
//   - lifecycle_rule.go: [Next], the pure function that decides what to do with a topic. lifecycle.go and metadata.go gather its input.
//   - syncer.go, sync.go: the sync loop, and one sync of the topics that the source lists. admin.go sends the sync's requests.
//   - snapshot.go: that list, with the topics' configs.
//   - sync_partial.go: syncs that cover only the waiting topics.
//   - ledger_entries.go, id.go: a partition's first ledger entry, and the topic id that clients see.
//   - begin_at.go: copies that begin at the source's end or at a given time.
//   - takeover.go: topics that exist on the destination before they are mirrored.
//   - deleted.go, deleted_before_failback.go, recreated.go: topics that the source has deleted, or created again. deleted_cause.go finds
//     out why, which decides whether the copy may be deleted. deleted_hidden.go hides the copy, and deleted_archive.go frees its name.
//   - configs.go, configs_retention_bytes.go: applying a mirrored topic's configs, which package topicrules computes.
//     configs_retention_history.go remembers what had expired before a retention was raised.
//   - destination.go, configs_restore.go: topics that are deleted or get more partitions on the destination, and the configs after a
//     failover.
//   - status.go: the reasons why a topic is not mirrored.
//
// # Invariants
//
// Each partition has a ledger entry before its topic is created. Otherwise the topic could be served to a client as an ordinary, unmirrored
// topic.
//
// The instance that mirrors partition 0 writes a new topic's first ledger entry. Every instance syncs every topic, but writes only to the
// ledger partitions that it owns. So each step must be safe to repeat, and a new topic is pending until all instances have synced it.
package topics
