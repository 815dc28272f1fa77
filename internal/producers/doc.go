// Package producers keeps what Lockstep must know about producers that follow an
// address from one cluster to another.
//
// The mirror fills a [Table] from the source's batch headers and turns it into a
// [Stop] when a partition stops. The proxy uses the Stop to recognise batches and
// commits that are sent again, and to keep the producer ids of two clusters
// apart. The package does no I/O.
package producers
