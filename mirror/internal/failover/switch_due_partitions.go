package failover

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
)

// After a switch's decision, each owner stops its complete partitions in turns. Those that a client waits for don't wait
// for their turn, because that client's instance renews their command.

const (
	// turnSize keeps a turn so short that such a partition is not held up by it.
	turnSize = 400
	// fewQuiet partitions stop with the busy ones. A topic of transactions can look quiet, because ARMED holds those back.
	fewQuiet = 3 * turnSize
	// turnLimit keeps a partition without a leader from holding up the later turns.
	turnLimit = 2 * time.Second
	turnPoll  = 10 * time.Millisecond
	// clientsFirst is how long many quiet partitions wait, so that the clients find their leaders and join their groups first.
	clientsFirst = 3 * time.Second
)

func (s *Mirror) followDue(ctx context.Context) {
	view := s.co.View
	for seen := (ledger.ClientLocation{}); view.UntilSwitch(ctx, func() bool { return view.ClientLocation(s.Name) != seen }); {
		seen = view.ClientLocation(s.Name)
		if !seen.Moving || seen.OnThisCluster {
			s.stopDue(ctx)
		}
	}
}

// stopDue begins with the topics that were written to lately. The rest goes by ledger partitions, because each of those
// costs a transaction in every turn that it is part of.
func (s *Mirror) stopDue(ctx context.Context) {
	view := s.co.View
	mine := s.co.Owned.Mine()
	drained, _ := completenote.DrainedNote.Value(view, s.Name) // it only decides the order
	due := func(written bool) (parts []*ledger.Partition) {
		for topic := range view.Topics() {
			if written != (drained.Ends[topic] != nil) {
				continue
			}
			view.EachOf(topic, func(e *ledger.Partition) {
				if mine[e.LedgerPartition] && view.FailoverDue(e) && e.Record.Mirror == s.Name {
					parts = append(parts, e)
				}
			})
		}
		return parts
	}
	first := due(true)
	quiet := due(false)
	if len(quiet) <= fewQuiet {
		first = append(first, quiet...)
		quiet = nil
	}
	s.Host.ExpectStops(len(first))
	s.stopTogether(ctx, first)
	if len(quiet) > 0 && !drained.Lost() {
		backoff.Sleep(ctx, clientsFirst)
	}
	slices.SortFunc(quiet, func(a, b *ledger.Partition) int { return cmp.Compare(a.LedgerPartition, b.LedgerPartition) })
	for turn := range slices.Chunk(quiet, turnSize) {
		s.stopTogether(ctx, turn)
	}
}

func (s *Mirror) stopTogether(ctx context.Context, parts []*ledger.Partition) {
	view := s.co.View
	done := func(e *ledger.Partition) bool { return !view.FailoverDue(view.Partition(e.Topic, e.Partition)) }
	for _, e := range parts {
		if p := s.Host.Partition(e.Topic, e.Partition); p != nil && !done(e) {
			p.Stop()
		}
	}
	for limit := time.Now().Add(turnLimit); time.Now().Before(limit); {
		for len(parts) > 0 && done(parts[0]) {
			parts = parts[1:]
		}
		if len(parts) == 0 || !backoff.Sleep(ctx, turnPoll) {
			return
		}
	}
}
