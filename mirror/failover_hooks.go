package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// This file connects package failover to the manager and its mirrors.

func (m *Manager) addToStops(s *source) {
	m.stops.Add(failover.Mirror{
		Name: s.o.Name, Refresh: s.o.Refresh, WatchAfterStop: s.o.WatchAfterStop, Client: s.client,
		Source: stopsHost{s}, Topics: s.topics, Host: stopsHost{s}, Entities: s.newEntitySyncs(),
	})
}

// stopsHost implements [failover.Source] and [failover.Host].
type stopsHost struct{ s *source }

func (h stopsHost) Ends(ctx context.Context, recs []*ledger.PartitionState, wait failover.Patience) *failover.Ends {
	return h.s.askHigh(ctx, recs, wait)
}

func (h stopsHost) AllTopics(ctx context.Context, knock time.Duration) (*ask.Picture, error) {
	return h.s.metadataNow(ctx, nil, knock)
}

func (h stopsHost) Ledger(ctx context.Context, since time.Time) (*ledger.View, map[string]bool, error) {
	view, bare, err := h.s.sourceView(ctx, since)
	if err == nil && view != nil {
		_, err = h.s.readSince(ctx, view, since)
	}
	return view, bare, err
}

func (h stopsHost) Away() bool {
	since, _ := h.s.reach.away()
	return !since.IsZero()
}

func (h stopsHost) Failed(err error)                     { h.s.reached(err) }
func (h stopsHost) Pool() *conns.Pool                    { return h.s.engine.SourcePool() }
func (h stopsHost) CarryACLs(ctx context.Context) error  { return h.s.whole().carryACLs(ctx) }
func (h stopsHost) CompareRetention(ctx context.Context) { h.s.refreshRetention(ctx) }

func (h stopsHost) Checkpoint(ctx context.Context) { h.s.m.checkpoint(ctx, h.s) }

func (h stopsHost) CompleteGroups(ctx context.Context, parts []failover.Partition, quiet map[string]bool) (*groups.Completion, error) {
	if h.s.groups == nil {
		return nil, nil
	}
	bounds := make(map[partkey.Key]groups.Bounds, len(parts))
	for _, p := range parts {
		if b, ok := p.(*engine.Partition).CaughtUpBounds(); ok {
			bounds[p.Key()] = b
		}
	}
	return h.s.groups.Complete(ctx, bounds, quiet)
}

func (h stopsHost) ExpectStops(n int) {
	if h.s.groups != nil {
		h.s.groups.Expect(n)
	}
}

func (h stopsHost) Unsynced() map[string]bool {
	if h.s.groups == nil {
		return nil
	}
	return h.s.groups.Unsynced()
}

func (h stopsHost) Partition(topic string, partition int32) failover.Partition {
	if p := h.s.engine.Partition(topic, partition); p != nil {
		return p
	}
	return nil
}

func (h stopsHost) Partitions() []failover.Partition { return forStops(h.s.engine.Active()) }

func (h stopsHost) Changed(since *active.Cursor) ([]failover.Partition, bool) {
	parts, lost := h.s.engine.Changed(since)
	return forStops(parts), lost
}

func forStops(all []*engine.Partition) []failover.Partition {
	out := make([]failover.Partition, len(all))
	for i, p := range all {
		out[i] = p
	}
	return out
}

func (h stopsHost) Recompacts() bool {
	for k, w := range h.s.wanted() {
		if p := h.s.engine.Partition(k.Topic, k.Partition); p != nil && !w.fits(p) {
			h.s.wake.Wake()
			return true
		}
	}
	return false
}

func (h stopsHost) Trimmed() map[string]bool {
	trimmed := map[string]bool{}
	for _, w := range h.s.m.Warnings() {
		trimmed[w.Topic] = trimmed[w.Topic] || w.Kind == "retention"
	}
	return trimmed
}

// aclWait is how long a stop waits for the instance that keeps the ACLs.
const aclWait = 10 * time.Second

// aclPoll is the first pause between two comparisons meanwhile.
const aclPoll = 25 * time.Millisecond

// carryACLs has the ACLs synced before a failover, if they differ. Only one instance may change them, so that is asked through the ledger.
func (s *source) carryACLs(ctx context.Context) error {
	switch {
	case !s.o.ACLs.Enabled || s.o.ACLs.DryRun:
		return nil // This mirror copies no ACLs.
	case s.topics.Deleted():
		return nil // An operator has deleted the mirror.
	case s.aclsRest():
		return nil // The clients use the destination already, and a sync would undo what their administrators revoke.
	}

	var asked time.Time
	for pauses := backoff.New(aclPoll, time.Second); ; {
		p, err := s.planACLs(ctx)
		switch {
		case errors.Is(err, kerr.SecurityDisabled):
			return nil // The destination has no authorizer. No attempt could do better, and the log says so at each sync.
		case err != nil:
			return err
		case p.diff.SourceError != "":
			return errors.New(p.diff.SourceError)
		}

		// Rules that are held back count as carried once the ledger has them.
		memory, err := s.m.opts.View.ACLs(s.o.Name)
		if err != nil {
			return err
		}
		if p.Settled(memory) {
			s.addGains(p, s.knownACLBrokers(ctx))
			return p.diff.forbids()
		}

		if asked.IsZero() {
			asked = time.Now()
			if err := s.m.opts.Writer.PutNotes(ctx, confignote.ACLsNote.New(s.o.Name, asked)); err != nil {
				return err
			}
		}
		if time.Since(asked) > aclWait || !pauses.Sleep(ctx) {
			var hint string
			if s.o.ACLs.Renaming.Users != nil {
				hint = ", perhaps because the instances have different users files"
			}
			return problem.Errorf("they were not in step within %v%s; %s lists the differences", aclWait, hint, problem.Run("acls"))
		}
	}
}
