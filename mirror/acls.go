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
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// ACLOptions are a mirror's settings for copying the source's ACLs and quotas.
type ACLOptions struct {
	Enabled bool
	DryRun  bool // only say what would be done
	// Include and Exclude match "type:name" of a rule's resource (topic, group,
	// transactional_id, cluster, …); Users matches principals that are left out.
	Include, Exclude, Users []*regexp.Regexp
	// AtOnce copies rules that allow changes to a mirror topic without waiting for it
	// to be STOPPED.
	AtOnce bool
	// Quotas are the other limits on what clients may do. They don't depend on the fields above.
	Quotas QuotaOptions
	// Renaming applies to ACLs and quotas.
	Renaming Renaming
	// Tool is kafka-acls.sh with the flags that reach the destination, for the commands that messages suggest. It may be nil.
	Tool problem.Command
}

func (o *ACLOptions) rules() *acls.ACLOptions {
	return &acls.ACLOptions{Enabled: o.Enabled, DryRun: o.DryRun, Include: o.Include, Exclude: o.Exclude, Users: o.Users, AtOnce: o.AtOnce}
}

// NewACLOptions compiles the expressions.
func NewACLOptions(include, exclude, users []string) (o ACLOptions, err error) {
	compiled, err := acls.NewACLOptions(include, exclude, users)
	return ACLOptions{Include: compiled.Include, Exclude: compiled.Exclude, Users: compiled.Users}, err
}

// ACLDiff is what a sync of a mirror's ACLs would change now.
type ACLDiff struct {
	Mirror                string
	Enabled, DryRun       bool
	Create, Remove, Held  []ledger.ACL
	SourceError           string // why the source can't be asked; its last known rules are used then
	InStep, NotUnderstood int    // rules that need nothing; rules of kinds this release doesn't know
	// Unnamed are the source's rules whose principal has no name at the destination.
	Unnamed []ledger.ACL
	// Gains are the rules by which users would gain a right at the destination: its ALLOW rules, and the source's DENY rules.
	Gains    []ledger.ACL
	Problems []problem.Problem // what follows from both
}

// ErrNoMirror means that this instance's configuration has no such mirror.
var ErrNoMirror = errors.New("no such mirror in this instance's configuration")

// ACLDiff compares a mirror's ACLs on both clusters now, and changes nothing.
func (m *Manager) ACLDiff(ctx context.Context, mirror string) (*ACLDiff, error) {
	s := m.source(mirror)
	if s == nil {
		return nil, fmt.Errorf("mirror %q: %w", mirror, ErrNoMirror)
	}
	s = s.whole()
	p, err := s.planACLs(ctx)
	if err != nil {
		return nil, err
	}
	d := p.diff
	d.Create = p.Create
	d.Remove = p.Remove
	d.Held = p.Held
	if d.SourceError == "" {
		s.addGains(p, s.rereadACLBrokers(ctx))
	}
	return d, nil
}

// followACLs syncs the ACLs at every refresh, and soon after a topic was stopped
// or started or the users have changed. Only the instance that owns the mirror's ACL entries does so.
func (s *source) followACLs(ctx context.Context) error {
	tick := time.NewTicker(s.o.Refresh)
	defer tick.Stop()
	owner := ledger.ACLsPartition(s.o.Name)
	var was map[string]bool
	var told string
	var watch aclWatch
	var asked *ledger.Note
	due := true
	names := s.o.ACLs.Renaming.now()
	for ctx.Err() == nil {
		changed := s.m.opts.View.Changed()
		now := s.mirrored()
		if n := s.aclsAsked(); n != asked {
			asked, due = n, true
		}
		if n := s.o.ACLs.Renaming.now(); n != names {
			names, due = n, true
		}
		due = due || !maps.Equal(was, now)
		if due && s.m.owned.Has(owner) && !s.topics.Deleted() {
			err := s.syncACLs(ctx, &watch)
			was, due = now, false // after an error, the next tick tries again
			switch {
			case err == nil:
				told = ""
			case ctx.Err() == nil:
				s.m.metrics.aclsFailed(s.o.Name)
				if text := err.Error(); text != told {
					told = text
					s.log.Error("ACLs are not in step with the source; mirroring goes on, and they are tried again every metadata_refresh",
						"err", err)
				}
			}
		}
		list := watch.warnings()
		keeps := s.m.owned.Has(owner) && !s.topics.Deleted()
		if told != "" && keeps {
			text := problem.Say("ACLs are not in step with the source, so clients may be refused after a failover: %s. %s shows the difference",
				told, problem.Run("acls --mirror", s.o.Name))
			list = append(list, Warning{Text: text.Words})
		}
		if watch.forbids != nil && keeps {
			list = append(list, Warning{Text: watch.forbids.Error()})
		}
		s.warn("acls", list...)
		var soon <-chan time.Time
		if watch.contested() {
			soon = time.After(aclContestedEvery)
		}
		// The rules are contested while somebody deletes those that Lockstep has added. They are then synced more often, because clients
		// are refused until the rules are back.
		due = due || (watch.contested() && time.Since(watch.seen) >= aclContestedEvery)
		select {
		case <-tick.C:
			due = true
		case <-soon:
			due = true
		case <-changed:
			s.pauseACLs(ctx, asked)
		case <-ctx.Done():
		}
	}
	return nil
}

// aclPause bounds how often a busy ledger is scanned for topics that were stopped or started.
const aclPause = time.Second

// mirrored maps each topic in the ledger to whether any of its partitions is closed for writes. Rules that allow writes to such a topic are
// held back.
func (s *source) mirrored() map[string]bool {
	out := map[string]bool{}
	s.m.opts.View.Each(func(e *ledger.Partition) {
		if ledger.IsDrillTopic(e.Topic) {
			return // a drill must not take a rule for * away from the writers of STOPPED topics
		}
		out[e.Topic] = out[e.Topic] || s.closedForWrites(e)
	})
	return out
}

