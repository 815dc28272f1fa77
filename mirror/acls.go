package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// ACLOptions are a mirror's settings for copying the source's ACLs and quotas.
type ACLOptions struct {
	Enabled bool
	DryRun  bool // report the changes without making them
	// Include and Exclude select ACLs by their resource, written as "type:name" (topic, group, transactional_id, cluster, …). Users is a
	// further exclusion: an ACL is not copied if its principal matches.
	Include, Exclude, Users []*regexp.Regexp
	// AtOnce makes the mirror copy all ACLs immediately. By default, an ACL that lets clients change a topic, such as Write, is copied only
	// after that topic has failed over.
	AtOnce bool
	// Quotas are the settings for copying client quotas. They don't depend on the fields above.
	Quotas QuotaOptions
	// Renaming translates users' names in both ACLs and quotas.
	Renaming Renaming
	// Tool is the command kafka-acls.sh with the flags that connect it to the destination. Messages use Tool to suggest commands. It may be
	// nil.
	Tool problem.Command
}

func (o *ACLOptions) rules() *acls.Options {
	return &acls.Options{Enabled: o.Enabled, DryRun: o.DryRun, Include: o.Include, Exclude: o.Exclude, Users: o.Users, AtOnce: o.AtOnce}
}

// NewACLOptions compiles the regular expressions into the fields Include, Exclude and Users.
func NewACLOptions(include, exclude, users []string) (o ACLOptions, err error) {
	compiled, err := acls.NewOptions(include, exclude, users)
	return ACLOptions{Include: compiled.Include, Exclude: compiled.Exclude, Users: compiled.Users}, err
}

// ACLDiff is the result of comparing a mirror's ACLs on the source and the destination. It lists the changes that a sync of the ACLs would
// make now.
type ACLDiff struct {
	Mirror          string
	Enabled, DryRun bool
	// Create and Remove are the rules that a sync would add and delete on the destination. Held are the rules that are copied only after a
	// failover, because they allow changes to a mirrored topic.
	Create, Remove, Held []ledger.ACL
	// SourceError says why the source's ACLs could not be listed. The comparison then uses the source's last known rules.
	SourceError string
	// InStep counts the rules that need no change. NotUnderstood counts the rules of kinds that this release doesn't know.
	InStep, NotUnderstood int
	// Unnamed are the source's ACLs that can't be copied, because their principal is not mapped to any user of the destination.
	Unnamed []ledger.ACL
	// Gains are the rules through which users would have more rights on the destination than on the source. Each is an ALLOW rule of the
	// destination or a DENY rule of the source.
	Gains    []ledger.ACL
	Problems []problem.Problem // the problems that follow from Unnamed and Gains
}

// ErrNoMirror means that this instance's configuration has no such mirror.
var ErrNoMirror = errors.New("no such mirror in this instance's configuration")

// ACLDiff compares a mirror's ACLs on both clusters now, and changes nothing.
func (m *Manager) ACLDiff(ctx context.Context, mirror string) (*ACLDiff, error) {
	s := m.mirrorByName(mirror)
	if s == nil {
		return nil, fmt.Errorf("mirror %q: %w", mirror, ErrNoMirror)
	}
	s = s.wholeMirror()
	p, err := s.planACLs(ctx)
	if err != nil {
		return nil, err
	}
	d := p.diff
	d.Create = p.Create
	d.Remove = p.Remove
	d.Held = p.Deferred
	if d.SourceError == "" {
		s.addGains(p, s.refreshAuthorizers(ctx))
	}
	return d, nil
}

// runACLSync syncs the ACLs at every refresh. It also syncs them soon after a client has changed ACLs through a front, a topic has failed
// over or failed back, or the users have changed. Only the instance that owns the mirror's ACL entries in the ledger syncs.
func (s *runningMirror) runACLSync(ctx context.Context) error {
	tick := time.NewTicker(s.o.Refresh)
	defer tick.Stop()
	owner := ledger.ACLsPartition(s.o.Name)
	var was map[string]bool
	var loggedErr string
	var history aclHistory
	var request *ledger.Note
	due := true
	names := s.o.ACLs.Renaming.names()
	for ctx.Err() == nil {
		changed := s.m.opts.View.Changed()
		now := s.readOnlyTopics()
		if n := s.aclSyncRequest(); n != request {
			request, due = n, true
		}
		if n := s.o.ACLs.Renaming.names(); n != names {
			names, due = n, true
		}
		due = due || !maps.Equal(was, now)
		if due && s.m.owned.Has(owner) && !s.topics.Deleted() {
			err := s.syncACLs(ctx, &history)
			was, due = now, false // after an error, the next tick tries again
			switch {
			case err == nil:
				loggedErr = ""
			case ctx.Err() == nil:
				s.m.metrics.aclsFailed(s.o.Name)
				if text := err.Error(); text != loggedErr {
					loggedErr = text
					s.log.Error("ACLs are not in step with the source; mirroring goes on, and they are tried again every metadata_refresh",
						"err", err)
				}
			}
		}
		keeps := s.m.owned.Has(owner) && !s.topics.Deleted()
		if !keeps {
			// Another instance may remove copies now. If this instance took the sync over again, it would blame somebody else for that.
			history = aclHistory{}
		}
		list := history.warnings()
		if loggedErr != "" && keeps {
			text := problem.Say("ACLs are not in step with the source, so clients may be refused after a failover: %s. %s shows the difference",
				loggedErr, problem.Run("acls --mirror", s.o.Name))
			list = append(list, problem.Problem{Cause: text.Words})
		}
		if history.switchErr != nil {
			list = append(list, problem.Problem{Cause: history.switchErr.Error()})
		}
		s.warn("acls", list...)
		var soon <-chan time.Time
		if history.contested() {
			soon = time.After(aclContestedEvery)
		}
		// The rules are contested while somebody deletes rules that Lockstep has added. The sync then runs more often, because clients are
		// refused until the rules are back.
		due = due || (history.contested() && time.Since(history.syncedAt) >= aclContestedEvery)
		select {
		case <-tick.C:
			due = true
		case <-s.changes.acls:
			due = true
		case <-soon:
			due = true
		case <-changed:
			s.pauseACLs(ctx, request)
		case <-ctx.Done():
		}
	}
	return nil
}

