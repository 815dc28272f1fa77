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

// health is what status and the metrics say about the sync as a whole.
type health struct {
	swept  time.Time // when the newest sweep ended
	hidden grouprights.Hidden
	denied bool          // missing rights keep groups from being carried over
	held   time.Duration // how long the oldest offsets have waited at the gate
	owed   int           // groups with offsets that are still to be written after a failover

	blind bool // the destination doesn't list its groups

	skips     []verdict.Trouble
	deniedWhy string
	carried   verdict.Groups
}

// Offsets count as held after heldShown at the gate, and status warns after heldWarned.
const (
	heldShown  = 2 * time.Second
	heldWarned = 10 * time.Second
)

// checkRights looks at the source user's rights once in each interval. An
// instance without partitions does so too, because status may ask any instance.
func (s *Sync) checkRights(ctx context.Context) {
	if s.now().Sub(s.contact.probed) < s.o.Interval {
		return
	}
	s.contact.probed = s.now()
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	hidden, err := grouprights.Probe(ctx, s.src.cl, s.o.Include)
	if err == nil && len(s.topics) == 0 && len(hidden) > 0 {
		_, err = s.watchListed(s.listOn(ctx, s.src, askLimit, time.Time{}))
	}
	if err == nil {
		s.mu.Lock()
		s.health.hidden = hidden
		s.mu.Unlock()
	}
}

// Warning has a title of its own, because a status can show several.
type Warning struct{ Title, Text string }

func textsOf(warnings []Warning) (texts []string) {
	for _, w := range warnings {
		texts = append(texts, w.Text)
	}
	return texts
}

// blindSpots returns warnings about what the sync can't vouch for, and whether
// missing rights are sure to be among the causes.
func (s *Sync) blindSpots() (warnings []Warning, denied bool) {
	var refused, shares []string
	for name, g := range s.groups {
		switch g.reason {
		case Denied:
			refused = append(refused, name)
		case Share:
			shares = append(shares, name)
		}
	}
	if len(refused) > 0 {
		denied = true
		warnings = append(warnings, Warning{
			"groups that Lockstep may not read",
			fmt.Sprintf("the source's user may not describe groups %s, so their offsets are not carried over. "+
				"Grant it Describe on them, or list them in groups.exclude", some(refused)),
		})
	} else if hidden := s.health.hidden; len(hidden) > 0 {
		denied = len(s.plan.watched) == 0
		warnings = append(warnings, Warning{"groups that Lockstep may not see", hidden.Explain(len(s.plan.watched))})
	}
	if len(shares) > 0 {
		warnings = append(warnings, Warning{
			"share groups without offsets",
			fmt.Sprintf("the source does not tell the offsets of share groups %s, so they are not carried over", some(shares)),
		})
	}
	if keys := s.passedOver(); len(keys) > 0 {
		warnings = append(warnings, Warning{
			"group offsets ahead of other partitions",
			fmt.Sprintf("partitions %s have failed or are still catching up, and group offsets are copied without waiting for them. "+
				"After a failover now, an application may not write again what is missing there", someKeys(keys)),
		})
	}
	return warnings, denied
}

// passedOver returns the excused partitions that are still short of the end that
// the source told last.
func (s *Sync) passedOver() []partkey.Key {
	if t := &s.gate; len(t.passedOver) > 0 {
		reach := s.reach()
		t.passedOver = slices.DeleteFunc(t.passedOver, func(k partkey.Key) bool {
			end, told := t.ends[k]
			return told && reach[k].InHand >= end.offset
		})
	}
	return s.gate.passedOver
}

// review refreshes the health and the warnings.
func (s *Sync) review() {
	var warnings []Warning
	var denied bool
	var held time.Duration
	if s.gate.running {
		warnings, denied = s.blindSpots()
	}
	if denied && !s.health.denied {
		s.log.Warn("rights on the source's groups are missing", "detail", warnings[0].Text)
	}
	if rounds := s.gate.rounds; len(rounds) > 0 && s.feed.wanted.Load() {
		held = s.now().Sub(rounds[0].since)
		if held >= heldWarned && len(rounds[0].needs) > 0 {
			warnings = append(warnings, Warning{"group offsets held back", s.waitsFor(rounds[0].needs, held)})
		}
	}
	owed := map[string]bool{}
	for _, p := range s.unsettled() {
		if !p.stopped || p.report == nil {
			continue
		}
		for i := range p.report.Behind {
			if row := &p.report.Behind[i]; row.Owed {
				owed[row.Group] = true
			}
		}
	}
	if len(owed) > 0 {
		warnings = append(warnings, Warning{
			"groups without their last offsets",
			problem.Say("groups %s have not got their last offsets from the source yet: %s says why",
				some(slices.Collect(maps.Keys(owed))), problem.Run("describe --groups")).Words,
		})
	}
	s.mu.Lock()
	s.health.denied = denied
	s.health.held = held
	s.health.owed = len(owed)
	if denied {
		s.health.deniedWhy = warnings[0].Text
	}
	s.mu.Unlock()
	s.o.Warn(warnings)
}

// waitsFor is the warning about offsets that have been held for long.
func (s *Sync) waitsFor(n needs, held time.Duration) string {
	keys := slices.Collect(maps.Keys(n))
	text := fmt.Sprintf("group offsets have waited %v for partitions %s to catch up: after a failover now, consumers would read that much again",
		held.Round(time.Second), someKeys(keys))
	keys = slices.DeleteFunc(keys, func(k partkey.Key) bool { return s.gate.standings[k] == nil || !s.gate.standings[k].paused })
	if len(keys) == 0 {
		return text
	}
	topic := slices.MinFunc(keys, func(a, b partkey.Key) int { return strings.Compare(a.Topic, b.Topic) }).Topic
	return problem.Say("%s. They wait for a paused topic until it is resumed: %s", text, problem.Run("resume --topic", topic)).Words
}

// some quotes the first few of a list.
func some(names []string) string {
	slices.Sort(names)
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = quote(name)
	}
	return problem.Some(quoted, 5)
}

// quote makes a name that a client has chosen safe to show.
func quote(name string) string { return problem.Name(name, 255) }

func someKeys(keys []partkey.Key) string {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.String()
	}
	return some(names)
}
