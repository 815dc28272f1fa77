package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// stillTime is the least time for which a switch watches the source's ends for writers past the front. The stop runs meanwhile.
const stillTime = 50 * time.Millisecond

// arrived describes the cluster that clients are about to move to.
type arrived struct {
	Topics []string `json:"topics,omitempty"` // those that it has taken over
	Data   string   `json:"data,omitempty"`
	// Facts is Data without the assurance that nothing is missing. A peer of an earlier release doesn't send it.
	Facts    string   `json:"facts,omitempty"`
	Writers  []Writer `json:"writers,omitempty"`
	Warnings []string `json:"warnings,omitempty"`

	raise        int32 // see epoch.Switch
	zeroLoss     *zeroloss.Report
	zeroLossText string
}

// arrival prepares a mirror's destination for the clients of its source, which are behind a fence.
type arrival struct {
	arrived
	s       *Service
	m       *Mirror
	st      ledger.Switch
	force   bool
	without without
	began   time.Time

	first    *finalEnds
	still    ends              // the source's, once they stood still
	here     map[string]listed // the destination's topics, if the source may be a mirror of them
	commands []ledger.Command
	given    map[partkey.Key]ledger.ID // for each command, the id that the destination's topic had then
	groups   *control.GroupReport
}

// arrive mirrors up to the source's ends and stops there. The partitions take no writes until the switch is pointed.
func (s *Service) arrive(ctx context.Context, m *Mirror, st ledger.Switch, force bool, first *finalEnds, step stepper) (arrived, error) {
	a := &arrival{s: s, m: m, st: st, force: force || st.Lost, first: first, without: first.without, began: time.Now(), given: map[partkey.Key]ledger.ID{}}
	a.Warnings = a.without.warnings()
	for _, x := range []struct {
		name        string
		run         func(context.Context) error
		needsSource bool
	}{
		{"ends", a.awaitStill, true},
		{"catch up", a.catchUp, false},
		{"stop", a.awaitStop, false},
		{"groups", a.checkGroups, false},
		{"compare", a.compare, true},
		{"configs", a.checkConfigs, false},
	} {
		if st.Lost && x.needsSource {
			continue
		}
		if err := step(x.name, func() error { return x.run(ctx) }); err != nil {
			return a.arrived, err
		}
	}
	a.judgeLoss(ctx)
	a.describe()
	a.nameKept()
	return a.arrived, nil
}

// unlessForced returns a cause as an error, or notes it as a warning if the switch is forced.
func (a *arrived) unlessForced(force bool, cause string) error {
	if !force {
		return errors.New(cause + "; --force goes on without that")
	}
	a.Warnings = append(a.Warnings, cause)
	return nil
}

func (a *arrival) sourceEnds(ctx context.Context, stable bool) (ends, error) {
	e, err := reading{a.m.Source, a.s.concerns(a.m), a.without, stable}.read(ctx)
	if err != nil {
		return e, unreadEnds(err)
	}
	return e, a.withoutEchoes(ctx, e)
}

// awaitStill waits until the source's ends are final and can be fetched. Mostly the first reading shows that. A writer
// that it misses is found after the stop, which must then be undone.
func (a *arrival) awaitStill(ctx context.Context) (err error) {
	var listing sync.WaitGroup
	defer listing.Wait()
	if a.st.Leader != "" || a.st.Peer { // the clients may have deleted a topic before the way back took it over
		listing.Go(func() { a.here, _ = listTopics(ctx, a.m.Destination, a.m) }) // without an answer, the ledger's topics have to do
	}
	if a.still, err = a.first.get(ctx); err == nil {
		err = a.withoutEchoes(ctx, a.still)
	}
	if err != nil || !a.still.unsettled() {
		return err
	}
	// Only the markers of transactions may still be written. They get a few rounds, which a writer would outlast.
	for before, markerRounds := a.still, 3; ; before = a.still {
		if err := awaitMarkers(ctx, a.m.Source); err != nil {
			return err
		}
		backoff.Sleep(ctx, stillTime-time.Since(before.at))
		if a.still, err = a.sourceEnds(ctx, true); err != nil {
			return err
		}
		grown, markers, unreplicated := growth(before, a.still)
		switch {
		case len(grown) > 0 && markers && markerRounds > 0:
			markerRounds--
		case len(grown) > 0 && !a.force:
			return a.pastTheFront(ctx, grown, before.at, a.still.at)
		case len(unreplicated) == 0:
			return nil
		case !backoff.Sleep(ctx, stillTime):
			return fmt.Errorf("the replicas of %s have not copied their leader's last records", some(unreplicated))
		}
	}
}

