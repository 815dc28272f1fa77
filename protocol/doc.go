// Package protocol reads and changes Kafka's bytes, in place where it can. It has
// no I/O, no clock and no goroutine.
//
// # Files
//
//   - api_table.go lists every API with its reviewed versions, and says why the proxy
//     touches it. A new Kafka version is entered there.
//   - A file whose name begins with a number holds what is special about the API with that key.
//   - frames.go, header.go, wire.go and kmsg.go read frames, headers and bodies.
//   - addresses.go, epochs.go and topicids.go rewrite these fields in whole
//     messages. stream_parser.go and addresses_stream.go rewrite the addresses in a streaming answer.
//   - batch.go, stamp.go, producer.go and crc.go change a batch's header without
//     reading its records. aborted.go tells which batches were aborted.
//   - densify.go and merge.go are the slow path, which re-encodes batches with
//     records.go and compression.go.
package protocol
