package attempt

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// stillTime is the least time for which a switch watches the source's ends for writers past the front. The stop runs meanwhile.
const stillTime = 50 * time.Millisecond

// arrived describes the cluster that clients are about to move to.
type arrived struct {
	Topics []string `json:"topics,omitempty"` // those that it has taken over
	Data   string   `json:"data,omitempty"`
	// Facts is Data without the assurance that nothing is missing. A peer of an earlier release doesn't send it.
	Facts    string              `json:"facts,omitempty"`
	Writers  []switchover.Writer `json:"writers,omitempty"`
	Warnings []string            `json:"warnings,omitempty"`
	// Commands are those that these sentences name. A peer of an earlier release doesn't send them.
	Commands problem.Commands `json:"commands,omitempty"`
	// Instance has the arrival in its memory, so no other one can conclude it. A peer of an earlier release doesn't send it.
	Instance string `json:"instance,omitempty"`

	raise        int32 // see epoch.Switch
	zeroLoss     *zeroloss.Report
	zeroLossText string
}

// arrival prepares a mirror's destination for the clients of its source, whose requests wait because the switch is FENCED.
//
// It gives each partition a stop, which is the command to fail over. The instance that mirrors the partition, its owner, obeys that. A
// partition is complete if it has caught up, and its stop can wait until after the decision, the ledger write that moves the clients.
type arrival struct {
	arrived
	s       *leader
	m       *switchover.Mirror
	st      ledger.Switch
	force   bool
	without without

	first    *finalEnds
	still    ends.Cluster // the source's, once they stood still
	here     *ask.Picture // the destination's topics, or nil if it did not list them
	commands []ledger.Command
	given    map[partkey.Key]ledger.ID // for each command, the id that the destination's topic had then
	groups   *control.GroupReport
	coverage *verdict.Coverage // of a lost source; nil if nothing measures it

	drained  *completenote.Drained // nil unless stops are prepared
	answers  completenote.Answers
	complete []*ledger.Partition    // those that stop after the decision, as they were before it
	quiet    map[string]*quietTopic // they do too, and are in no other field

	// A planned switch has these for its comparisons.
	foretold  []string                            // see [order]
	orphans   map[string]bool                     // see [leader.orphans]
	oldest    map[partkey.Key]completeness.Oldest // as the mirror had compared them before the fence
	last      ends.Cluster                        // the source's, just before the decision
	moving    map[string][]*ledger.Partition      // by topic, as they were then
	found     completeness.Result
	concluded bool          // found is from after the decision
	opened    time.Duration // how long after it the last busy partition took writes
}

// arrive mirrors up to the source's ends and no further. The partitions take no writes until the switch is pointed.
func (s *leader) arrive(
	ctx context.Context,
	m *switchover.Mirror,
	st ledger.Switch,
	o order,
	first *finalEnds,
	p *progress,
) (*arrival, error) {
	a := &arrival{
		s:        s,
		m:        m,
		st:       st,
		force:    o.Force || st.Lost,
		foretold: o.Foretold,
		first:    first,
		without:  first.without,
		given:    map[partkey.Key]ledger.ID{},
	}
	a.oldest = s.Copier().Oldest(m.Mirror)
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
		if err := p.step(ctx, x.name, x.run); err != nil {
			return a, err
		}
	}
	a.judgeLoss(ctx)
	if st.Lost && len(a.complete) == 0 { // only its stop says what a partition may have lost
		a.describeLoss()
	}
	return a, nil
}

// unlessForced returns a cause as an error, or notes it as a warning if the switch is forced.
func (a *arrived) unlessForced(force bool, cause problem.Text) error {
	if !force {
		return problem.Errorf("%s; --force goes on without that", cause)
	}
	a.Warnings = append(a.Warnings, a.Commands.Keep(cause))
	return nil
}

// takeStill keeps a reading of the source's ends, without the quiet topics and the echoes.
func (a *arrival) takeStill(ctx context.Context, e ends.Cluster) error {
	maps.DeleteFunc(a.quiet, func(name string, _ *quietTopic) bool { return !ends.Alike(a.first.survey.ends.Topics, e.Topics, name) })
	a.still = a.withoutQuiet(e)
	echoes, err := a.echoes(ctx, e.Topics)
	maps.DeleteFunc(a.still.Of, func(k partkey.Key, _ *ends.End) bool { return echoes[k.Topic] })
	return err
}