// growth compares two readings. markers reports whether a transaction was open in each partition that has grown.
// unreplicated are the partitions whose high watermark has not reached the earlier log end.
func growth(before, after ends) (grown map[partkey.Key]int64, markers bool, unreplicated []string) {
	grown, markers = map[partkey.Key]int64{}, true
	for k, now := range after.of {
		was := before.of[k]
		if was == nil {
			continue
		}
		if now.log > was.log {
			grown[k], markers = now.log-was.log, markers && was.stable < was.log
		}
		if now.high < min(was.log, now.log) {
			unreplicated = append(unreplicated, k.String())
		}
	}
	slices.Sort(unreplicated)
	return grown, markers, unreplicated
}

func (a *arrival) pastTheFront(ctx context.Context, grown map[partkey.Key]int64, before, after time.Time) error {
	a.Writers = writers(ctx, a.m.Source, grown, before, after)
	var topics []string
	for _, w := range a.Writers {
		topics = append(topics, w.Topic)
	}
	if a.force {
		return a.unlessForced(true, "somebody writes to "+some(topics)+" past the front, and those records stay behind")
	}
	return fmt.Errorf("somebody writes to %s past the front: give that producer the front's address, or leave its records behind with --force", some(topics))
}

// catchUp gives the stop commands, and waits until the owners have reached the source's ends.
func (a *arrival) catchUp(ctx context.Context) error {
	if !a.st.Lost {
		if err := a.carryTopics(ctx); err != nil {
			return err
		}
	}
	if err := a.command(ctx); err != nil {
		return err
	}
	return a.await(ctx, "has not caught up", func(p *ledger.Partition, obeyed bool) bool { return obeyed || a.reached(p) })
}

// reached reports whether a partition is known to have all that the source has. A clean one obeys only with the end of its stop.
// This merely tells the steps apart, because the next one waits for the stop.
func (a *arrival) reached(p *ledger.Partition) bool {
	end := a.still.of[keyOf(p)]
	if s, owned := p.Live.Status(); owned && end != nil && s.Position >= end.high {
		return true
	}
	return end != nil && p.Checkpoint != nil && p.Checkpoint.Position >= end.high
}

// command gives a stop command to each partition that needs one and has none of this attempt.
func (a *arrival) command(ctx context.Context) error {
	now, before := time.Now(), len(a.commands)
	// Even a source that counts as lost is asked once, because every record that it still gives is saved.
	catchUp := ledger.AllServeMoves(a.s.o.View.Instances(), now)
	for _, p := range a.s.partitions(a.m.Mirror) {
		// Without a new mark, giving up can't cut records that clients wrote here earlier.
		if _, given := a.given[keyOf(p)]; !given && (desired(p) != epoch.StateStopped || p.Mark() > a.st.Keep) {
			c := stopCommand(p, a.st.Seq, now)
			c.CatchUp = catchUp && !a.without.has(keyOf(p))
			a.commands, a.given[keyOf(p)] = append(a.commands, c), p.Record.TopicID
		}
	}
	if err := a.s.o.Writer.PutCommands(ctx, a.commands[before:]...); err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	return nil
}

func (a *arrival) awaitStop(ctx context.Context) error {
	if a.st.Lost { // a sync may have been adding partitions, and no comparison with the source will find them
		if err := a.command(ctx); err != nil {
			return err
		}
	}
	// One broken partition must not keep the clients of all others on a lost source.
	return a.await(ctx, "has not failed over", func(p *ledger.Partition, obeyed bool) bool {
		failed := obeyed && p.Record.State == epoch.StateFailed
		if failed && a.force && !a.st.Lost {
			a.goWithout(keyOf(p))
		}
		return obeyed && stopped(p) || failed && a.force
	})
}

