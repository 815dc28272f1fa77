// Package conns sends the mirror's occasional requests to the brokers of either cluster. The fetchers and writers, which transfer the
// records, have their own connections.
//
//   - pool.go lends connections.
//   - query.go has the requests that look up offsets in one partition, or read the partition.
//   - offset_lookups.go looks up the start or end offsets of many partitions in one request.
//   - zeroloss_client.go provides a separate Kafka client for the partitions that zero_loss protects.
package conns
