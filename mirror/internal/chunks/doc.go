// Package chunks turns a source's record batches into the batches that the mirror appends. It does no I/O.
//
// [Walk] reads the headers of a Fetch answer and yields a [Chunk] for each batch to write, with its stamp, and for each
// range of offsets to skip. A [Run] gathers small neighbours, and [Recode] builds the batches that can't be sent as they
// came. The pipeline does this for every answer. A stop does it for its window, and for its copy of a compacted log.
package chunks
