// Package protocol reads and changes Kafka's bytes, in place where it can. It has no I/O, no clock and no goroutine. In its exported names,
// "Answer" means a response.
//
// # Files
//
//   - api_table.go lists every API with the versions that were reviewed for the proxy, and says why the proxy can't simply forward it. A
//     new Kafka version is entered in this file.
//   - A file whose name begins with a number holds what is special about the API with that key.
//   - frames.go, header.go, wire.go and kmsg.go read frames, headers and bodies.
//   - addresses.go, epochs.go and topicids.go rewrite these fields in whole messages. stream_parser.go and addresses_stream.go rewrite the
//     addresses in a streaming response.
//   - batch.go, stamp.go, producer.go and crc.go change a batch's header without reading its records. aborted.go finds the batches of
//     aborted transactions.
//   - densify.go and merge.go are the slow path, which re-encodes batches with records.go and compression.go.
package protocol