// awaitStill waits until the source's ends are final and can be fetched. Mostly the first reading shows that. A writer
// that it misses is found after the stop, which must then be undone.
func (a *arrival) awaitStill(ctx context.Context) error {
	var listing sync.WaitGroup
	defer listing.Wait()
	if v := a.first.survey; v != nil && v.here != nil {
		a.quiet = v.quiet
		listing.Go(func() { a.here = v.destinationNow(ctx, a.m, a.first.stale) })
	} else {
		listing.Go(func() { a.here = destinationTopics(ctx, a.m) })
	}

	now, err := a.first.get(ctx)
	if err == nil {
		err = a.takeStill(ctx, now)
	}
	if err != nil || !a.still.Unsettled() {
		return err
	}

	// Only the markers of transactions may still be written. They get a few rounds, which a writer would outlast.
	for before, markerRounds := a.still, 3; ; before = a.still {
		if _, err := awaitMarkers(ctx, a.m.Source); err != nil {
			return err
		}
		backoff.Sleep(ctx, stillTime-time.Since(before.At))
		now, err = a.first.read(ctx)
		if err != nil {
			return unreadEnds(err)
		}
		if err := a.takeStill(ctx, now); err != nil {
			return err
		}

		grown, markers, unreplicated := growth(before, a.still)
		switch {
		case len(grown) > 0 && markers && markerRounds > 0:
			markerRounds-- // Only logs with an open transaction have grown, perhaps by its marker (W13).
		case len(grown) > 0 && !a.force:
			// The fronts pass nothing on, so somebody writes directly to the brokers. Those records would stay behind.
			return a.pastTheFront(ctx, grown, before.At, a.still.At)
		case len(unreplicated) == 0:
			return nil // The high watermarks have reached the earlier log ends, so the mirror can fetch up to those.
		case !backoff.Sleep(ctx, stillTime):
			return fmt.Errorf("the replicas of %s have not copied their leader's last records", switchover.Some(unreplicated))
		}
	}
}