// await waits until each partition is done. obeyed says that its record has acknowledged the command.
func (a *arrival) await(ctx context.Context, what string, done func(p *ledger.Partition, obeyed bool) bool) error {
	view, left, anew := a.s.o.View, a.commands, false
	until(ctx, view.Changed, func() bool {
		for ; len(left) > 0; left = left[1:] {
			switch p := view.Partition(left[0].Topic, left[0].Partition); {
			case !a.awaits(p):
			case p.Record != nil && !a.given[keyOf(p)].IsZero() && a.given[keyOf(p)] != p.Record.TopicID: // the command went with the earlier copy
				anew = true
				return true
			case p.Record == nil || !done(p, p.Record.CommandSeq >= left[0].Seq):
				return false
			}
		}
		return true
	})
	switch {
	case len(left) == 0:
		return nil
	case anew:
		return fmt.Errorf("the copy of topic %s has begun anew meanwhile: switch again when it has caught up", left[0].Topic)
	}
	return a.s.heldUp(a.m.Mirror, partkey.Of(left[0].Topic, left[0].Partition), what)
}

// awaits reports whether the attempt waits for a partition, which may be nil. One that has not begun has no records, and
// without its source no owner may ever run it.
func (a *arrival) awaits(p *ledger.Partition) bool {
	return p != nil && !a.without.has(keyOf(p)) && (!a.st.Lost || p.Record == nil || p.Record.Begun())
}

// taken returns the partitions that this attempt has stopped.
func (a *arrival) taken() []*ledger.Partition {
	return slices.DeleteFunc(a.s.partitions(a.m.Mirror), func(p *ledger.Partition) bool {
		return p.Mark() != a.st.Seq || !stopped(p) || p.Record.Left == nil || a.without.has(keyOf(p))
	})
}

// checkGroups reads the result of the groups' last sync, which the stop has run.
func (a *arrival) checkGroups(ctx context.Context) error {
	if a.m.Group == nil || len(a.m.Waves.Waves()) > 0 && len(a.s.partitions(a.m.Mirror)) == 0 { // such a wave only reads
		return nil
	}
	a.groups = a.s.o.Control.GroupsAtStop(ctx, a.taken())
	behind, apart := map[string]bool{}, map[string]bool{}
	skips := map[string]int64{}
	for _, o := range a.groups.Offsets {
		if o.Skips > 0 {
			skips[o.Group] += o.Skips
			continue
		}
		switch name := fmt.Sprintf("%q (%s)", o.Group, o.State); o.State {
		case "moved_here", "garbled_offset", "share_group": // no later attempt would do better, and the gates have named them
			apart[name] = true
		default:
			behind[name] = true
		}
	}
	if len(skips) > 0 {
		a.Warnings = append(a.Warnings, skipWarning(a.m.Mirror, skips))
	}
	if len(apart) > 0 {
		a.Warnings = append(a.Warnings, "the offsets of group "+some(slices.Sorted(maps.Keys(apart)))+" differ between the clusters")
	}
	switch {
	case len(behind) > 0:
		return a.unlessForced(a.force, "the last offsets of group "+some(slices.Sorted(maps.Keys(behind)))+" were not carried over, as `lockstep describe --groups` shows")
	case !a.st.Lost && (!a.groups.Asked || a.groups.Unlisted > 0):
		return a.unlessForced(a.force, "the last offsets of some groups are not known")
	}
	return ctx.Err()
}

// skipWarning names the groups that stand ahead here, by the number of records that each would skip.
func skipWarning(mirror string, skips map[string]int64) string {
	groups, records := slices.Sorted(maps.Keys(skips)), int64(0)
	names := make([]string, len(groups))
	for i, group := range groups {
		names[i], records = problem.Name(group, 200), records+skips[group]
	}
	return fmt.Sprintf("group %s %s, because clients had committed further on this side; until its consumers have joined, %s sets it back",
		some(names), groupreport.WouldSkip(records), groupreport.RewindCommand(mirror, groups).Hint())
}

