// Package chunks turns a source's record batches into the batches that the mirror appends. It does no I/O. There are three steps:
//
//   - [Walk] reads the batch headers in a Fetch response. It yields a [Chunk] for each batch to write, and for each range of offsets to
//     skip. A chunk with a batch also has the stamp: the source offset and leader epoch that go into the mirrored batch's header.
//   - A [Merger] collects small consecutive batches.
//   - [Recode] builds the batches that can't be written unchanged.
//
// The mirror takes these steps for every Fetch response. A failover uses them too, to append the records that were waiting for open
// transactions, and to copy a compacted log again.
package chunks
