package groups

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A switch first decides to move the clients, and fails most partitions over only afterwards. But the group offsets of those partitions get
// their last sync before the decision. At that time, the ledger gets only the list of groups whose offsets Lockstep has copied. The outcome
// of the sync (the report) is stored later, with each partition's failover. That failover sends no request about groups to either cluster.

// SwitchSyncResult is the outcome of the last sync of group offsets that a switch makes before it decides to move the clients. It says
// which partitions are in sync, and so can fail over after the decision, and which must fail over before.
type SwitchSyncResult struct {
	// Behind holds the partitions in which a group's offset is not in sync, or may not be. These partitions must fail over before the
	// switch moves the clients, because only a failover stores the list of such offsets in the ledger.
	Behind     map[partkey.Key]bool
	IdleTopics map[string]bool    // the idle topics whose offsets are in sync
	Report     groupreport.Report // the combined report of all partitions that are in sync
}

// SyncForSwitch copies group offsets one last time, before a switch decides to move the clients. It covers the partitions in bounds, which
// will fail over after that decision, and the topics that the switch has found idle.
func (s *Sync) SyncForSwitch(ctx context.Context, bounds map[partkey.Key]Bounds, idleTopics map[string]bool) (*SwitchSyncResult, error) {
	x := &lastSyncRequest{bounds: bounds, idleTopics: idleTopics, result: &SwitchSyncResult{Behind: map[partkey.Key]bool{}}}
	if err := s.awaitLastSync(ctx, x); err != nil {
		return nil, err
	}
	return x.result, nil
}

// fillSwitchResult fills in x.result, which tells a switch which partitions have their group offsets in sync. It removes the partitions
// that x covers from parts, and returns those partitions.
func (s *Sync) fillSwitchResult(x *lastSyncRequest, parts partSet, last syncPass) partSet {
	taken := s.finishIdleTopics(x)
	sum := &x.result.Report
	names := groupreport.Set{}
	sum.AllRead = true
	for k := range x.bounds {
		taken[s.find(k.Topic, k.Partition)] = true
	}
	for p := range taken {
		r := p.report
		delete(parts, p)
		names.Merge(r.Names)
		r.unsaved = false

		// r.Behind lists the offsets that differ from the source's. r.Unlisted counts further ones, for which the ledger note has no room.
		behind := len(r.Behind)+r.Unlisted > 0
		// FENCED means that the switch is planned, so the source is running and should have responded for all groups.
		unconfirmed := last.fenced && !r.AllRead
		if behind || r.ReadUntil.IsZero() || unconfirmed {
			// An offset differs, or may differ. Only the partition's failover stores that in the ledger, so the partition must fail over
			// before the switch moves the clients. A zero ReadUntil means that Lockstep doesn't know how current its copy of the offsets
			// is.
			x.result.Behind[p.Key] = true
			continue
		}
		sum.AllRead = sum.AllRead && r.AllRead
		if sum.ReadUntil.IsZero() || r.ReadUntil.Before(sum.ReadUntil) {
			sum.ReadUntil = r.ReadUntil
		}
		if r.Warnings != nil { // All reports that have warnings have the same warnings.
			sum.Warnings = r.Warnings
		}
	}
	sum.Names = names.Names()
	return taken
}

// expectedFailovers describes the failovers that follow a switch's decision to move the clients: their number, and a deadline. The sync of
// group offsets waits until all of them have arrived, or until the deadline. It then handles them together, so that they need few ledger
// transactions.
type expectedFailovers struct {
	count int
	until time.Time
}

// gatherPerFailover is added, for each partition, to the time limit for collecting the failovers that follow a switch. They are collected
// so that they can share ledger transactions. The limit is reached if one of the partitions has no leader.
const gatherPerFailover = 500 * time.Microsecond

// ExpectFailovers announces that a switch has decided to move the clients, and that count partitions will now fail over. Each failover
// calls [Sync.LastSync] for its group offsets. The announcement makes those calls return together, so that each ledger partition can store
// its failovers in one transaction.
func (s *Sync) ExpectFailovers(count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = expectedFailovers{count, time.Now().Add(gatherWait + time.Duration(count)*gatherPerFailover)}
}

// finishDecided serves the calls of LastSync that were made after a switch decided to move the clients, and reports whether there were any.
// The switch has already synced the group offsets, so finishDecided only builds the ledger notes with the outcome. If another instance did
// that sync, this instance doesn't know the outcome, and the note says so.
func (s *Sync) finishDecided(ctx context.Context) bool {
	s.mu.Lock()
	x := s.expected
	s.expected = expectedFailovers{}
	s.mu.Unlock()
	s.awaitRequests(ctx, time.Until(x.until), func(waiting int) bool { return waiting >= x.count })

	parts := partSet{}
	requestOf := map[*Partition]*lastSyncRequest{}
	s.mu.Lock()
	all := s.takeWaiting(true)
	for _, x := range all {
		for k, b := range x.bounds {
			p := s.part(k)
			if !p.lastSyncDone || p.report == nil {
				p.report = &report{}
			}
			// The ledger lists the groups whose offsets Lockstep has copied. p.copies may differ from that list, if an earlier try of the
			// failover updated p.copies and then failed. So the list is read again.
			p.copies = groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition)
			now := s.now().Unix()
			p.bounds = b
			p.reason = Stopped
			p.lastSyncDone = true
			p.since = now
			parts[p] = true
			requestOf[p] = x
		}
	}
	s.prune(false)
	s.mu.Unlock()
	if len(all) == 0 {
		return false
	}

	parts.markFailedOver()
	var byLedgerPartition [ledger.Partitions][]*lastSyncRequest
	copies := s.changedCopies(parts)
	for p, x := range requestOf {
		key := ledger.PartitionKey(p.Topic, p.Partition)
		x.notes = append(x.notes, groupreport.ReportNote.New(key, p.report.Report))
		p.report.unsaved = false
		if c := copies[p]; c != nil {
			x.notes = append(x.notes, groupreport.CopiesNote.New(key, *c))
			p.copies = c
			p.copiesUnsaved = false
		}
		ledgerPartition := ledger.PartitionOf(p.Topic, p.Partition)
		byLedgerPartition[ledgerPartition] = append(byLedgerPartition[ledgerPartition], x)
	}

	// The failovers continue in the order of their ledger partitions. Writes to one ledger partition share a transaction only if they
	// arrive before it has begun. Building the entries of a thousand failovers takes longer than that. So in any other order, most ledger
	// partitions would need a second transaction.
	for _, x := range slices.Concat(byLedgerPartition[:]...) {
		x.done <- nil
	}
	return true
}
