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

// lateRound is what the held offsets of stopped partitions wait for. Unlike the
// gate's rounds it is never asked for again, so output that the stop left out
// holds them for good.
type lateRound struct {
	parts partSet
	needs needs
}

// load reads a STOPPED partition's report if this process has none.
func (s *Sync) load(p *Part) {
	if p.report != nil && p.report.Stop != nil {
		return
	}
	p.report = &report{}
	if r := groupreport.Read(s.o.Notes, p.Topic, p.Partition); r.Describes(p.bounds.Log) {
		p.report.Report = *r
		p.report.unsaved = r.Waiting
		p.report.Waiting = false // the ends that it waited for went with the old owner
		s.restore(p)
	} else {
		p.report.Stop = groupreport.StopOf(p.bounds.Log)
	}
}

// repay writes the offsets that a stop could not write, mostly because members
// of the group lingered on the destination.
func (s *Sync) repay(ctx context.Context) {
	s.releaseLate()
	parts := partSet{}
	names := map[string]bool{}
	for _, p := range s.unsettled() {
		if !p.local() {
			continue
		}
		s.load(p)
		for i := range p.report.Behind {
			if row := &p.report.Behind[i]; row.Owed {
				parts[p] = true
				names[row.Group] = true
			}
		}
	}

	if len(parts) > 0 && s.listHere(ctx) == nil {
		for p := range parts {
			s.restore(p)
		}
		s.apply(ctx, slices.Collect(maps.Keys(names)), pass{scope: parts.has})
		s.listBehind(parts)
	}

	s.saveCopies(ctx, nil) // first, because the report lets a switch go on, and the other cluster then reads this note once
	if err := s.save(ctx); err != nil && ctx.Err() == nil {
		s.log.Warn("the report on groups is not stored yet", "err", err)
	}
}

// releaseLate makes held offsets owed once their output has arrived.
func (s *Sync) releaseLate() {
	if len(s.late) == 0 {
		return
	}
	reach := s.reach()
	s.late = slices.DeleteFunc(s.late, func(l lateRound) bool {
		maps.DeleteFunc(l.parts, func(p *Part, _ bool) bool { return p.gone || p.report == nil || !p.report.Waiting })
		// The output never arrives if a partition is STOPPED short of its end, and an end that is unknown is never reached.
		hopeless := l.needs.check(reach) == Ended || slices.Contains(slices.Collect(maps.Values(l.needs)), unknownEnd)
		if len(l.needs) > 0 && !hopeless {
			return len(l.parts) == 0 // The round goes on waiting, unless no partition is left in it.
		}

		for p := range l.parts {
			s.restore(p)
			p.report.Waiting = false
			p.report.unsaved = true
			p.unsettle()
		}
		if !hopeless {
			s.releaseAll(pass{scope: l.parts.has})
			s.listBehind(l.parts)
		}
		return true
	})
}

// answerRequests does what `lockstep groups sync` has asked for.
func (s *Sync) answerRequests(ctx context.Context) {
	requests := map[int64]groupreport.Request{}
	parts := map[int64]partSet{}
	declined := map[*Part]int64{}
	defer s.decline(ctx, declined)
	for topic, ps := range s.topics {
		req, _ := groupreport.RequestNote.Shared(s.o.Notes, topic) // the verb reports a request that nobody answers
		if req == nil || s.now().After(req.Until) {
			continue
		}
		for _, p := range ps {
			if p == nil || p.answered >= req.Seq {
				continue
			}
			if r := groupreport.Read(s.o.Notes, p.Topic, p.Partition); r != nil && r.Request >= req.Seq {
				p.answered = r.Request
				continue
			}
			if !p.local() && !mirrored(p) {
				// The partition can't be synced now. After a while the request is declined, unless that would replace a stop's report.
				if s.now().Unix()-p.since >= declineAfter && (!p.stopped || p.report == nil) {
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
			if p.stopped {
				s.load(p)
				s.restore(p)
			} else {
				p.report = &report{complete: true}
			}
		}
		s.contact.down = false // the operator may know that the source is back
		s.syncNow(ctx, parts[seq], pass{only: req.Groups, Order: Order{req.Force, req.Rewind}}, false)
		if ctx.Err() != nil {
			return
		}
		for p := range parts[seq] {
			p.answered = seq
			p.report.Request = seq
		}
	}
}

// findEchoes notes which STOPPED partitions of a pass the source mirrors from here.
func (s *Sync) findEchoes(ctx context.Context, x pass) error {
	if s.o.MirroredBack == nil || !s.anyPart(func(p *Part) bool { return p.local() && x.scope(p) }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	back, err := s.o.MirroredBack(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.parts {
		p.echoes = back(p.Key)
	}
	return nil
}

// dropCutEnds makes those of the source's ends unknown that a failback may have lowered. It cuts the output that a failover has lost,
// and the source's commits would then seem to have all their output here. It must follow the reading of the ends, or a cut could come
// in between.
func (s *Sync) dropCutEnds(ctx context.Context, ends map[partkey.Key]sourceEnd, x pass) {
	if s.o.FailedBack == nil || x.fenced {
		return
	}
	if !s.anyPart(func(p *Part) bool { return p.local() && x.scope(p) }) { // a failback comes only after the stop
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	cut, err := s.o.FailedBack(ctx)
	maps.DeleteFunc(ends, func(k partkey.Key, _ sourceEnd) bool { return err != nil || cut(k) })
}

// declineAfter is for how many seconds a partition may be unready before a request goes on without it.
const declineAfter = 5

// decline answers requests for partitions that can't be synced now, so that nobody waits for them.
func (s *Sync) decline(ctx context.Context, requests map[*Part]int64) {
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
