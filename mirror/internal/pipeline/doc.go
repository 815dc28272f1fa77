// Package pipeline is the mirror's hot path. It fetches a partition's batches from the source, stamps them with their source offsets, and
// appends them to the destination. Each partition also has a goroutine outside this package, which manages the partition's state and writes
// the ledger. This package never waits for that goroutine.
//
// A [Pipeline] holds the batches that are under way for one partition, and has no goroutine. The [Workers] of a mirror drive all its
// pipelines: fetchers for each source broker, writers for each destination broker, and a few goroutines that re-encode batches. A batch
// takes these steps:
//  1. A fetcher reads the batch from the source, and calls handleFetchResponse.
//  2. If the source has transactions, the batch waits in the transaction buffer (package txnbuffer). The buffer keeps a batch until its
//     transaction's marker has arrived and the destination has acknowledged the batch. Batches that wait too long move to the spool, a
//     topic on the destination.
//  3. The batch enters the pipeline's queue. The recodePool re-encodes or merges the batch if necessary.
//  4. A writer calls takeBatch, and sends the batch to the destination.
//  5. handleProduceResponse advances the tail, and publishes the tail to this instance's proxy (ledger.LocalState).
//
// Batches pass through memory rather than through splice, because splice would rule out TLS and merging.
//
// # Terms
//
//   - The destination numbers batches by itself, with physical offsets (P). The stamp in a batch's header contains the source's offset, the
//     source's leader epoch and a generation number. Clients see the source's offsets, which are called virtual (V).
//   - A batch's ChainEnd is its virtual base offset plus its number of records. The next batch's stamp counts its hole from that offset.
//   - The partition's ledger entry divides the log into ranges, called spans, and gives each span a generation. Batches of any other
//     generation are hidden from clients. New batches go to the last span, the open one. The entry also contains the history of the
//     source's leader epochs.
//   - The tail is the end of the log that the destination has acknowledged. The position is the next source offset to mirror. The position
//     lies above the last record if markers or aborted batches follow that record.
//   - A rebuild writes a second copy of a compacted partition (epoch.Shadow). Clients see the second copy only when it is complete.
//   - Labels such as M21 are rows of docs/internals/hazards.md, which names the test of each.
//
// # The partition's goroutine
//
// A pipeline is either running or halted. Only the partition's goroutine can start the pipeline, but the pipeline can also halt itself. The
// goroutine exists while the partition has work. It does everything that may block, in a loop like that around etcd-io/raft's Ready and
// Advance:
//
//  1. The goroutine reads the end of the destination's log, passes the ledger entry to [Pipeline.SetLedgerEntry], and calls
//     [Pipeline.Start].
//  2. Then, and whenever the goroutine is woken, it reads the pipeline's [Needs]. For example, a leader epoch must be stored in the ledger
//     before its batches are written.
//  3. The goroutine does that work, passes on the new ledger entry, and calls [Pipeline.Advance] with what it has [Done].
//  4. After a lost response or a change of the leader, the pipeline can't be sure where the destination's log ends, and halts with a
//     [HaltReason]. The goroutine begins again at step 1. It opens a new generation if the log has changed, if a write can still land, or
//     if the reason demands it.
//
// To pause, fail over or hand the partition over, the goroutine calls [Pipeline.Halt] and waits for the write in flight. Any goroutine may
// take a [Snapshot].
//
// # Invariants
//
//   - At most one batch is in flight, and the queue continues that batch without a gap. If a batch is not appended, the whole queue is
//     dropped and fetched again. A second batch in flight could land behind a refused one, and a new owner that reads the log backwards
//     would mistake it for the end (M21).
//   - The tail moves only over batches that the destination has acknowledged, and over offsets without a record to write.
//   - No batch is sent before the ledger entry contains the batch's leader epoch.
//   - A halted pipeline has an empty queue, ignores Fetch responses, and sends nothing. It still handles the response to a write in flight,
//     unless the write was abandoned.
//   - A Fetch response is used only if the pipeline's token is the same as when the request was made.
//   - An idle pipeline has copied all of the source's log and has nothing to do. Every change activates the pipeline again, except a halt
//     for a switch (idle.go).
//   - Fetched bytes count against [Memory] until their last batch is written or dropped.
//
// The lock of a pipeline is taken once for each response and each batch, never for a record. It is taken after the lock of the [Workers],
// and before the locks of [Memory] and of whatever the pipeline publishes to. No lock is held across I/O.
//
// # Files
//
//   - pipeline.go, owner_tasks.go and snapshot.go have the methods for the partition's goroutine. idle.go lets a fetcher confirm for all
//     its idle pipelines at once that they are up to date.
//   - fetch_response.go, linger.go, queue.go, reencode.go and produce_response.go follow a batch, in this order. merge.go decides when to
//     merge batches.
//   - txn_buffer.go, spool.go and last_stable_offset.go deal with the source's transactions.
//   - zeroloss.go computes how much of a protected partition would survive the loss of the source and of this instance.
//     zeroloss_priority.go keeps protected partitions apart from the others.
//   - logstart.go follows the source's log start offset, compacted.go serves compacted topics, and repair_direct_writes.go detects other
//     writers.
//   - workers.go assigns each pipeline to a fetcher and a writer (fetcher*.go, writer.go), and memory.go limits their memory.
//     fetcher_isolation_level.go chooses a request's isolation level, fetcher_bad_partitions.go finds a partition that breaks the
//     connection, and fetcher_rate_limit.go applies the rate limit. fetcher_busy.go takes busy partitions out of a fetch session with many
//     idle ones, and writer_small_responses.go puts few records into few requests.
//   - link*.go give the backlogs at a distant broker as many connections as the bandwidth and the broker allow. fetcher_backlog.go measures
//     the throughput, and parallel_fetch*.go read one partition over several connections.
//   - waves_shared_workers.go lets the waves of a mirror share their fetchers and writers.
package pipeline
