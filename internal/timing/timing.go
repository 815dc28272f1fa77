// Package timing defines the durations on which Lockstep's safety depends. Its test checks the inequalities between the durations, so that
// a change of one duration can't break an assumption of another.
package timing

import "time"

// These durations limit how outdated an instance's information may be.
const (
	// Lease is how long an instance may rely on its copy of the ledger after it last read the ledger to the end.
	Lease = 10 * time.Second
	// LateWrite is how long after an instance has stopped serving clients a write that it had forwarded may still reach the broker's log.
	LateWrite = 30 * time.Second
	// SpoolAfter is how long the mirror keeps a batch in memory while the batch waits behind an open transaction. After that time, the
	// batch moves to the spool.
	SpoolAfter = 5 * time.Second
	// MaxUnspooledTime is the longest time that a record behind an open transaction is assumed to be only in memory, before the spool has
	// it. The verdict uses this time.
	MaxUnspooledTime = SpoolAfter + time.Second
	// ReportTTL is how long an instance's status report, or a read of the ledger, is considered up to date.
	ReportTTL = 5 * time.Second
	// FrontRestartGrace is how long a front that is no longer registered in the ledger is assumed to be restarting. The front is considered
	// gone only after an instance has run for this long without the front (W38).
	FrontRestartGrace = 30 * time.Second
	// TopicReservationTTL is how long the reservation of a new topic's name for one cluster prevents the topic's creation on the other
	// cluster. After this time, either the brokers' metadata lists the topic, or the topic will never be created.
	TopicReservationTTL = 2 * time.Minute
)

// FailoverWait is how long a front lets a write wait for the failover of the write's partition. After this time, the front rejects the
// write, so that the producer retries.
const FailoverWait = 3 * time.Second

// These durations let a front serve clients while it can't read one of the ledgers.
const (
	// RecentUseLimit applies to a front that can't read the other site's ledger. The front passes clients to its own cluster only if
	// clients have used that cluster within this time (W24).
	RecentUseLimit = time.Minute
	// InUseNoteInterval is how often one of the fronts stores in the ledger that it is passing clients to a cluster.
	InUseNoteInterval = 10 * time.Second
	// RestartFileTTL is how long a front's restart file is valid. The file shows a restarted front that the clients are still on the
	// source.
	RestartFileTTL = time.Minute
	// RestartFileRenewal is how often a front renews its restart file.
	RestartFileRenewal = 5 * time.Second
)

// These durations apply to the hold of zero_loss.
const (
	// AutoLiftAfter is how long a response may be held back before Lockstep lifts the hold, if zero_loss.without_standby is go_on.
	AutoLiftAfter = 4 * time.Second
	// LedgerSilentAfter is how long an instance may fail to read a cluster's ledger before it considers that cluster unreachable. From then
	// on, the instance assumes that the hold may have been lifted in that ledger.
	LedgerSilentAfter = 3 * time.Second
	// HoldGrace is the time that instances get to resume mirroring their partitions when the destination is reachable again. A Kafka
	// follower needs no such time, so this delay must not turn a short outage into an error for clients.
	HoldGrace = 8 * time.Second
	// RefuseWritesLag is the copy's lag from which writes to a protected partition are refused. Kafka's controller removes an unresponsive
	// follower from the in-sync replicas after the same time.
	RefuseWritesLag = 9 * time.Second
)
