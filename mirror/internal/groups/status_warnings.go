package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// syncHealth is the overall condition of one mirror's copying of group offsets, such as missing rights and how long offsets have waited.
// `lockstep status` and the metrics report it.
type syncHealth struct {
	swept          time.Time // when the newest read of all groups ended
	deniedPatterns grouprights.DeniedPatterns
	denied         bool          // missing rights prevent groups' offsets from being copied
	blockedFor     time.Duration // how long the oldest offsets have waited for partitions to catch up
	pendingGroups  int           // the number of groups with offsets that are still to be written after a failover

	dstListFailed bool // ListGroups fails on the destination

	skips       []problem.Problem
	deniedWhy   string
	syncedUntil verdict.GroupSync
}

// A group's new offset is copied only when the mirror has caught up with the source. If that takes longer than blockedShowAfter, the offset
// is shown as waiting. After blockedWarnAfter, status also warns of the wait.
const (
	blockedShowAfter = 2 * time.Second
	blockedWarnAfter = 10 * time.Second
)

// checkRights checks once per interval whether Lockstep's user may describe the source's groups. It does so even if this instance mirrors
// no partition, because `lockstep status` may query any instance.
func (s *Sync) checkRights(ctx context.Context) {
	if s.now().Sub(s.contact.rightsCheckedAt) < s.o.Interval {
		return
	}
	s.contact.rightsCheckedAt = s.now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	hidden, err := grouprights.Probe(ctx, s.src.cl, s.o.Include)
	if err == nil && len(s.topics) == 0 && len(hidden) > 0 {
		_, err = s.watchListed(s.listGroups(ctx, s.src, requestTimeout, time.Time{}))
	}
	if err == nil {
		s.mu.Lock()
		s.health.deniedPatterns = hidden
		s.mu.Unlock()
	}
}

func causesOf(warnings []problem.Problem) (causes []string) {
	for _, w := range warnings {
		causes = append(causes, w.Cause)
	}
	return causes
}

// coverageWarnings returns warnings about groups whose offsets are not copied. It also warns of the lagging partitions that offsets don't
// wait for, because the applications' output may be missing there. denied is true if missing rights are certainly among the causes.
func (s *Sync) coverageWarnings(lagging []partkey.Key) (warnings []problem.Problem, denied bool) {
	var refused, shares []string
	for name, g := range s.groups {
		switch g.reason {
		case SourceDenied:
			refused = append(refused, name)
		case ShareUnsupported:
			shares = append(shares, name)
		}
	}
	if len(refused) > 0 {
		denied = true
		warnings = append(warnings, problem.Problem{
			Title: "groups that Lockstep may not read",
			Cause: fmt.Sprintf("the source's user may not describe groups %s, so their offsets are not carried over. "+
				"Grant it Describe on them, or list them in groups.exclude", quoteSome(refused)),
		})
	} else if hidden := s.health.deniedPatterns; len(hidden) > 0 {
		denied = len(s.plan.watched) == 0
		p := hidden.Explain(len(s.plan.watched))
		warnings = append(warnings, problem.Problem{Title: "groups that Lockstep may not see", Cause: p.Cause + ". " + p.Remedy})
	}
	if len(shares) > 0 {
		warnings = append(warnings, problem.Problem{
			Title: "share groups without offsets",
			Cause: fmt.Sprintf("the source does not tell the offsets of share groups %s, so they are not carried over", quoteSome(shares)),
		})
	}
	if len(lagging) > 0 {
		warnings = append(warnings, problem.Problem{
			Title: "group offsets ahead of other partitions",
			Cause: fmt.Sprintf("partitions %s have failed or are still catching up, and group offsets are copied without waiting for them. "+
				"After a failover now, an application may not write again what is missing there", quoteSomeKeys(lagging)),
		})
	}
	return warnings, denied
}

