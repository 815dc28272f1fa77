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

// To keep the clients' wait short, a switch moves the clients before most partitions have failed over. Afterwards, each instance fails its
// partitions over, a chunk at a time.
//
// A client may need a partition before its chunk's turn. The instance that serves the client then writes the partition's failover command
// to the ledger a second time. This is the signal to fail that partition over at once.

const (
	// chunkSize is how many idle partitions fail over together. It is small, so that a chunk doesn't delay a partition for which a client
	// is waiting.
	chunkSize = 400
	// maxIdleInFirstChunk limits the partitions without recent writes that fail over in the first chunk. If there are no more than this,
	// they all join the first chunk, because clients may need them at once after all. A transactional producer's topic can seem unused,
	// because new transactions wait while the switch is ARMED.
	maxIdleInFirstChunk = 3 * chunkSize
	// chunkTimeout limits the wait for one chunk of partitions to fail over, so that a partition without a leader doesn't delay the later
	// chunks.
	chunkTimeout = 2 * time.Second
	chunkPoll    = 10 * time.Millisecond
	// idleFailoverDelay is how long the idle partitions wait before they fail over, if there are many. Meanwhile the clients can find their
	// leaders and join their groups.
	idleFailoverDelay = 3 * time.Second
)

func (s *Mirror) watchDue(ctx context.Context) {
	view := s.co.View
	for seen := (ledger.ClientLocation{}); view.UntilSwitch(ctx, func() bool { return view.ClientLocation(s.Name) != seen }); {
		seen = view.ClientLocation(s.Name)
		if !seen.Moving || seen.OnThisCluster {
			s.failOverDue(ctx)
		}
	}
}

// failOverDue fails over this instance's partitions that still await their failover after a switch. It begins with the topics that were
// written to recently. The other partitions follow in chunks of chunkSize.
//
// A chunk costs one transaction for each partition of the ledger topic that it writes to. So partitions whose states are stored together go
// into the same chunk.
func (s *Mirror) failOverDue(ctx context.Context) {
	view := s.co.View
	mine := s.co.Owned.Mine()
	// SourceEndsNote lists the topics that were written to recently. An error is ignored, because the list only decides which partitions
	// fail over first.
	drained, _ := completenote.SourceEndsNote.Value(view, s.Name)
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
	idle := due(false)
	if len(idle) <= maxIdleInFirstChunk {
		first = append(first, idle...)
		idle = nil
	}
	s.Host.ExpectFailovers(len(first))
	s.failOverTogether(ctx, first)
	if len(idle) > 0 && !drained.Lost() {
		backoff.Sleep(ctx, idleFailoverDelay)
	}
	slices.SortFunc(idle, func(a, b *ledger.Partition) int { return cmp.Compare(a.LedgerPartition, b.LedgerPartition) })
	for chunk := range slices.Chunk(idle, chunkSize) {
		s.failOverTogether(ctx, chunk)
	}
}

func (s *Mirror) failOverTogether(ctx context.Context, parts []*ledger.Partition) {
	view := s.co.View
	done := func(e *ledger.Partition) bool { return !view.FailoverDue(view.Partition(e.Topic, e.Partition)) }
	for _, e := range parts {
		if p := s.Host.Partition(e.Topic, e.Partition); p != nil && !done(e) {
			p.Stop()
		}
	}
	for limit := time.Now().Add(chunkTimeout); time.Now().Before(limit); {
		for len(parts) > 0 && done(parts[0]) {
			parts = parts[1:]
		}
		if len(parts) == 0 || !backoff.Sleep(ctx, chunkPoll) {
			return
		}
	}
}
