// Package timing holds the durations on which safety rests. Its test has the inequalities between them, so that none changes alone.
package timing

import "time"

// These bound how old an instance's knowledge may be.
const (
	// Lease is how old the last full read of the ledger may be.
	Lease = 10 * time.Second
	// LateWrite is how long a client's write that an instance has forwarded may still land after the instance stopped serving.
	LateWrite = 30 * time.Second
	// SpoolAfter is how long a window holds a batch back in memory, behind an open transaction.
	SpoolAfter = 5 * time.Second
	// InMemory is how long the verdict takes a record to wait behind an open transaction until the spool has it.
	InMemory = SpoolAfter + time.Second
	// ReportLife is how long an instance's report, or a reading of the ledger, counts as current.
	ReportLife = 5 * time.Second
	// FrontReturns is how long instances must run without a front that has left the ledger before it counts as gone (W38).
	FrontReturns = 30 * time.Second
	// ClaimLife is how long a claim keeps the other cluster from a new topic's name. By then the brokers show the topic, or never will.
	ClaimLife = 2 * time.Minute
)

// ArrivalWait is how long a front lets a write wait for its partition's stop. It then refuses the write, so that the producer tries again.
const ArrivalWait = 3 * time.Second

// These let a front do without a ledger.
const (
	// InUseFor is how long a cluster may have been without clients if a front is to show it without the other site (W24).
	InUseFor = time.Minute
	// ServedEvery is how often some front notes that it shows a cluster.
	ServedEvery = 10 * time.Second
	// ProofLife is how long a front's file proves to its successor that the clients are on the source.
	ProofLife = time.Minute
	// ProofRenewal is how often a front renews that file.
	ProofRenewal = 5 * time.Second
)

// These belong to the hold of zero_loss.
const (
	// StalledAfter is how long a held answer waits before go_on lifts the hold.
	StalledAfter = 4 * time.Second
	// UnheardAfter is how long a ledger may be unread before its cluster counts as silent, and a lift there as possible.
	UnheardAfter = 3 * time.Second
	// HoldGrace is what owners get to take their partitions again when the destination is back. A follower needs no such time, so it
	// must not turn a short outage into an error.
	HoldGrace = 8 * time.Second
	// StandsAfter is the lag from which writes are refused. Kafka's controller takes a silent follower out of sync after the same time.
	StandsAfter = 9 * time.Second
)