// exemptBehind returns the partitions whose copies lag behind the source's last known high watermarks, but don't delay the copying of group
// offsets. Normally any lagging partition delays it.
func (s *Sync) exemptBehind() []partkey.Key {
	b := &s.barrier
	if len(b.exemptBehind) == 0 {
		return nil
	}
	progress := s.copyProgress()
	b.exemptBehind = slices.DeleteFunc(b.exemptBehind, func(k partkey.Key) bool {
		r, mirrored := progress[k]
		end, known := b.ends[k]
		switch {
		case !mirrored:
			return true // The partition's topic is gone, so it would never catch up.
		case !s.hasGroups.Load():
			return true // No offset can be ahead. The high watermarks are not read without groups, so nothing else would end the warning.
		}
		return known && r.Copied >= end.offset
	})
	return b.exemptBehind
}

// newPartitionTime is how long a partition counts as new for [Sync.withoutNewPartitions].
const newPartitionTime = 10 * time.Second

// withoutNewPartitions leaves out the partitions that have just been created. The verdict is not ready until their copies have caught up
// anyway. A warning about them would end a sync cycle and a status report later, and so only delay the good verdict.
func (s *Sync) withoutNewPartitions(keys []partkey.Key) []partkey.Key {
	return slices.DeleteFunc(slices.Clone(keys), func(k partkey.Key) bool {
		st := s.barrier.lagStates[k]
		return st != nil && s.now().Sub(st.appearedAt) < newPartitionTime
	})
}

// updateHealth recomputes s.health and the warnings that status shows.
func (s *Sync) updateHealth() {
	var warnings []problem.Problem
	var denied bool
	var blockedFor time.Duration
	if s.barrier.running {
		warnings, denied = s.coverageWarnings(s.withoutNewPartitions(s.exemptBehind()))
	}
	if denied && !s.health.denied {
		s.log.Warn("rights on the source's groups are missing", "detail", warnings[0].Cause)
	}
	if rounds := s.barrier.rounds; len(rounds) > 0 && s.feed.wanted.Load() {
		blockedFor = s.now().Sub(rounds[0].since)
		if blockedFor >= blockedWarnAfter && len(rounds[0].required) > 0 {
			warnings = append(warnings, problem.Problem{
				Title: "group offsets held back",
				Cause: s.blockedWarning(rounds[0].required, blockedFor),
			})
		}
	}
	pending := map[string]bool{}
	for _, p := range s.activeParts() {
		if !p.lastSyncDone || p.report == nil {
			continue
		}
		for i := range p.report.Behind {
			if row := &p.report.Behind[i]; row.Pending {
				pending[row.Group] = true
			}
		}
	}
	if len(pending) > 0 {
		warnings = append(warnings, problem.Problem{
			Title: "groups without their last offsets",
			Cause: problem.Say("groups %s have not got their last offsets from the source yet: %s says why",
				quoteSome(slices.Collect(maps.Keys(pending))), problem.Run("describe --groups")).Words,
		})
	}
	s.mu.Lock()
	s.health.denied = denied
	s.health.blockedFor = blockedFor
	s.health.pendingGroups = len(pending)
	if denied {
		s.health.deniedWhy = warnings[0].Cause
	}
	s.mu.Unlock()
	s.o.Warn(warnings)
}

// blockedWarning returns the warning about offsets that have waited a long time for partitions to catch up.
func (s *Sync) blockedWarning(n requiredEnds, blockedFor time.Duration) string {
	keys := slices.Collect(maps.Keys(n))
	text := fmt.Sprintf("group offsets have waited %v for partitions %s to catch up: after a failover now, consumers would read that much again",
		blockedFor.Round(time.Second), quoteSomeKeys(keys))
	keys = slices.DeleteFunc(keys, func(k partkey.Key) bool { return s.barrier.lagStates[k] == nil || !s.barrier.lagStates[k].paused })
	if len(keys) == 0 {
		return text
	}
	topic := slices.MinFunc(keys, func(a, b partkey.Key) int { return strings.Compare(a.Topic, b.Topic) }).Topic
	return problem.Say("%s. They wait for a paused topic until it is resumed: %s", text, problem.Run("resume --topic", topic)).Words
}

// quoteSome sorts the names, and returns the first few of them in quotes.
func quoteSome(names []string) string {
	slices.Sort(names)
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = quote(name)
	}
	return problem.ListFirst(quoted, 5)
}

// quote makes a name that a client has chosen safe to show.
func quote(name string) string { return problem.Name(name, 255) }

func quoteSomeKeys(keys []partkey.Key) string {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.String()
	}
	return quoteSome(names)
}
