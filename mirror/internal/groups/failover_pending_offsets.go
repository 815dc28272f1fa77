package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// pendingRound is a set of failed-over partitions whose newest group offsets are not copied yet. It holds the source's high watermarks at
// the failover, which the mirror must reach before those offsets may be written. If the mirror never reaches them, the offsets are
// deliberately never written, because the applications' output may be missing.
type pendingRound struct {
	parts    partSet
	required requiredEnds
}

// loadReport reads from the ledger which group offsets of a STOPPED partition the failover did not copy. It does nothing if this process
// has that report already.
func (s *Sync) loadReport(p *Partition) {
	if p.report != nil && p.report.Failover != nil {
		return
	}
	p.report = &report{}
	if r := groupreport.Read(s.o.Notes, p.Topic, p.Partition); r.Describes(p.bounds.Log) {
		p.report.Report = *r
		p.report.unsaved = r.Waiting
		// The delayed offsets can no longer be written. They were waiting for the mirror to reach certain high watermarks, and only the
		// previous owner of the partition knew those.
		p.report.Waiting = false
		s.restoreFromReport(p)
	} else {
		p.report.Failover = groupreport.FailoverOf(p.bounds.Log)
	}
}

// writePending writes the offsets that a failover could not write. The usual cause is that the group still had members on the destination.
func (s *Sync) writePending(ctx context.Context) {
	s.releasePendingRounds()
	parts := partSet{}
	names := map[string]bool{}
	for _, p := range s.activeParts() {
		if !p.failedOver() {
			continue
		}
		s.loadReport(p)
		for i := range p.report.Behind {
			if row := &p.report.Behind[i]; row.Pending {
				parts[p] = true
				names[row.Group] = true
			}
		}
	}

	if len(parts) > 0 && s.listDestination(ctx) == nil {
		for p := range parts {
			s.restoreFromReport(p)
		}
		s.apply(ctx, slices.Collect(maps.Keys(names)), syncPass{scope: parts.has})
		s.listBehind(parts)
	}

	// Two notes are saved: first which group offsets Lockstep has copied, and then the report on the offsets that are still missing. The
	// order matters, because a switch can continue as soon as the report is stored. The mirror in the opposite direction then reads the
	// first note once, and would miss a later update.
	s.saveCopies(ctx, nil)
	if err := s.saveReports(ctx); err != nil && ctx.Err() == nil {
		s.log.Warn("the report on groups is not stored yet", "err", err)
	}
}

// releasePendingRounds handles the group offsets that a failover could not copy, because the applications' output was not mirrored yet.
// Once the mirror has caught up, it allows writePending to write those offsets.
func (s *Sync) releasePendingRounds() {
	if len(s.pendingRounds) == 0 {
		return
	}
	progress := s.copyProgress()
	s.pendingRounds = slices.DeleteFunc(s.pendingRounds, func(l pendingRound) bool {
		maps.DeleteFunc(l.parts, func(p *Partition, _ bool) bool { return p.dropped || p.report == nil || !p.report.Waiting })
		// The group offsets wait until each partition's copy reaches the source's high watermark in l.required. That can never happen if a
		// partition was failed over before reaching it, or if the high watermark is unknown.
		hopeless := l.required.dropReached(progress) == FailedOver || slices.Contains(slices.Collect(maps.Values(l.required)), unknownEnd)
		if len(l.required) > 0 && !hopeless {
			// The offsets go on waiting. The entry is dropped only if all of its partitions have been removed from it.
			return len(l.parts) == 0
		}

		for p := range l.parts {
			s.restoreFromReport(p)
			p.report.Waiting = false
			p.report.unsaved = true
			p.markActive()
		}
		if !hopeless {
			s.releaseAll(syncPass{scope: l.parts.has})
			s.listBehind(l.parts)
		}
		return true
	})
}

