// Package producers keeps what Lockstep must know about running producers that move from one cluster to another.
//
// The mirror fills a [Table] from the source's batch headers, and turns it into a [FailoverState] when a partition fails over. The proxy
// uses the FailoverState to recognise batches and commits that producers send again, and to keep the producer ids of the two clusters
// apart. The package does no I/O.
package producers
