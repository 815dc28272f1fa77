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

func (m *Manager) addToFailovers(s *runningMirror) {
	m.failovers.Add(failover.Mirror{
		Name: s.o.Name, Refresh: s.o.Refresh, WatchAfterStop: s.o.WatchAfterStop, Client: s.client,
		Source: failoverHooks{s}, Topics: s.topics, Host: failoverHooks{s}, Entities: s.newClientConfigSyncs(),
	})
}

// failoverHooks gives the code that coordinates failovers access to one running mirror and to its source cluster. It implements
// [failover.Source] and [failover.Host].
type failoverHooks struct{ s *runningMirror }

func (h failoverHooks) Ends(ctx context.Context, states []*ledger.PartitionState, wait failover.SourceTimeouts) *failover.SourceEnds {
	return h.s.fetchHighWatermarks(ctx, states, wait)
}

func (h failoverHooks) AllTopics(ctx context.Context, dialAfter time.Duration) (*ask.Snapshot, error) {
	return h.s.metadataOrFailFast(ctx, nil, dialAfter)
}

func (h failoverHooks) Ledger(ctx context.Context, since time.Time) (*ledger.View, map[string]bool, error) {
	view, bare, err := h.s.sourceView(ctx, since)
	if err == nil && view != nil {
		_, err = h.s.syncSourceLedger(ctx, view, since)
	}
	return view, bare, err
}

func (h failoverHooks) Unreachable() bool {
	since, _ := h.s.reachability.unreachableSince()
	return !since.IsZero()
}

func (h failoverHooks) ReportFailure(err error) { h.s.updateReachability(err) }
func (h failoverHooks) Pool() *conns.Pool       { return h.s.engine.SourcePool() }
func (h failoverHooks) SyncFinalACLs(ctx context.Context) error {
	return h.s.wholeMirror().awaitACLSync(ctx)
}
func (h failoverHooks) CompareRetention(ctx context.Context) { h.s.refreshRetention(ctx) }

func (h failoverHooks) Checkpoint(ctx context.Context) { h.s.m.saveAllCheckpoints(ctx, h.s) }

func (h failoverHooks) CompleteGroups(
	ctx context.Context,
	parts []failover.Partition,
	idle map[string]bool,
) (*groups.SwitchSyncResult, error) {
	if h.s.groups == nil {
		return nil, nil
	}
	bounds := make(map[partkey.Key]groups.Bounds, len(parts))
	for _, p := range parts {
		if b, ok := p.(*engine.Partition).CaughtUpBounds(); ok {
			bounds[p.Key()] = b
		}
	}
	return h.s.groups.SyncForSwitch(ctx, bounds, idle)
}

func (h failoverHooks) ExpectFailovers(n int) {
	if h.s.groups != nil {
		h.s.groups.ExpectFailovers(n)
	}
}

func (h failoverHooks) UnsyncedTopics() map[string]bool {
	if h.s.groups == nil {
		return nil
	}
	return h.s.groups.UnsyncedTopics()
}

func (h failoverHooks) Partition(topic string, partition int32) failover.Partition {
	if p := h.s.engine.Partition(topic, partition); p != nil {
		return p
	}
	return nil
}

func (h failoverHooks) Partitions() []failover.Partition {
	return asFailoverPartitions(h.s.engine.Active())
}

func (h failoverHooks) Changed(since *active.Cursor) ([]failover.Partition, bool) {
	parts, lost := h.s.engine.Changed(since)
	return asFailoverPartitions(parts), lost
}

func asFailoverPartitions(all []*engine.Partition) []failover.Partition {
	out := make([]failover.Partition, len(all))
	for i, p := range all {
		out[i] = p
	}
	return out
}

func (h failoverHooks) NeedsCompactionRestart() bool {
	for k, w := range h.s.plans() {
		if p := h.s.engine.Partition(k.Topic, k.Partition); p != nil && !w.matches(p) {
			h.s.wake.Wake()
			return true
		}
	}
	return false
}

func (h failoverHooks) Trimmed() map[string]bool {
	trimmed := map[string]bool{}
	for _, p := range h.s.m.warnings.sorted() {
		if p.Kind == "retention" {
			trimmed[p.Where[0]] = true
		}
	}
	return trimmed
}

// aclWait is how long a failover waits for the instance that syncs the ACLs.
const aclWait = 10 * time.Second

// aclPoll is the first pause between two comparisons of the ACLs while a failover waits for their sync.
const aclPoll = 25 * time.Millisecond

// awaitACLSync makes sure that the ACLs are in sync before a failover. Only one instance may change the ACLs. So if they differ,
// awaitACLSync requests a sync through the ledger and waits for it.
func (s *runningMirror) awaitACLSync(ctx context.Context) error {
	switch {
	case !s.o.ACLs.Enabled || s.o.ACLs.DryRun:
		return nil // This mirror copies no ACLs.
	case s.topics.Deleted():
		return nil // An operator has deleted the mirror.
	case s.aclSyncPaused():
		// The clients already use the destination. If an administrator has revoked a right there, a sync would copy it from the source
		// again.
		return nil
	}

	var requested time.Time
	for pauses := backoff.New(aclPoll, time.Second); ; {
		p, err := s.planACLs(ctx)
		switch {
		case errors.Is(err, kerr.SecurityDisabled):
			// One of the clusters has no authorizer, so a retry would not help. The regular sync of the ACLs reports this error.
			return nil
		case err != nil:
			return err
		case p.diff.SourceError != "":
			return errors.New(p.diff.SourceError)
		}

		// ACLs that let clients change a mirrored topic are copied only after the failover. For now, it is enough that the ledger lists
		// them.
		memory, err := s.m.opts.View.ACLs(s.o.Name)
		if err != nil {
			return err
		}
		if p.Settled(memory) {
			s.addGains(p, s.cachedAuthorizers(ctx))
			return p.diff.blockingError()
		}

		if requested.IsZero() {
			requested = time.Now()
			if err := s.m.opts.Writer.PutNotes(ctx, confignote.ACLsNote.New(s.o.Name, requested)); err != nil {
				return err
			}
		}
		if time.Since(requested) > aclWait || !pauses.Sleep(ctx) {
			var hint string
			if s.o.ACLs.Renaming.Users != nil {
				hint = ", perhaps because the instances have different users files"
			}
			return problem.Errorf("they were not in step within %v%s; %s lists the differences", aclWait, hint, problem.Run("acls"))
		}
	}
}