// handleSyncRequests carries out the requests that `lockstep groups sync` has stored in the ledger.
func (s *Sync) handleSyncRequests(ctx context.Context) {
	requests := map[int64]groupreport.Request{}
	parts := map[int64]partSet{}
	declined := map[*Partition]int64{}
	defer s.decline(ctx, declined)
	for topic, ps := range s.topics {
		// An unreadable request is ignored. `lockstep groups sync` will tell the operator that no instance has handled the request.
		req, _ := groupreport.RequestNote.Shared(s.o.Notes, topic)
		if req == nil || s.now().After(req.Until) {
			continue
		}
		for _, p := range ps {
			if p == nil || p.handledSeq >= req.Seq {
				continue
			}
			if r := groupreport.Read(s.o.Notes, p.Topic, p.Partition); r != nil && r.Request >= req.Seq {
				p.handledSeq = r.Request
				continue
			}
			if !p.failedOver() && !isMirrored(p) {
				// The partition can't be synced now, so after a while the request is declined. Declining overwrites the partition's report
				// in the ledger. So it is skipped if the partition has the report of a failover.
				if s.now().Unix()-p.since >= declineAfter && (!p.lastSyncDone || p.report == nil) {
					declined[p] = req.Seq
				}
				continue
			}
			if parts[req.Seq] == nil {
				requests[req.Seq] = *req
				parts[req.Seq] = partSet{}
			}
			parts[req.Seq][p] = true
		}
	}

	for seq, req := range requests {
		for p := range parts[seq] {
			if p.lastSyncDone {
				s.loadReport(p)
				s.restoreFromReport(p)
			} else {
				p.report = &report{complete: true}
			}
		}
		s.contact.down = false // The source is tried again with the full timeout, because the operator may know that it is back.
		s.syncNow(ctx, parts[seq], syncPass{only: req.Groups, Overrides: Overrides{req.Force, req.Rewind}}, false)
		if ctx.Err() != nil {
			return
		}
		for p := range parts[seq] {
			p.handledSeq = seq
			p.report.Request = seq
		}
	}
}

// findMirroredBack finds out which partitions the source now mirrors from the destination, as it does after a failback. It queries the
// source only if x covers a STOPPED partition.
func (s *Sync) findMirroredBack(ctx context.Context, x syncPass) error {
	if s.o.MirroredBack == nil || !s.anyPart(func(p *Partition) bool { return p.failedOver() && x.scope(p) }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	back, err := s.o.MirroredBack(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.parts {
		p.mirroredBack = back(p.Key)
	}
	return nil
}

// dropTruncatedEnds removes from ends the source's high watermarks that a failback may have lowered. Group offsets are copied once the copy
// reaches these high watermarks, which normally shows that the applications' output is mirrored. But a failback truncates the source's
// uncopied records. The copy would then reach the lowered high watermark although output is missing.
//
// Call dropTruncatedEnds after reading the ends, or a truncation could happen unnoticed in between.
func (s *Sync) dropTruncatedEnds(ctx context.Context, ends map[partkey.Key]sourceEnd, x syncPass) {
	if s.o.FailedBack == nil || x.fenced {
		return
	}
	if !s.anyPart(func(p *Partition) bool { return p.failedOver() && x.scope(p) }) { // A failback can happen only after a failover.
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	failedBack, err := s.o.FailedBack(ctx)
	maps.DeleteFunc(ends, func(k partkey.Key, _ sourceEnd) bool { return err != nil || failedBack(k) })
}

// declineAfter is how many seconds an operator's sync request waits for a partition that can't be synced. Afterwards, the request is
// declined for that partition.
const declineAfter = 5

// decline responds to a `lockstep groups sync` request for the partitions whose group offsets can't be synced now. It stores a warning in
// the ledger as each partition's result, so that the command stops waiting for the partition.
func (s *Sync) decline(ctx context.Context, requests map[*Partition]int64) {
	var notes []*ledger.Note
	for p, seq := range requests {
		warning := problem.Say("the groups of topic %s were not synced in all partitions, because some are not mirrored now: %s says why",
			p.Topic, problem.Run("describe --topic", p.Topic)).Words
		key := ledger.PartitionKey(p.Topic, p.Partition)
		notes = append(notes, groupreport.ReportNote.New(key, groupreport.Report{Request: seq, Warnings: []string{warning}}))
	}
	if len(notes) == 0 {
		return
	}
	if err := s.putNotes(ctx, notes...); err != nil && ctx.Err() == nil {
		s.log.Warn("the report on groups is not stored yet", "err", err)
	}
}