// growth compares two readings. markers reports whether a transaction was open in each partition that has grown.
// unreplicated are the partitions whose high watermark has not reached the earlier log end.
func growth(before, after ends.Cluster) (grown map[partkey.Key]int64, markers bool, unreplicated []string) {
	grown = map[partkey.Key]int64{}
	markers = true
	for k, now := range after.Of {
		was := before.Of[k]
		if was == nil {
			continue
		}
		if now.Log > was.Log {
			grown[k] = now.Log - was.Log
			markers = markers && was.Stable < was.Log
		}
		if now.High < min(was.Log, now.Log) {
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
	return fmt.Errorf("somebody writes to %s past the front: "+
		"give that producer the front's address, or leave its records behind with --force", switchover.Some(topics))
}

// catchUp gives the stop commands, and waits until the owners have reached the source's ends.
func (a *arrival) catchUp(ctx context.Context) error {
	if !a.st.Lost {
		if err := a.carryTopics(ctx); err != nil {
			return err
		}
	}
	at, err := a.drain(ctx)
	if err == nil {
		err = a.command(ctx, at, a.st.Lost && a.drained != nil)
	}
	if err != nil {
		return err
	}
	return a.await(ctx, "has not caught up", func() *ledger.Partition { return nil }, func(p *ledger.Partition, obeyed bool) bool {
		return obeyed || a.reached(p)
	})
}

// reached reports whether a partition is known to have all that the source has. A clean one obeys only with the end of its stop.
// This merely tells the steps apart, because the next one waits for the stop.
func (a *arrival) reached(p *ledger.Partition) bool {
	end := a.still.Of[keyOf(p)]
	if s, owned := p.Live.Status(); owned && end != nil && s.Position >= end.High {
		return true
	}
	return end != nil && p.Checkpoint != nil && p.Checkpoint.Position >= end.High
}

// command gives a stop command to each partition that needs one and has none of this attempt, that is, of this try of the switch.
//
// A command's mark is the Seq of the switch state in which it was given, and 0 for an operator's failover. Partitions with marks up to
// a.st.Keep may hold records that the source lacks, so only an operator may have them mirrored again.
func (a *arrival) command(ctx context.Context, now time.Time, prepared bool) error {
	before := len(a.commands)
	// Even a source that counts as lost is asked once, because every record that it still gives is saved.
	catchUp := ledger.AllSupportMoves(a.s.View.Instances(), now)
	for _, p := range a.partitions() {
		if _, given := a.given[keyOf(p)]; given {
			continue
		}
		if p.Desired() == epoch.StateStopped && p.Mark() <= a.st.Keep {
			// Clients may have written here after an earlier failover. With this attempt's mark, the partition would be mirrored
			// again if the attempt is given up, which would cut their records.
			continue
		}

		c := stopCommand(p, a.st.Seq, now)
		c.CatchUp = catchUp && !a.without.has(keyOf(p))
		if prepared && c.CatchUp && preparable(p) {
			c.By = ledger.PreparedOrigin(a.st.Seq, true)
		}
		a.commands = append(a.commands, c)
		a.given[keyOf(p)] = p.Record.TopicID
	}

	if err := a.s.Writer.PutCommands(ctx, a.commands[before:]...); err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	return nil
}

// awaitStop waits until each partition is STOPPED, or is complete and may stop after the decision.
func (a *arrival) awaitStop(ctx context.Context) error {
	if a.st.Lost { // a sync may have been adding partitions, and no comparison with the source will find them
		if err := a.command(ctx, time.Now(), false); err != nil {
			return err
		}
	}

	// One broken partition must not keep the clients of all others on a lost source.
	err := a.await(ctx, "has not failed over", a.unanswered, func(p *ledger.Partition, obeyed bool) bool {
		failed := obeyed && p.Record.State == epoch.StateFailed
		if failed && a.force && !a.st.Lost {
			a.goWithout(keyOf(p))
		}
		if obeyed && p.Stopped() {
			return true
		}
		return failed && a.force // A forced switch does not wait for a partition whose stop has failed.
	})
	a.complete = slices.DeleteFunc(a.partitions(), func(p *ledger.Partition) bool { return !a.isComplete(p) })
	return err
}

// await waits until each partition is complete or done, and other names no further partition to wait for. obeyed says that the
// partition's ledger entry has acknowledged the stop command.
func (a *arrival) await(
	ctx context.Context,
	what string,
	other func() *ledger.Partition,
	done func(p *ledger.Partition, obeyed bool) bool,
) error {
	view := a.s.View
	passed := 0
	anew := false
	var left []ledger.Command
	var silent *ledger.Partition
	view.Until(ctx, func() bool {
		a.readAnswers()
		silent = other() // it may add commands
		for left = a.commands[passed:]; len(left) > 0; left, passed = left[1:], passed+1 {
			switch p := view.Partition(left[0].Topic, left[0].Partition); {
			case !a.awaits(p):
			case p.Record == nil:
				return false // Its entries in the ledger can't be read or trusted, so nothing shows how far it has come.
			case !a.given[keyOf(p)].IsZero() && a.given[keyOf(p)] != p.Record.TopicID:
				// The destination's topic has been created again, and the command went with the earlier copy.
				anew = true
				return true
			case !a.isComplete(p) && !done(p, p.Record.CommandSeq >= left[0].Seq):
				return false // The partition is neither complete nor done, so the wait goes on.
			}
		}
		return silent == nil
	})

	switch {
	case len(left) == 0 && silent != nil:
		return a.s.heldUp(a.m.Mirror, keyOf(silent), what)
	case len(left) == 0:
		return nil
	case anew:
		return fmt.Errorf("the copy of topic %s has begun anew meanwhile: switch again when it has caught up", left[0].Topic)
	}
	return a.s.heldUp(a.m.Mirror, partkey.Of(left[0].Topic, left[0].Partition), what)
}

// awaits reports whether the attempt waits for a partition, which may be nil.
func (a *arrival) awaits(p *ledger.Partition) bool {
	switch {
	case p == nil:
		return false // The ledger no longer has the partition, so nobody will obey its command.
	case a.without.has(keyOf(p)):
		return false // A forced switch goes on without it.
	case a.st.Lost && p.Record != nil && !p.Record.Begun():
		return false // The destination doesn't have its topic yet. With the source lost, it may never get it, or obey the stop.
	}
	return true
}

// taken returns the partitions that this attempt has stopped.
func (a *arrival) taken() []*ledger.Partition {
	return slices.DeleteFunc(a.partitions(), func(p *ledger.Partition) bool {
		switch {
		case p.Mark() != a.st.Seq || !p.Stopped():
			return true // It is left out, because it is not STOPPED by a command of this attempt.
		case p.Record.Left == nil:
			// Left says where the copy ended. A partition without it was stopped before its log was aligned with the source's. It is left
			// out, because it is no copy of that.
			return true
		}
		return a.without.has(keyOf(p)) // It is left out if a forced switch goes on without it.
	})
}

// checkGroups reads the result of the groups' last sync, which the stop has run.
func (a *arrival) checkGroups(ctx context.Context) error {
	exists := func(p *ledger.Partition) bool { return a.st.Lost || a.still.Of[keyOf(p)] != nil }
	switch {
	case a.m.Group == nil:
		return nil // The mirror leaves groups alone.
	case !a.stopsLater() && !slices.ContainsFunc(a.taken(), exists):
		// No partition stops after the decision, and none that has stopped exists on the source. So no group offsets were to be copied,
		// as when a wave only reads, or the source has deleted its topics.
		return nil
	}

	a.groups = a.s.Control.GroupsAtStop(ctx, a.taken(), a.answers.Groups()...)
	behind := map[string]bool{}
	apart := map[string]bool{}
	skips := map[string]int64{}
	for _, o := range a.groups.Offsets {
		if o.Skips > 0 {
			skips[o.Group] += o.Skips
			continue
		}
		name := fmt.Sprintf("%s (%s)", switchover.Quote(o.Group), control.GroupStateText(o.State))
		switch o.State {
		case control.GroupMovedHere, control.GroupGarbled, control.GroupShare: // no later attempt would do better, and the gates have named them
			apart[name] = true
		default:
			behind[name] = true
		}
	}

	if len(skips) > 0 {
		a.Warnings = append(a.Warnings, a.Commands.Keep(skipWarning(a.m.Mirror, a.s.Way().To, skips)))
	}
	if len(apart) > 0 {
		a.Warnings = append(a.Warnings,
			"the offsets of group "+switchover.Some(slices.Sorted(maps.Keys(apart)))+" differ between the clusters")
	}

	// A group without its last offsets would read records again on the destination.
	switch {
	case len(behind) > 0:
		return a.unlessForced(a.force, problem.Say("the last offsets of group %s were not carried over, as %s shows",
			switchover.Some(slices.Sorted(maps.Keys(behind))), problem.Run("describe --groups")))
	case !a.st.Lost && (!a.groups.Asked || a.groups.Unlisted > 0):
		return a.unlessForced(a.force, problem.Say("the last offsets of some groups are not known"))
	}
	return ctx.Err()
}

// skipWarning names the groups that stand ahead here, by the number of records that each would skip. cluster is this one's name, if
// it has one. The command needs that, because at two sites it would act on the cluster that the clients have left.
func skipWarning(mirror, cluster string, skips map[string]int64) problem.Text {
	groups := slices.Sorted(maps.Keys(skips))
	records := int64(0)
	names := make([]string, len(groups))
	for i, group := range groups {
		names[i] = problem.Name(group, 200)
		records += skips[group]
	}
	rewind := groupreport.RewindCommand(mirror, groups)
	if cluster != "" {
		rewind = rewind.With("--cluster", cluster)
	}
	return problem.Say("group %s %s, because clients had committed further on this side; until its consumers have joined, %s sets it back",
		switchover.Some(names), groupreport.WouldSkip(records), rewind)
}

// takenOrComplete returns the partitions that will take the clients' writes.
func (a *arrival) takenOrComplete() []*ledger.Partition {
	all := a.taken()
	stopped := map[partkey.Key]bool{}
	for _, p := range all {
		stopped[keyOf(p)] = true
	}
	for _, p := range a.complete {
		if !stopped[keyOf(p)] { // a new owner may have stopped it since
			all = append(all, p)
		}
	}
	return all
}

// checkConfigs reads what the stop has done about the source's last configs and ACLs. Then it waits for the topics that
// are STOPPED as a whole to lose the configs that mirroring needed, which has been under way since.
func (a *arrival) checkConfigs(ctx context.Context) error {
	parts := a.taken()
	if !a.st.Lost {
		moved := a.takenOrComplete()
		for _, t := range a.quiet {
			moved = append(moved, t.parts[0])
		}
		for _, text := range confignote.SyncWarnings(a.s.View, moved) {
			if err := a.unlessForced(a.force, problem.Text{Words: text}); err != nil {
				return err
			}
		}
	}
	a.Warnings = append(a.Warnings, confignote.Await(ctx, a.s.View, parts)...)
	return ctx.Err()
}
