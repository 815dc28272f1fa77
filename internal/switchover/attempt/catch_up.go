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

// minEndsWatch is the least time between two readings of the source's log ends. A switch compares the readings to detect producers that
// bypass the fronts. The failover runs between the readings.
const minEndsWatch = 50 * time.Millisecond

// failoverResult describes the data on the cluster that a switch moves the clients to: the topics that have failed over, what may be
// missing, and warnings. It goes into the switch's report.
type failoverResult struct {
	Topics []string `json:"topics,omitempty"` // the topics whose records the cluster has taken over
	Data   string   `json:"data,omitempty"`
	// Facts is the report's text about the records that have moved. The field Data has the same text, but may add a statement that nothing
	// is missing. Facts is empty if the result comes from a separate Lockstep installation that runs an earlier release.
	Facts    string                    `json:"facts,omitempty"`
	Writers  []switchover.DirectWrites `json:"writers,omitempty"`
	Warnings []string                  `json:"warnings,omitempty"`
	// Commands are the `lockstep` commands that the texts above mention. Commands is empty if the result comes from a separate Lockstep
	// installation that runs an earlier release.
	Commands problem.Commands `json:"commands,omitempty"`
	// Instance is the id of the instance that produced this result. Only that instance has the data in memory for the last comparison of
	// the clusters, after the clients have moved. Instance is empty if the result comes from an earlier release.
	Instance string `json:"instance,omitempty"`

	raise        int32 // what the fronts must add to the leader epochs; see epoch.Switch
	zeroLoss     *zeroloss.Report
	zeroLossText string
}

// switchFailover is the part of a switch that completes the copy on the destination and fails it over. It stores a failover command for
// each partition in the ledger, and the instance that mirrors the partition carries the command out.
//
// While the clients' requests wait, each partition only has to catch up with the source, and is then called complete. The slower failover
// of a complete partition can be postponed until the clients have moved.
type switchFailover struct {
	failoverResult
	s       *switchLeader
	m       *switchover.Mirror
	st      ledger.Switch
	force   bool
	skipped skippedPartitions

	endsReader *endsReader
	finalEnds  ends.Snapshot // the source's log ends, once they no longer change
	destTopics *ask.Snapshot // the destination's topics, or nil if they could not be listed
	commands   []ledger.Command
	// commandTopicIDs has, for each partition with a failover command, the id that the destination's topic had when the command was given.
	commandTopicIDs map[partkey.Key]ledger.ID
	groups          *control.GroupReport
	// coverage lists the source's topics that the mirror was not copying yet. It is set only in a switch with --lost, and may be nil even
	// then.
	coverage *verdict.Coverage

	// catchUpNote is the ledger note with the source's log end offsets, up to which the instances must copy. The note also activates the
	// failover commands that the switch stored before the clients had to wait. It is nil if there are no such commands.
	catchUpNote  *completenote.SourceEnds
	ownerReports completenote.Reports
	// complete holds the partitions that are copied up to the source's log end. Their failover is postponed until the clients have moved,
	// which shortens the clients' wait. Each element is a snapshot from before the move.
	complete []*ledger.Partition
	// idle holds the topics that had caught up before the clients had to wait. These topics also fail over after the clients have moved,
	// and appear in no other field.
	idle map[string]*idleTopic

	// A planned switch uses the following fields to compare the source with the copy.
	warnedRecreated []string        // see [followRequest]
	sourceDeleted   map[string]bool // see [switchLeader.topicsDeletedOnSource]
	// oldest says whether each copy has the source's oldest records, according to the mirror's last comparison before the state FENCED.
	oldest        map[partkey.Key]completeness.Oldest
	recheckedEnds ends.Snapshot // the source's log ends, read again just before the clients move
	// moving holds, by topic, the partitions that move, as they were just before the clients moved.
	moving    map[string][]*ledger.Partition
	found     completeness.Result
	concluded bool // concluded is true if the field found was computed after the clients had moved.
	// writableAfter is the time from the clients' move until the last partition outside the idle topics accepted writes.
	writableAfter time.Duration
}