// aclPause limits how often a busy ledger is scanned for topics that have failed over or failed back.
const aclPause = time.Second

// readOnlyTopics maps each topic in the ledger to whether any of its partitions is closed for writes. ACLs that allow writes to such a
// topic are copied only after its failover.
func (s *runningMirror) readOnlyTopics() map[string]bool {
	out := map[string]bool{}
	s.m.opts.View.Each(func(e *ledger.Partition) {
		if ledger.IsDrillTopic(e.Topic) {
			// A drill's topic is left out. If it counted as read-only, the sync would remove Write ACLs for the topic name *. Clients need
			// these ACLs to write to topics that have failed over.
			return
		}
		if deletenote.IsHidden(s.m.opts.View, e.Topic) {
			return // A deleted topic's hidden copy never fails over, and must not hold back the ACLs either.
		}
		out[e.Topic] = out[e.Topic] || s.closedForWrites(e)
	})
	return out
}

// closedForWrites reports whether a partition has not failed over, and is not about to.
func (s *runningMirror) closedForWrites(e *ledger.Partition) bool {
	switch {
	case e.Record == nil:
		return true // The partition's ledger entry can't be read, so it may still be mirrored.
	case e.Record.State == epoch.StateStopped:
		return false // The partition has failed over.
	}
	// A switch may have moved the clients to the destination for good, so that only the failover is left to do. The partition then no
	// longer counts as closed.
	return !s.m.opts.View.FailoverDue(e)
}

// aclSyncPaused reports whether the copying of ACLs must pause, because the clients use this cluster. If an administrator then revoked a
// right here, a sync would copy it from the source again. But the sync goes on if it may still have to copy ACLs that were deferred until
// the failover, such as Write ACLs.
func (s *runningMirror) aclSyncPaused() bool {
	// A cluster that has never copied a rule has no rule waiting to be copied. An example is the cluster that has always had the clients.
	if copied, err := s.m.opts.View.ACLs(s.o.Name); !s.o.ACLs.AtOnce && (err != nil || len(copied) > 0) {
		return false
	}
	theirs, _ := topicSyncHooks{s}.Followed()
	// theirs is the ledger on the source cluster, or nil. copiesTopics is true while this mirror still copies a topic.
	//
	// All topics may belong to waves, so copiesTopics also includes the topics of the waves. It does so only in an installation with two
	// sites (SourceLedger is set), where the sync into the cluster that has the clients always pauses.
	copiesTopics := s.sourceOwnsConfigs() || (s.o.SourceLedger != nil && s.anySourceOwnsConfigs())
	if s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster {
		return true // This cluster's ledger says that the clients use this cluster.
	}
	// Pause also if records flow only in the opposite direction, from this cluster to the source. That too shows that the clients use this
	// cluster.
	return theirs != nil && !copiesTopics && s.mirrorsBack(theirs)
}

// syncACLs syncs the ACLs once. It first stores in the ledger which rules it is going to copy, then adds rules, and then removes rules.
// This order ensures that the ledger lists every added rule, even after a crash.
func (s *runningMirror) syncACLs(ctx context.Context, history *aclHistory) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if s.aclSyncPaused() {
		*history = aclHistory{}
		return s.storeKeptACLs(ctx, nil)
	}
	p, err := s.planACLs(ctx)
	if err != nil {
		return err
	}
	d := p.diff
	for kind, n := range map[string]int{
		"in_step":   p.InStep(),
		"to_add":    len(p.Create),
		"to_remove": len(p.Remove),
		"held_back": len(p.Deferred),
	} {
		s.m.metrics.aclRules.WithLabelValues(s.o.Name, kind).Set(float64(n))
	}
	if s.o.ACLs.DryRun {
		if len(p.Create)+len(p.Remove) > 0 {
			s.log.Info("dry run of the ACLs: `lockstep acls` lists them",
				"to_add", len(p.Create), "to_remove", len(p.Remove), "held_back", len(p.Deferred))
		}
		return nil
	}
	history.update(p.Plan)
	history.switchErr = d.blockingError()
	if err := s.storeCopiedACLs(ctx, p.Memory); err != nil {
		return err
	}
	if d.SourceError == "" {
		if err := s.storeKeptACLs(ctx, p.Kept); err != nil {
			return err
		}
	}
	if err := p.Apply(ctx, s.m.client); err != nil {
		return err
	}
	if len(p.Create)+len(p.Remove) > 0 {
		s.log.Info("ACLs brought in step", "added", len(p.Create), "removed", len(p.Remove), "held_back", len(p.Deferred))
	}
	if d.SourceError != "" {
		return errors.New(d.SourceError)
	}
	return nil
}

