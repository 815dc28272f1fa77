package mirror

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// A source may be far away, so every request that waits for another request delays the first record by a round trip. Independent requests
// therefore run in parallel, even before the destination's ledger has been read. The responses are kept until this instance has been
// assigned its share of the mirroring.

// fetchSnapshot requests the source's topics and their configs, and finds out whether the source has a ledger of its own. It writes
// nothing, and does not need the destination's ledger.
func (s *runningMirror) fetchSnapshot(ctx context.Context) (*topics.Snapshot, error) {
	l := &topics.Snapshot{Began: time.Now()}
	g, gctx := errgroup.WithContext(ctx)
	parallel := !s.endpoint.hasBypassedLedger() // If the source is known to have a ledger, that ledger is read after the topics are listed.
	g.Go(func() (err error) {
		if !parallel {
			if len(s.client.DiscoveredBrokers()) == 0 {
				// The client has not reached any broker yet, so send a small request with a short timeout. If the source never responds,
				// this request fails sooner than the listing of the topics, and its error names the address.
				_, err = fetchBrokers(gctx, s.client)
			}
			return err
		}
		_, l.Unproxied, err = s.sourceView(gctx, l.Began)
		return err
	})
	listsLedger := false
	g.Go(func() error {
		all, listedAt, err := s.listTopics(gctx, l.Began)
		if err != nil {
			return fmt.Errorf("list the source's topics: %w", err)
		}
		l.Listed = listedAt
		listed := all.Topics
		s.storeIdleIncludes(listed)
		_, listsLedger = listed[ledger.Topic]
		if former, ok := listed[ledger.FormerTopic]; ok && !former.IsInternal {
			listsLedger = true
		}
		l.Cluster = all.Cluster
		l.Found, l.Skipped = s.topics.Select(listed)
		if s.topics.Deleted() {
			clear(l.Found)
			clear(l.Skipped)
		}
		l.Metadata = all
		all.Topics = l.Found
		for _, addr := range s.engine.LeadersToDial(clusterOf(l.Metadata)) {
			s.m.wg.Go(func() { s.engine.SourcePool().Warm(s.m.life, addr) })
		}
		return l.ReadConfigs(gctx, s.clientForSlowRequests())
	})
	if err := g.Wait(); err != nil {
		return nil, err
	}
	// Some of the source's topics may themselves be copies, which the source's ledger lists. A copy is entered in that ledger before its
	// topic is created. So the ledger must be read after the topics were listed, or a new copy could be missed. That read is unnecessary if
	// the source has no ledger.
	if !parallel || listsLedger || s.endpoint.hasBypassedLedger() {
		var err error
		since := l.Listed
		if parallel && listsLedger && !s.endpoint.hasBypassedLedger() {
			// The list of topics contains a ledger, but the parallel call of sourceView above may have missed it by asking a lagging
			// broker. So don't reuse that call's result.
			since = time.Now()
		}
		_, l.Unproxied, err = s.sourceView(ctx, since)
		if err != nil {
			return nil, err
		}
	}
	return l, nil
}