// completeCopy makes the mirror copy up to the source's log ends and no further, and checks the result. The partitions accept no writes
// until the switch is POINTED.
func (s *switchLeader) completeCopy(
	ctx context.Context,
	m *switchover.Mirror,
	st ledger.Switch,
	o followRequest,
	first *endsReader,
	p *attemptProgress,
) (*switchFailover, error) {
	a := &switchFailover{
		s:               s,
		m:               m,
		st:              st,
		force:           o.Force || st.Lost,
		warnedRecreated: o.WarnedRecreated,
		endsReader:      first,
		skipped:         first.skipped,
		commandTopicIDs: map[partkey.Key]ledger.ID{},
	}
	a.oldest = s.Copier().Oldest(m.Mirror)
	for _, x := range []struct {
		name        string
		run         func(context.Context) error
		needsSource bool
	}{
		{"ends", a.awaitFinalEnds, true},
		{"catch up", a.catchUp, false},
		{"stop", a.awaitFailover, false},
		{"groups", a.checkGroups, false},
		{"compare", a.compare, true},
		{"configs", a.checkConfigs, false},
	} {
		if st.Lost && x.needsSource {
			continue
		}
		if err := p.runStep(ctx, x.name, x.run); err != nil {
			return a, err
		}
	}
	a.judgeLoss(ctx)
	if st.Lost && len(a.complete) == 0 {
		// The possible loss can be described only after all partitions have failed over. If some failovers are postponed (a.complete), the
		// method conclude describes it later.
		a.describeLoss()
	}
	return a, nil
}

// failUnlessForced returns cause as an error. If force is set, it adds cause to the warnings instead, and returns nil.
func (a *failoverResult) failUnlessForced(force bool, cause problem.Text) error {
	if !force {
		return problem.Errorf("%s; --force goes on without that", cause)
	}
	a.Warnings = append(a.Warnings, a.Commands.Keep(cause))
	return nil
}

// setFinalEnds stores the source's log end offsets in a.finalEnds. It omits two kinds of topics that need no copying: those that are fully
// copied and get no writes (a.idle), and those whose original is on the destination.
func (a *switchFailover) setFinalEnds(ctx context.Context, e ends.Snapshot) error {
	maps.DeleteFunc(a.idle, func(name string, _ *idleTopic) bool {
		return !ends.SameTopic(a.endsReader.preFence.ends.Topics, e.Topics, name)
	})
	a.finalEnds = a.withoutIdle(e)
	mirroredBack, err := a.findMirroredBack(ctx, e.Topics)
	maps.DeleteFunc(a.finalEnds.Of, func(k partkey.Key, _ *ends.End) bool { return mirroredBack[k.Topic] })
	return err
}

// awaitFinalEnds waits until the source's logs have stopped growing, and the mirror can fetch all their records. Usually one query of the
// log end offsets is enough. It may miss a producer that still writes. The later step "compare" then finds that producer, and the failover
// must be undone.
func (a *switchFailover) awaitFinalEnds(ctx context.Context) error {
	var listing sync.WaitGroup
	defer listing.Wait()
	if v := a.endsReader.preFence; v != nil && v.destTopics != nil {
		a.idle = v.idle
		listing.Go(func() { a.destTopics = v.refreshDestTopics(ctx, a.m, a.endsReader.stale) })
	} else {
		listing.Go(func() { a.destTopics = destinationTopics(ctx, a.m) })
	}

	now, err := a.endsReader.get(ctx)
	if err == nil {
		err = a.setFinalEnds(ctx, now)
	}
	if err != nil || !a.finalEnds.Unsettled() {
		return err
	}

	// The fronts forward no writes now, so the logs should grow only by transaction markers. The loop allows three rounds for these
	// markers. If a log still grows after that, a producer is bypassing the fronts.
	for before, markerRounds := a.finalEnds, 3; ; before = a.finalEnds {
		if _, err := awaitMarkers(ctx, a.m.Source); err != nil {
			return err
		}
		backoff.Sleep(ctx, minEndsWatch-time.Since(before.At))
		now, err = a.endsReader.read(ctx)
		if err != nil {
			return endsError(err)
		}
		if err := a.setFinalEnds(ctx, now); err != nil {
			return err
		}

		grown, markers, unreplicated := compareEnds(before, a.finalEnds)
		switch {
		case len(grown) > 0 && markers && markerRounds > 0:
			markerRounds-- // Only logs with an open transaction have grown, perhaps by the transaction's marker (W13).
		case len(grown) > 0 && !a.force:
			// The fronts forward no writes now, so a producer is writing directly to the brokers. Its records would remain only on the
			// source.
			return a.bypassError(ctx, grown, before.At, a.finalEnds.At)
		case len(unreplicated) == 0:
			return nil // The high watermarks have reached the log ends of the earlier reading, so the mirror can fetch all records.
		case !backoff.Sleep(ctx, minEndsWatch):
			return fmt.Errorf("the replicas of %s have not copied their leader's last records", switchover.FirstFew(unreplicated))
		}
	}
}

