// Package pipeline is the mirror's hot path. It fetches a partition's batches from the source, stamps them, and appends
// them to the destination. It knows no state of a partition, never writes the ledger, and never waits for its owner.
//
// A [Pipeline] holds what is under way for one partition. It has no goroutine. The [Workers] of a mirror drive all its
// pipelines: fetchers for each source broker, writers for each destination broker, and a few goroutines that re-encode.
//
//	source ─▶ fetcher ─▶ fetched ─▶ queue ─▶ take ─▶ writer ─▶ destination
//	                       │        ▲   ▲                         │
//	                       ▼        │   └─ slow pool              ▼
//	                     window ────┘              answer ─▶ tail ─▶ readers (ledger.LocalState)
//	                       ↕
//	                     spool
//
// The window is used only while the source has transactions. It keeps their batches until the markers have come and the
// copies are safe, and moves what waits too long to the spool, a topic on the destination. Batches pass through memory
// rather than through splice, which would rule out TLS and merging.
//
// # Terms
//
//   - The destination numbers batches by itself, with physical offsets. The stamp in a batch's header keeps the source's
//     offset and leader epoch, and names a generation. Readers see the source's offsets, which are called virtual (V).
//   - A batch's chain end is its virtual base plus its number of records. The next stamp counts its hole from there.
//   - The ledger's record of a partition says which generation counts in which span of the log. Batches of any other are
//     dead, and readers never see them. New batches go to the last span, the open one. The record's chain lists the
//     source's leader epochs.
//   - The tail is the confirmed end of the log. Its position is the next source offset to mirror, which lies above the
//     last record if markers or aborted batches follow that.
//   - A shadow is a second copy of a compacted partition, which readers see only when it is complete.
//   - A stop is a failover.
//   - Labels such as M21 are rows of docs/internals/hazards.md, which names the test of each.
//
// # The owner
//
// A pipeline flows or is halted. Only its owner can make it flow, and either of them can halt it. The owner is the
// partition, which has one goroutine while it has work; a former or a new owner is in another process, or before a restart. It
// does whatever may block, in a loop like that around etcd-io/raft's Ready and Advance:
//
//  1. It reads the end of the destination's log, hands over the ledger's record with [Pipeline.SetRecord], and calls
//     [Pipeline.Start].
//  2. Then, and whenever it is woken, it asks for the [Needs]. One may be a leader epoch that the ledger must name
//     before its batches are written.
//  3. It does that, hands over the new record, and calls [Pipeline.Advance] with what it has [Done].
//  4. If the pipeline can't be sure where the destination's log ends, it halts with a [Doubt]. That follows a lost
//     answer or a new leader. The owner begins again at step 1. It opens a new generation, unless the log is unchanged,
//     no write can still land, and the doubt doesn't force one.
//
// To pause, stop or hand over, the owner calls [Pipeline.Halt] and waits for the write in flight. Anybody may look at a
// [Snapshot].
//
// # What always holds
//
//   - At most one batch is in flight, and the queue continues it without a gap. A batch that is not appended takes the
//     whole queue with it, and all of that is fetched again. A second batch could land behind a refused one, and a
//     new owner that reads the log backwards would take it for the end (M21).
//   - The tail moves only over what the destination has confirmed, and over offsets without a record to write.
//   - No batch is sent before the record has its leader epoch.
//   - A halted pipeline has an empty queue, takes no answer of the source, and sends nothing. The answer to a write in
//     flight still counts, unless the write was abandoned.
//   - An answer of the source counts only if the pipeline's token is the same as when the request was made.
//   - A quiet pipeline has all of the source's log and nothing to do. Every change but a switch's halt rouses it (quiet.go).
//   - Fetched bytes count against [Memory] until their last batch is written or dropped.
//
// The lock of a pipeline is taken once for each answer and each batch, never for a record. It comes after the lock
// of the [Workers], and before those of [Memory] and of whatever the pipeline publishes to. None is held across I/O.
//
// # Files
//
//   - pipeline.go, owner_tasks.go and snapshot.go are the owner's side. quiet.go lets a fetcher vouch for its idle pipelines at once.
//   - fetch_response.go, linger.go, queue.go, reencode.go and produce_response.go follow a batch, in this order. merge.go says when merging
//     pays.
//   - window.go, spool.go and last_stable_offset.go deal with the source's transactions.
//   - zeroloss.go says how far a protected partition would survive its source and its owner, and zeroloss_priority.go keeps it apart from
//     the others.
//   - logstart.go follows the source's log start, compacted.go serves compacted topics, and repair_direct_writes.go notices other
//     writers.
//   - workers.go gives each pipeline to a fetcher and a writer (fetcher*.go, writer.go), and memory.go bounds what they
//     hold. fetcher_isolation_level.go chooses a request's isolation level, fetcher_bad_partitions.go finds a partition that breaks the
//     connection, and fetcher_rate_limit.go keeps to a limit in bytes per second. fetcher_busy.go takes busy partitions out of
//     a session with many quiet ones, and writer_trickle.go puts few records into few requests.
//   - link*.go give the backlogs at a distant broker as many connections as the link has room for. fetcher_backlog.go measures
//     that, and parallel_fetch*.go read one partition on several connections.
//   - waves_shared_workers.go lets the waves of a mirror share their fetchers and writers.
package pipeline