// closedForWrites reports whether a partition has not failed over, and is not about to.
func (s *source) closedForWrites(e *ledger.Partition) bool {
	switch {
	case e.Record == nil:
		return true // Its ledger entry can't be read, so it may still be mirrored.
	case e.Record.State == epoch.StateStopped:
		return false // It has failed over.
	}
	// A due partition counts as open: a switch has moved the clients here for good, and the partition is about to fail over.
	return !s.m.opts.View.FailoverDue(e)
}

// aclsRest reports whether the sync of ACLs must pause, because the clients are on this cluster and no rule is still held back. A sync
// would then undo what their administrators revoke.
func (s *source) aclsRest() bool {
	// A cluster that has never taken a rule, such as the one that has always had the clients, holds none back.
	if taken, err := s.m.opts.View.ACLs(s.o.Name); !s.o.ACLs.AtOnce && (err != nil || len(taken) > 0) {
		return false
	}
	theirs, _ := topicsHost{s}.Followed()
	// theirs is the ledger of the source's own Lockstep, or nil. A mirror leads while it still copies a topic, and its waves may have all
	// the topics. The waves count only at two sites (SourceLedger is set), where one direction always pauses because the clients are there.
	leads := s.leads() || (s.o.SourceLedger != nil && s.anyLeads())
	if s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster {
		return true // This cluster's ledger says that the clients are here.
	}
	// They are also here if this mirror carries no records, while the source's own Lockstep mirrors from this cluster.
	return theirs != nil && !leads && s.mirrorsBack(theirs)
}

// syncACLs records the plan in the ledger, then adds rules, then removes rules. In
// that order a crash leaves no added rule that the ledger does not know.
func (s *source) syncACLs(ctx context.Context, watch *aclWatch) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if s.aclsRest() {
		*watch = aclWatch{}
		return s.noteKeptACLs(ctx, nil)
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
		"held_back": len(p.Held),
	} {
		s.m.metrics.aclRules.WithLabelValues(s.o.Name, kind).Set(float64(n))
	}
	if s.o.ACLs.DryRun {
		if len(p.Create)+len(p.Remove) > 0 {
			s.log.Info("dry run of the ACLs: `lockstep acls` lists them",
				"to_add", len(p.Create), "to_remove", len(p.Remove), "held_back", len(p.Held))
		}
		return nil
	}
	watch.see(p.Plan)
	watch.forbids = d.forbids()
	if err := s.rememberACLs(ctx, p.Memory); err != nil {
		return err
	}
	if d.SourceError == "" {
		if err := s.noteKeptACLs(ctx, p.Kept); err != nil {
			return err
		}
	}
	if err := p.Apply(ctx, s.m.client); err != nil {
		return err
	}
	if len(p.Create)+len(p.Remove) > 0 {
		s.log.Info("ACLs brought in step", "added", len(p.Create), "removed", len(p.Remove), "held_back", len(p.Held))
	}
	if d.SourceError != "" {
		return errors.New(d.SourceError)
	}
	return nil
}

// sourceACLWait bounds how long a dead source keeps writers waiting after a
// failover.
const sourceACLWait = 10 * time.Second

// aclPlan is a plan together with what it was made from.
type aclPlan struct {
	acls.Plan
	diff                    *ACLDiff
	names                   principals.Names
	atSource, atDestination []ledger.ACL
}

func (s *source) planACLs(ctx context.Context) (*aclPlan, error) {
	d := &ACLDiff{Mirror: s.o.Name, Enabled: s.o.ACLs.Enabled, DryRun: s.o.ACLs.DryRun}
	memory, err := s.m.opts.View.ACLs(s.o.Name)
	if err != nil {
		return nil, err
	}
	names := s.o.ACLs.Renaming.now()
	// The opposite mirror may make or forget a copy while the source answers, so its memory is read before and after that.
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
	remembered := s.o.ACLs.copied(acls.Remembered(memory), names, s.filter)
	var want, kept []ledger.ACL
	switch {
	case err == nil:
		kept = s.keptACLs(ctx, acls.Without(remembered, all), len(remembered))
		want = s.o.ACLs.copied(slices.Concat(all, kept), names, s.filter)
	case errors.Is(err, kerr.SecurityDisabled):
		return nil, fmt.Errorf("the source has no authorizer, so there are no ACLs to copy: leave acls.enabled off (%w)",
			errors.Unwrap(err))
	default:
		// The source may be gone at a failover, so the ledger supplies the rules that were
		// held back.
		d.SourceError = err.Error()
		want = acls.Remembered(memory)
		if names.Differ() {
			want = remembered
		}
	}
	after, err := s.oppositeACLs(theirs)
	if err != nil {
		return nil, err
	}
	want = acls.WithoutStale(names, acls.WithoutStale(names, want, before), after)
	mirrored := s.mirrored()
	p := acls.NewRenamedPlan(names, want, have, memory, func(r ledger.ACL) bool {
		return !s.o.ACLs.AtOnce && acls.HeldBack(r, s.filter.rules(), mirrored)
	})
	d.InStep = p.InStep()
	p.Kept = kept
	d.Unnamed = p.Unnamed
	d.Problems = acls.Problems(names, p.Unnamed)
	return &aclPlan{Plan: p, diff: d, names: names, atSource: all, atDestination: have}, nil
}

// rememberACLs writes the shards of the memory that differ.
func (s *source) rememberACLs(ctx context.Context, memory []ledger.ACL) error {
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