// compareEnds compares two readings of the log ends. grown has the number of new offsets in each partition that has grown. markers is true
// if each of those partitions had an open transaction. unreplicated lists the partitions whose high watermark has not reached the earlier
// log end.
func compareEnds(before, after ends.Snapshot) (grown map[partkey.Key]int64, markers bool, unreplicated []string) {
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

func (a *switchFailover) bypassError(ctx context.Context, grown map[partkey.Key]int64, before, after time.Time) error {
	a.Writers = describeWriters(ctx, a.m.Source, grown, before, after)
	var topics []string
	for _, w := range a.Writers {
		topics = append(topics, w.Topic)
	}
	return fmt.Errorf("somebody writes to %s past the front: "+
		"give that producer the front's address, or leave its records behind with --force", switchover.FirstFew(topics))
}

// catchUp stores the failover commands, and waits until the mirror has copied each partition up to the source's log end.
func (a *switchFailover) catchUp(ctx context.Context) error {
	if !a.st.Lost {
		if err := a.syncTopicChanges(ctx); err != nil {
			return err
		}
	}
	at, err := a.activatePrepared(ctx)
	if err == nil {
		err = a.putFailoverCommands(ctx, at, a.st.Lost && a.catchUpNote != nil)
	}
	if err != nil {
		return err
	}
	return a.awaitPartitions(ctx, "has not caught up", func() *ledger.Partition { return nil },
		func(p *ledger.Partition, obeyed bool) bool {
			return obeyed || a.reachedEnd(p)
		})
}

// reachedEnd reports whether a partition is known to be copied up to the source's high watermark. The result only decides when the switch's
// step "catch up" ends. A late result does no harm, because the next step waits for the partition anyway.
//
// The partition's acknowledgement of its failover command would be a poor sign of having caught up, because it may come only after the
// whole failover.
func (a *switchFailover) reachedEnd(p *ledger.Partition) bool {
	end := a.finalEnds.Of[keyOf(p)]
	if s, owned := p.Live.Status(); owned && end != nil && s.Position >= end.High {
		return true
	}
	return end != nil && p.Checkpoint != nil && p.Checkpoint.Position >= end.High
}

// putFailoverCommands stores a failover command for each partition that needs one and has no command from this switch yet.
//
// Each command carries the sequence number of the switch's current state, while an operator's command carries 0. Lockstep fails a partition
// back by itself only if that number is above a threshold, a.st.Keep. Any other failed-over partition may hold records that the source
// lacks, so only an operator may fail it back.
func (a *switchFailover) putFailoverCommands(ctx context.Context, now time.Time, prepared bool) error {
	before := len(a.commands)
	// The mirror tries to fetch once even from a source that is declared lost. Any record that the source still returns is then not lost.
	catchUp := ledger.AllSupportMoves(a.s.View.Instances(), now)
	for _, p := range a.busyPartitions() {
		if _, given := a.commandTopicIDs[keyOf(p)]; given {
			continue
		}
		if p.Desired() == epoch.StateStopped && p.Mark() <= a.st.Keep {
			// The partition has failed over earlier, and clients may have written to it since. So it gets no command from this switch. If
			// the switch were given up, Lockstep would fail back every partition with such a command, and would truncate the clients'
			// records.
			continue
		}

		c := failoverCommand(p, a.st.Seq, now)
		c.CatchUp = catchUp && !a.skipped.has(keyOf(p))
		if prepared && c.CatchUp && preparable(p) {
			c.By = ledger.PreparedOrigin(a.st.Seq, true)
		}
		a.commands = append(a.commands, c)
		a.commandTopicIDs[keyOf(p)] = p.Record.TopicID
	}

	if err := a.s.Writer.PutCommands(ctx, a.commands[before:]...); err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	return nil
}

// awaitFailover waits until each partition is either STOPPED or completely copied. The failover of a completely copied partition is
// postponed until the clients have moved.
func (a *switchFailover) awaitFailover(ctx context.Context) error {
	if a.st.Lost {
		// The mirror may have added partitions since the failover commands were stored, so give those a command too. A planned switch would
		// notice them when it compares the clusters, but a switch with --lost makes no comparison.
		if err := a.putFailoverCommands(ctx, time.Now(), false); err != nil {
			return err
		}
	}

	// One broken partition must not keep the clients of all other partitions on a lost source.
	err := a.awaitPartitions(ctx, "has not failed over", a.firstUnreported, func(p *ledger.Partition, obeyed bool) bool {
		failed := obeyed && p.Record.State == epoch.StateFailed
		if failed && a.force && !a.st.Lost {
			a.skipPartition(keyOf(p))
		}
		if obeyed && p.Stopped() {
			return true
		}
		return failed && a.force // A forced switch does not wait for a partition whose failover has failed.
	})
	a.complete = slices.DeleteFunc(a.busyPartitions(), func(p *ledger.Partition) bool { return !a.isComplete(p) })
	return err
}

// awaitPartitions waits for every partition that has a failover command. The wait for a partition ends when the partition is completely
// copied, or when the callback `done` returns true. That callback's second argument says whether the partition has acknowledged its
// command.
//
// The callback nextAwaited can add a partition to wait for, and returns nil if there is none.
func (a *switchFailover) awaitPartitions(
	ctx context.Context,
	what string,
	nextAwaited func() *ledger.Partition,
	done func(p *ledger.Partition, obeyed bool) bool,
) error {
	view := a.s.View
	passed := 0
	recreated := false
	var left []ledger.Command
	var silent *ledger.Partition
	view.Until(ctx, func() bool {
		a.readOwnerReports()
		silent = nextAwaited() // this call may append to a.commands
		for left = a.commands[passed:]; len(left) > 0; left, passed = left[1:], passed+1 {
			switch p := view.Partition(left[0].Topic, left[0].Partition); {
			case !a.waitsFor(p):
			case p.Record == nil:
				return false // The partition's state in the ledger can't be read or trusted, so its progress is unknown.
			case !a.commandTopicIDs[keyOf(p)].IsZero() && a.commandTopicIDs[keyOf(p)] != p.Record.TopicID:
				// The destination's topic has been created again. The failover command applied only to the earlier topic.
				recreated = true
				return true
			case !a.isComplete(p) && !done(p, p.Record.CommandSeq >= left[0].Seq):
				// The partition is not completely copied, and doesn't meet the caller's condition either, so keep waiting.
				return false
			}
		}
		return silent == nil
	})

	switch {
	case len(left) == 0 && silent != nil:
		return a.s.stalledError(a.m.Mirror, keyOf(silent), what)
	case len(left) == 0:
		return nil
	case recreated:
		return fmt.Errorf("the copy of topic %s has begun anew meanwhile: switch again when it has caught up", left[0].Topic)
	}
	return a.s.stalledError(a.m.Mirror, partkey.Of(left[0].Topic, left[0].Partition), what)
}

// waitsFor reports whether the switch must wait for the partition p. p may be nil.
func (a *switchFailover) waitsFor(p *ledger.Partition) bool {
	switch {
	case p == nil:
		return false // The ledger no longer has the partition, so no instance will carry out its failover command.
	case a.skipped.has(keyOf(p)):
		return false // A forced switch skips this partition.
	case a.st.Lost && p.Record != nil && !p.Record.Begun():
		// The topic doesn't exist on the destination yet. With the source lost, the topic may never be created, and the partition may never
		// fail over.
		return false
	}
	return true
}

// failedOver returns the partitions that this attempt has failed over.
func (a *switchFailover) failedOver() []*ledger.Partition {
	return slices.DeleteFunc(a.busyPartitions(), func(p *ledger.Partition) bool {
		switch {
		case p.Mark() != a.st.Seq || !p.Stopped():
			return true // Omit the partition, because this attempt has not failed it over.
		case p.Record.Left == nil:
			// Left holds the offset and epoch at which the copy ended. If Left is nil, the partition was failed over before its log was
			// aligned with the source's log. Omit the partition, because it is not a copy of the source's log.
			return true
		}
		return a.skipped.has(keyOf(p)) // Omit the partition if a forced switch skips it.
	})
}

// checkGroups checks the result of the last copy of the groups' offsets, which the failover has made.
func (a *switchFailover) checkGroups(ctx context.Context) error {
	exists := func(p *ledger.Partition) bool { return a.st.Lost || a.finalEnds.Of[keyOf(p)] != nil }
	switch {
	case a.m.Group == nil:
		return nil // The mirror doesn't copy groups.
	case !a.failsOverLater() && !slices.ContainsFunc(a.failedOver(), exists):
		// This switch fails over no partition that exists on the source, now or later. So there were no group offsets to copy. This happens
		// when a wave's clients only read, or when the source has deleted the topics.
		return nil
	}

	a.groups = a.s.Control.GroupsAtFailover(ctx, a.failedOver(), a.ownerReports.Groups()...)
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
		case control.GroupMovedToDestination, control.GroupGarbled, control.GroupShare:
			// a retry would not help these groups, and the gates have reported them
			apart[name] = true
		default:
			behind[name] = true
		}
	}

	if len(skips) > 0 {
		a.Warnings = append(a.Warnings, a.Commands.Keep(skipWarning(a.m.Mirror, a.s.Direction().To, skips)))
	}
	if len(apart) > 0 {
		a.Warnings = append(a.Warnings,
			"the offsets of group "+switchover.FirstFew(slices.Sorted(maps.Keys(apart)))+" differ between the clusters")
	}

	// A group whose last offsets were not copied would read some records a second time on the destination.
	switch {
	case len(behind) > 0:
		return a.failUnlessForced(a.force, problem.Say("the last offsets of group %s were not carried over, as %s shows",
			switchover.FirstFew(slices.Sorted(maps.Keys(behind))), problem.Run("describe --groups")))
	case !a.st.Lost && (!a.groups.SourceResponded || a.groups.Unlisted > 0):
		return a.failUnlessForced(a.force, problem.Say("the last offsets of some groups are not known"))
	}
	return ctx.Err()
}