// compare proves that each log ends where the source's does now.
func (a *arrival) compare(ctx context.Context) error {
	backoff.Sleep(ctx, stillTime-time.Since(a.still.at))
	last, err := a.sourceEnds(ctx, false)
	if err != nil {
		return err
	}
	grown, _, _ := growth(a.still, last)
	a.withoutOrphans(last)
	missing := maps.Clone(last.of)
	taken := a.taken()
	for _, p := range taken {
		k, left := keyOf(p), p.Record.Left
		there, was := last.of[k], a.still.of[k]
		switch {
		case there == nil: // the source has deleted the topic
		case a.force && left.Offset < there.log && left.WasFailed():
			a.goWithout(k)
			continue
		case was == nil || left.Offset < min(was.log, there.log) || left.Offset > there.log:
			why := problem.Hint("describe --topic", p.Topic) + " shows its state"
			if was == nil || was.epoch != there.epoch {
				why = "it is new, or its leader has changed"
			}
			return fmt.Errorf("%v ends at offset %d, but was mirrored up to %d: %s", k, there.log, left.Offset, cmp.Or(left.Why, why))
		case left.Part || p.Record.Lacks:
			if err := a.unlessForced(a.force, fmt.Sprintf("%v may lack a part of a transaction, or values of keys", k)); err != nil {
				return err
			}
		}
		delete(missing, k)
	}
	topics := map[string]bool{}
	for k := range missing {
		topics[k.Topic] = true
	}
	for _, p := range taken {
		if !topics[p.Topic] && p.Partition == 0 && !a.without.inTopic(p.Topic) {
			a.Topics = append(a.Topics, p.Topic)
		}
	}
	if len(topics) > 0 {
		if err := a.unlessForced(a.force, "topic "+some(slices.Sorted(maps.Keys(topics)))+" is not mirrored with all its partitions"); err != nil {
			return err
		}
	}
	if len(grown) > 0 {
		return a.pastTheFront(ctx, grown, a.still.at, last.at)
	}
	return nil
}

// describe says what the destination has.
func (a *arrival) describe() {
	parts := a.taken()
	open := map[int64]bool{}
	for _, p := range parts {
		for _, t := range p.Record.Left.Open {
			open[t.Producer] = true
		}
	}
	stop, assurance, rest := plural.Of(len(parts), "partition")+" failed over", "", ""
	switch {
	case len(a.m.Waves.Waves()) > 0 && len(a.s.partitions(a.m.Mirror)) == 0:
		stop = strings.TrimSpace("It has no topic of its own. " + a.zeroLossText)
	case a.st.Lost:
		stop += ". " + a.loss(parts)
		if n := len(a.commands) - len(parts); n > 0 {
			a.Warnings = append(a.Warnings, plural.Of(n, "partition")+" could not fail over or had mirrored nothing; `lockstep describe` shows which")
		}
	case len(a.Warnings) > 0:
		stop += "; the warnings say what stays behind."
	case len(open) > 0:
		stop += " at the last record."
	default:
		stop, assurance = stop+" at the last record.", " Nothing is missing."
	}
	if g := a.groups; g != nil && g.Unknown == 0 && g.InStep+g.NotInStep > 0 {
		rest += fmt.Sprintf(" Groups with their last known offsets: %d of %d.", g.InStep, g.InStep+g.NotInStep)
	}
	if len(open) > 0 {
		rest += fmt.Sprintf(" Open transactions that their producers must repeat: %d.", len(open))
	}
	a.Data, a.Facts = stop+assurance+rest, stop+rest
}

// loss says what may be missing after a stop without the source.
func loss(parts []*ledger.Partition) string {
	var heard time.Time
	var missing int64
	for i, p := range parts {
		left := p.Record.Left
		if i == 0 || left.Heard.Before(heard) {
			heard = left.Heard
		}
		missing += max(left.SourceEnd-left.Offset, 0)
	}
	text := missingAfter(heard)
	if missing > 0 {
		text += fmt.Sprintf(" Offsets that are known to be missing: %d.", missing)
	}
	return text
}

const unknownLoss = "It is not known how much is missing."

func missingAfter(t time.Time) string {
	if t.IsZero() {
		return unknownLoss
	}
	return "Records that the source acknowledged after " + t.UTC().Format("2006-01-02 15:04:05.000 MST") + " may be missing."
}
