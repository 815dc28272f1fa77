// Package conns makes the mirror's occasional requests to the brokers of either
// cluster. Fetchers and writers, which carry the records, have their own connections.
//
//   - pool.go lends connections.
//   - query.go asks about one partition, or reads it.
//   - ends.go asks for the ends of many partitions in one request.
//   - zeroloss_client.go gives protected partitions a client of their own.
package conns