// skipWarning returns the warning about groups whose committed offsets on this cluster are ahead of their offsets on the source. skips has
// the number of records that each group would skip.
//
// cluster is this cluster's name, or "". The suggested command needs the name, because with two sites the command would otherwise act on
// the cluster that the clients have left.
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
		switchover.FirstFew(names), groupreport.WouldSkip(records), rewind)
}

// failedOverOrComplete returns the partitions that the clients will write to on the destination after the switch. Each has either failed
// over already, or is completely copied and will fail over later.
func (a *switchFailover) failedOverOrComplete() []*ledger.Partition {
	all := a.failedOver()
	stopped := map[partkey.Key]bool{}
	for _, p := range all {
		stopped[keyOf(p)] = true
	}
	for _, p := range a.complete {
		if !stopped[keyOf(p)] { // another instance may have taken the partition over and failed it over meanwhile
			all = append(all, p)
		}
	}
	return all
}

// checkConfigs makes sure that the clients will find the right configs on the destination. First, it checks that the failover has copied
// the source's latest configs and ACLs. Second, it waits until Lockstep has removed the config overrides that it uses while mirroring. The
// wait covers only the topics whose partitions are all STOPPED.
func (a *switchFailover) checkConfigs(ctx context.Context) error {
	parts := a.failedOver()
	if !a.st.Lost {
		moved := a.failedOverOrComplete()
		for _, t := range a.idle {
			moved = append(moved, t.parts[0])
		}
		for _, text := range confignote.SyncWarnings(a.s.View, moved) {
			if err := a.failUnlessForced(a.force, problem.Text{Words: text}); err != nil {
				return err
			}
		}
	}
	a.Warnings = append(a.Warnings, confignote.Await(ctx, a.s.View, parts)...)
	return ctx.Err()
}
