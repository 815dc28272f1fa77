package groups

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A switch fails most partitions over only after its decision to move the clients. Their groups' offsets are synced a last time before the
// decision. That sync stores in the ledger only which offsets Lockstep has copied. The later failover stores the reports, and sends no
// request about groups to either cluster.

// SwitchSyncResult is the outcome of the last sync of group offsets that a switch makes before it decides to move the clients. It says
// which partitions are in sync, and so can fail over after the decision, and which must fail over before.
type SwitchSyncResult struct {
	// Behind holds the partitions in which a group's offset is not in sync, or may not be. Such an offset can be listed only in the
	// partition's own report, which the partition's failover stores.
	Behind     map[partkey.Key]bool
	IdleTopics map[string]bool    // the idle topics whose offsets are in sync
	Report     groupreport.Report // the combined report of all partitions that are in sync
}

// SyncForSwitch is like [Sync.LastSync], but for the partitions that will fail over after a switch's decision, and for the topics that the
// switch has found idle.
func (s *Sync) SyncForSwitch(ctx context.Context, bounds map[partkey.Key]Bounds, idleTopics map[string]bool) (*SwitchSyncResult, error) {
	x := &lastSyncRequest{bounds: bounds, idleTopics: idleTopics, result: &SwitchSyncResult{Behind: map[partkey.Key]bool{}}}
	if err := s.awaitLastSync(ctx, x); err != nil {
		return nil, err
	}
	return x.result, nil
}

// fillSwitchResult fills in the result of the request x. It removes the request's partitions from parts, and returns them.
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

		// The partition's report lists the offsets that differ from the source's, and counts those that did not fit as Unlisted.
		behind := len(r.Behind)+r.Unlisted > 0
		unconfirmed := last.fenced && !r.AllRead // The switch is FENCED, so the source is alive, but it has not responded for all groups.
		if behind || r.ReadUntil.IsZero() || unconfirmed {
			// An offset differs, or may differ. So the partition must fail over before the switch decides to move the clients, and that
			// failover stores the partition's own report. ReadUntil is zero if it is not known up to when the source's commits were read.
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

// expectedFailovers holds how many partitions are about to fail over after a switch has decided to move the clients, and how long to wait
// for all of them. The failovers are handled together, so that they need few ledger transactions.
type expectedFailovers struct {
	count int
	until time.Time
}

// gatherPerFailover is the time, per partition, for which the failovers after a switch wait for each other. The wait times out if one of
// the partitions has no leader.
const gatherPerFailover = 500 * time.Microsecond

// ExpectFailovers announces that count partitions will fail over after a switch's decision. Their calls of LastSync then return together,
// so that each ledger partition can store its failovers in one transaction.
func (s *Sync) ExpectFailovers(count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = expectedFailovers{count, time.Now().Add(gatherWait + time.Duration(count)*gatherPerFailover)}
}

// finishDecided handles the failovers that wait after a switch has decided to move the clients, and reports whether there were any. If
// another instance made a partition's last sync, this instance knows nothing about the groups, and the partition's report says so.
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
			// The list of copied offsets is read from the ledger again, because an earlier try of the failover may have failed to store its
			// new list.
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

	// The failovers are released in the order of their ledger partitions. Building the ledger entries of a thousand failovers takes longer
	// than beginning a transaction. So in any other order, most ledger partitions would need a second transaction.
	for _, x := range slices.Concat(byLedgerPartition[:]...) {
		x.done <- nil
	}
	return true
}