// sourceACLWait is the timeout for listing the source's ACLs. After a failover, producers may be refused until a sync has added their Write
// ACLs. That sync first tries the source, so a dead source delays the producers by this long.
const sourceACLWait = 10 * time.Second

// aclPlan holds the ACLs that one sync must create and remove on the destination. It also holds the plan's inputs: the ACLs of both
// clusters, and the mapping from the source's user names to the destination's.
type aclPlan struct {
	acls.Plan
	diff                    *ACLDiff
	names                   principals.Translator
	atSource, atDestination []ledger.ACL
}

func (s *runningMirror) planACLs(ctx context.Context) (*aclPlan, error) {
	d := &ACLDiff{Mirror: s.o.Name, Enabled: s.o.ACLs.Enabled, DryRun: s.o.ACLs.DryRun}
	memory, err := s.m.opts.View.ACLs(s.o.Name)
	if err != nil {
		return nil, err
	}
	names := s.o.ACLs.Renaming.names()
	// The mirror in the opposite direction stores in its ledger which rules it has copied. That list can change while the source's ACLs are
	// being listed, so it is read both before and after the request.
	before, err := s.oppositeACLs(nil)
	if err != nil {
		return nil, err
	}
	have, n, err := acls.List(ctx, s.m.client)
	if errors.Is(err, kerr.SecurityDisabled) {
		return nil, fmt.Errorf("the destination has no authorizer, so it keeps no ACLs and lets everybody do everything: "+
			"set authorizer.class.name on its brokers, or leave acls.enabled off (%w)", err)
	}
	if err != nil {
		return nil, fmt.Errorf("list the destination's ACLs (needs Describe on the cluster there): %w", err)
	}
	d.NotUnderstood = n
	all, n, theirs, err := s.sourceACLs(ctx)
	d.NotUnderstood += n
	if err == nil {
		memory = s.withRevokedOriginals(memory, all, have)
	}
	remembered := s.o.ACLs.selectRules(acls.Remembered(memory), names, s.filter)
	var want, kept []ledger.ACL
	switch {
	case err == nil:
		kept = s.keptACLs(ctx, acls.Without(remembered, all), len(remembered))
		want = s.o.ACLs.selectRules(slices.Concat(all, kept), names, s.filter)
	case errors.Is(err, kerr.SecurityDisabled):
		return nil, fmt.Errorf("the source has no authorizer, so there are no ACLs to copy: leave acls.enabled off (%w)",
			errors.Unwrap(err))
	default:
		// The source may be gone at a failover, so the ledger supplies the rules that are still waiting to be copied.
		d.SourceError = err.Error()
		want = acls.Remembered(memory)
		if names.Renames() {
			want = remembered
		}
	}
	after, err := s.oppositeACLs(theirs)
	if err != nil {
		return nil, err
	}
	want = acls.WithoutStale(names, acls.WithoutStale(names, want, before), after)
	mirrored := s.readOnlyTopics()
	p := acls.NewRenamedPlan(names, want, have, memory, func(r ledger.ACL) bool {
		return !s.o.ACLs.AtOnce && acls.MustDefer(r, s.filter.rules(), mirrored)
	})
	d.InStep = p.InStep()
	p.Kept = kept
	d.Unnamed = p.Unmapped
	d.Problems = acls.UnmappedProblems(names, p.Unmapped)
	return &aclPlan{Plan: p, diff: d, names: names, atSource: all, atDestination: have}, nil
}

// storeCopiedACLs stores in the ledger the source's rules that the mirror has copied or is going to copy. The list is split over several
// ledger entries (shards), and only the changed entries are written.
func (s *runningMirror) storeCopiedACLs(ctx context.Context, memory []ledger.ACL) error {
	was, err := s.m.opts.View.ACLs(s.o.Name)
	if err != nil {
		return err
	}
	split := func(list []ledger.ACL) (out [ledger.ACLShards][]ledger.ACL) {
		for _, r := range list {
			n := r.ACLShard()
			out[n] = append(out[n], r)
		}
		return out
	}
	before := split(was)
	after := split(memory)
	for n := range after {
		slices.SortFunc(before[n], acls.Compare)
		slices.SortFunc(after[n], acls.Compare)
		if slices.Equal(before[n], after[n]) {
			continue
		}
		if err := s.m.opts.Writer.PutACLs(ctx, &ledger.ACLs{Mirror: s.o.Name, Shard: n, Rules: after[n]}); err != nil {
			return err
		}
	}
	return nil
}
