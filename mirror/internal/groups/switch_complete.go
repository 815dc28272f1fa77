package groups

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A switch fails over, or stops, most partitions only after its decision to move the clients. Their groups' offsets are synced a last
// time before the decision. But that sync stores only which offsets have become copies. The stop stores the rest, and asks no cluster.

// Completion is the outcome of such a sync.
type Completion struct {
	// Behind has the partitions with an offset that is not in step. Only the report of a stop can name it.
	Behind map[partkey.Key]bool
	Quiet  map[string]bool    // the quiet topics that are in step
	Report groupreport.Report // of all that are in step
}

// Complete is [Sync.Last] for partitions whose stops are to follow the decision, and for quiet topics.
func (s *Sync) Complete(ctx context.Context, bounds map[partkey.Key]Bounds, quiet map[string]bool) (*Completion, error) {
	x := &lastSync{bounds: bounds, quiet: quiet, result: &Completion{Behind: map[partkey.Key]bool{}}}
	if err := s.await(ctx, x); err != nil {
		return nil, err
	}
	return x.result, nil
}

// sumUp fills in a request's result, and returns its partitions, which it takes out of parts.
func (s *Sync) sumUp(x *lastSync, parts partSet, last pass) partSet {
	taken := s.endQuiet(x)
	sum := &x.result.Report
	names := groupreport.Set{}
	sum.Asked = true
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
		unconfirmed := last.fenced && !r.Asked // The switch is FENCED, so the source is alive, but it has not responded for all groups.
		if behind || r.Heard.IsZero() || unconfirmed {
			// An offset differs, or may differ. So the partition must stop before the decision, which stores its own report. Heard is zero
			// if it is not known up to when the source's commits were read.
			x.result.Behind[p.Key] = true
			continue
		}
		sum.Asked = sum.Asked && r.Asked
		if sum.Heard.IsZero() || r.Heard.Before(sum.Heard) {
			sum.Heard = r.Heard
		}
		if r.Warnings != nil { // all have the same
			sum.Warnings = r.Warnings
		}
	}
	sum.Names = names.Names()
	return taken
}

// expected are the stops that wait for each other.
type expected struct {
	stops int
	until time.Time
}

// dueGather is how much longer each partition lets them wait. That runs out if one has no leader.
const dueGather = 500 * time.Microsecond

// Expect lets so many stops that are due go on together. Each ledger partition then stores its share in one transaction.
func (s *Sync) Expect(stops int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = expected{stops, time.Now().Add(lastGather + time.Duration(stops)*dueGather)}
}

// finishDue serves the stops that follow a decision, and reports whether there were any. An owner that has not made the
// last sync knows nothing of the groups, and its report says so.
func (s *Sync) finishDue(ctx context.Context) bool {
	s.mu.Lock()
	x := s.expected
	s.expected = expected{}
	s.mu.Unlock()
	s.awaitWaiting(ctx, time.Until(x.until), func(waiting int) bool { return waiting >= x.stops })

	parts := partSet{}
	asker := map[*Part]*lastSync{}
	s.mu.Lock()
	all := s.takeWaiting(true)
	for _, x := range all {
		for k, b := range x.bounds {
			p := s.part(k)
			if !p.stopped || p.report == nil {
				p.report = &report{}
			}
			p.copies = groupreport.ReadCopies(s.o.Notes, p.Topic, p.Partition) // an earlier try of the stop may not have stored its note
			now := s.now().Unix()
			p.bounds = b
			p.reason = Stopped
			p.stopped = true
			p.since = now
			parts[p] = true
			asker[p] = x
		}
	}
	s.prune(false)
	s.mu.Unlock()
	if len(all) == 0 {
		return false
	}

	parts.markStopped()
	var byHome [ledger.Partitions][]*lastSync
	copies := s.changedCopies(parts)
	for p, x := range asker {
		key := ledger.PartitionKey(p.Topic, p.Partition)
		x.notes = append(x.notes, groupreport.ReportNote.New(key, p.report.Report))
		p.report.unsaved = false
		if c := copies[p]; c != nil {
			x.notes = append(x.notes, groupreport.CopiesNote.New(key, *c))
			p.copies = c
			p.unsaved = false
		}
		home := ledger.PartitionOf(p.Topic, p.Partition)
		byHome[home] = append(byHome[home], x)
	}

	// A thousand stops take longer to make their records than a transaction takes to begin. In any other order, most ledger
	// partitions would need a second one.
	for _, x := range slices.Concat(byHome[:]...) {
		x.done <- nil
	}
	return true
}
