// Package timing defines the durations on which Lockstep's safety depends. Its test checks the inequalities between the durations, so that
// a change of one duration can't break an assumption of another.
package timing

import "time"

// These durations limit how outdated an instance's information may be.
const (
	// Lease is how long an instance may rely on its copy of the ledger after it last read the ledger to the end.
	Lease = 10 * time.Second
	// LateWrite is how long a forwarded write may take to reach the broker's log, counted from the time at which the forwarding instance
	// stops serving clients.
	LateWrite = 30 * time.Second
	// SpoolAfter is how long the mirror keeps a batch in memory while the batch waits behind an open transaction. After that time, the
	// batch moves to the spool.
	SpoolAfter = 5 * time.Second
	// MaxUnspooledTime is how long a record that waits behind an open transaction is assumed to be only in memory, before the spool has it.
	// It is SpoolAfter plus a margin of one second. The verdict uses this time to estimate what a killed instance has lost.
	MaxUnspooledTime = SpoolAfter + time.Second
	// ReportTTL is how long an instance's status report, or a read of the ledger, is considered up to date.
	ReportTTL = 5 * time.Second
	// FrontRestartGrace keeps Lockstep from taking a restarting front for a front that is gone for good (W38). A front that has
	// deregistered from the ledger counts as gone only after this time. In addition, at least one instance must have been running for this
	// long, because otherwise all instances may just be restarting.
	FrontRestartGrace = 30 * time.Second
	// TopicReservationTTL is how long a new topic's name stays reserved for the cluster on which the topic is being created. Meanwhile the
	// topic can't be created on the other cluster. After this time, either the brokers' metadata lists the topic, or the topic will never
	// be created.
	TopicReservationTTL = 2 * time.Minute
)

// These durations give an instance an end, so that no operator has to forget it (W48).
const (
	// ServeUnheard is how long an instance goes on serving clients after it has last renewed its entry in any ledger. It costs little
	// availability, because a front that can read neither ledger shuts after RecentUseLimit anyway. Instances rely on this value in each
	// other, so a later release must not raise it.
	ServeUnheard = time.Minute
	// ForgetAfter is how long an instance must have renewed its entry in no ledger before the others forget it. A later release must not
	// lower it.
	ForgetAfter = ServeUnheard + LateWrite
)

// FailoverWait is how long a front lets a write wait for the failover of the write's partition. After this time, the front rejects the
// write, so that the producer retries.
const FailoverWait = 3 * time.Second

// These durations let a front serve clients while it can't read one of the ledgers.
const (
	// RecentUseLimit applies to a front that can't read the other site's ledger, and so may have missed a failover. The front passes
	// clients to its own site's cluster only if clients have used that cluster within this time (W24).
	RecentUseLimit = time.Minute
	// InUseNoteInterval is how often one of the fronts stores in the ledger that it is passing clients to a cluster.
	InUseNoteInterval = 10 * time.Second
	// RestartFileTTL is how long a front's restart file is valid. This local file records that the clients are on the source, so that a
	// restarted front can serve them while it can't read the ledger.
	RestartFileTTL = time.Minute
	// RestartFileRenewal is how often a front rewrites its restart file, the local file that records that the clients are on the source.
	RestartFileRenewal = 5 * time.Second
)

// These durations apply to the hold of zero_loss.
const (
	// AutoLiftAfter is how long a response may be held back before Lockstep lifts the hold, if zero_loss.without_standby is go_on.
	AutoLiftAfter = 4 * time.Second
	// LedgerSilentAfter is how long an instance may fail to read a cluster's ledger before it considers that cluster unreachable. From then
	// on, the instance assumes that the hold may have been lifted in that ledger.
	LedgerSilentAfter = 3 * time.Second
	// HoldGrace is the time that instances get to resume mirroring after the destination is reachable again. During this time, fronts don't
	// reject writes to protected topics. Lockstep needs longer to resume copying than a Kafka follower does. Without the grace, that delay
	// would turn a short outage into an error for clients.
	HoldGrace = 8 * time.Second
	// RefuseWritesLag is how long the copy of a protected partition may make no progress before fronts refuse writes to the partition.
	// Kafka's controller removes an unresponsive follower from the in-sync replicas after the same time.
	RefuseWritesLag = 9 * time.Second
)
