package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// Attached is the state of a topic whose detach has not begun. The ledger has no ledger.DetachStep for such a topic.
const Attached ledger.DetachStep = "attached"

// Report is the result of `lockstep detach` for one topic. It says how far the detach has come, what prevents it, and what will change for
// clients that move to the brokers.
type Report struct {
	Topic string            `json:"topic"`
	State ledger.DetachStep `json:"state"`
	// KeepsOffsets means that clients can go on at the brokers with the offsets that they have through Lockstep. So no client has to be
	// shut down.
	KeepsOffsets bool `json:"keeps_offsets"`
	// Unfinished means that a detach command is working on the topic, or was interrupted.
	Unfinished bool `json:"unfinished,omitempty"`
	// SameFrom holds, by partition, the first offset that is the same through Lockstep and at the brokers. An entry is 0 if all offsets are
	// the same. SameFrom is set only for a topic that has been detached with the same offsets.
	SameFrom []int64 `json:"same_from,omitempty"`
	// Jumps means that, in some partition, the detach moves clients' offsets forward to equal the brokers' offsets. Newer records then have
	// one offset everywhere, but older records have a different offset at the brokers than through Lockstep. Jumps is set only if
	// KeepsOffsets is set.
	Jumps bool `json:"offsets_jump,omitempty"`
	// Waits lists the partitions in which an application may still have stored an offset from before the detach. The brokers number the
	// older records differently, so applications that store their own offsets must stay on Lockstep for now. Waits is set only if
	// KeepsOffsets is set.
	Waits []PartitionWait `json:"waits,omitempty"`
	// GroupWaits lists the groups that could skip records if they moved to the brokers. It is set whether or not the topic keeps its
	// offsets.
	GroupWaits []GroupWait `json:"group_waits,omitempty"`
	// Same says whether consumers get exactly the same records at the brokers as through Lockstep. It is nil if the log was not read.
	Same        *bool        `json:"same"`
	Differences []Difference `json:"differences"`
	// RewriteBytes is the size of the batches that a rewrite would copy.
	RewriteBytes int64         `json:"rewrite_bytes,omitempty"`
	Groups       []Translation `json:"groups"`
	// Obstacles are the problems that prevent the command for this topic. Each message says what the operator should do.
	Obstacles []string `json:"obstacles"`
	// Commands are the commands that the messages in Obstacles suggest.
	Commands problem.Commands `json:"commands,omitempty"`
	// Warnings are problems that don't prevent the command.
	Warnings []string `json:"warnings,omitempty"`

	groups   []group
	scans    []*logScan
	unstored []Translation
}

func (r *Report) addObstacle(format string, a ...any) {
	r.Obstacles = append(r.Obstacles, r.Commands.Sprintf(format, a...))
}

// Ready reports whether none of the topics has an obstacle.
func Ready(reports []*Report) bool {
	return !slices.ContainsFunc(reports, func(r *Report) bool { return len(r.Obstacles) > 0 })
}

// eachTopic calls f for each topic that has no obstacle. An error from f is added to that topic's obstacles, and doesn't affect the other
// topics.
func eachTopic(ctx context.Context, reports []*Report, f func(context.Context, *Report) error) error {
	_ = inParallel(ctx, withoutObstacles(reports), func(ctx context.Context, _ int, r *Report) error {
		if err := f(ctx, r); err != nil {
			r.addObstacle("%v", err)
		}
		return nil
	})
	return context.Cause(ctx)
}

func withoutObstacles(reports []*Report) []*Report {
	return slices.DeleteFunc(slices.Clone(reports), func(r *Report) bool { return len(r.Obstacles) > 0 })
}

// newReports returns a report with the detach state of each topic. If wanted returns true for a report, newReports also reads that topic's
// consumer groups.
func (s *Session) newReports(ctx context.Context, topics []string, wanted func(*Report) bool) (out []*Report, err error) {
	for _, topic := range topics {
		r := &Report{Topic: topic, Differences: []Difference{}, Groups: []Translation{}, Obstacles: []string{}}
		s.readState(r)
		out = append(out, r)
	}
	if err := eachTopic(ctx, out, s.loadTopic); err != nil {
		return nil, err
	}
	for {
		var asked []string
		for _, r := range withoutObstacles(out) {
			if wanted(r) {
				asked = append(asked, r.Topic)
			}
		}
		groups, err := s.groups(ctx, asked)
		if bad, ok := errors.AsType[*offsetError](err); ok && slices.Contains(asked, bad.topic) {
			out[slices.Index(topics, bad.topic)].addObstacle("%v", err)
			continue
		}
		for _, r := range out {
			r.groups = groups[r.Topic]
		}
		return out, err
	}
}

// loadTopic reads the translations of the groups' offsets from the ledger into r.Groups. It fails if the brokers no longer have the topic
// that the ledger describes.
func (s *Session) loadTopic(ctx context.Context, r *Report) error {
	for _, p := range s.partitionsOf(r.Topic) {
		if p.Err != nil {
			return p.Err
		}
	}
	stored, err := s.translations(r.Topic)
	if err != nil {
		return err
	}
	r.Groups = stored
	t, err := s.describe(ctx, r.Topic)
	deleted := errors.Is(err, kerr.UnknownTopicOrPartition)
	if deleted || (err == nil && ledger.ID(t.ID) != s.view.TopicIDs(r.Topic).Own) {
		// The topic was deleted at the brokers. If it was created again, its id differs from the id in the ledger (Own). The ledger's
		// offsets must not be applied to the new topic's log.
		return errors.New("the brokers don't have the topic that the ledger describes: leave it out of the selection")
	}
	return err
}

// readState copies the topic's detach state from the ledger into r.
func (s *Session) readState(r *Report) {
	d := s.view.Detachment(r.Topic)
	r.State = s.state(r.Topic)
	r.Unfinished = d.Unfinished()
	r.SameFrom = d.SameOffsetsFrom
	r.KeepsOffsets = s.keepsOffsets(r.Topic, d)
	if d.SameOffsetsFrom != nil {
		r.Jumps = slices.ContainsFunc(d.SameOffsetsFrom, func(level int64) bool { return level > 0 })
	}
}

// keepsOffsets reports whether clients can continue at the brokers with the offsets that they have seen through Lockstep. If they can't,
// the detach must translate their groups' offsets. d is the topic's detach state in the ledger.
func (s *Session) keepsOffsets(topic string, d ledger.Detachment) bool {
	switch {
	case d.KeepsOffsets():
		// An earlier command has begun or finished a detach that keeps the offsets.
		return true
	case d.Step != "":
		// An earlier command has begun or finished a detach that translates the offsets.
		return false
	case !s.view.FilledForDetach(topic):
		// The topic was not filled up to the source's offsets before it was mirrored. So the brokers' offsets may be lower than the offsets
		// that clients see.
		return false
	}
	// The topic keeps its offsets, unless the operator has given --translate or --rewrite.
	return !s.o.Translate && !s.o.Rewrite
}

func (s *Session) state(topic string) ledger.DetachStep {
	return cmp.Or(s.view.Detachment(topic).Step, Attached)
}

// Check reads the topics and their groups, and changes nothing. Its reports list the obstacles that Detach would meet with the same
// options.
func (s *Session) Check(ctx context.Context, topics ...string) ([]*Report, error) {
	return s.checkAll(ctx, topics, s.o.Rewrite)
}

func (s *Session) checkAll(ctx context.Context, topics []string, rewrite bool) ([]*Report, error) {
	reports, err := s.newReports(ctx, topics, func(r *Report) bool { return r.State != ledger.Detached || !r.KeepsOffsets || r.Jumps })
	if err != nil {
		return nil, err
	}
	return reports, eachTopic(ctx, reports, func(ctx context.Context, r *Report) error { return s.check(ctx, r, rewrite) })
}

func (s *Session) check(ctx context.Context, r *Report, rewrite bool) error {
	topic := r.Topic
	groups := r.groups
	parts := s.partitionsOf(r.Topic)
	if i := slices.IndexFunc(parts, func(p *ledger.Partition) bool { return !isStopped(p) }); i >= 0 {
		r.addObstacle("partition %d is not STOPPED: run %s first", parts[i].Partition, problem.Run("failover --topic", topic))
	}
	if len(r.Obstacles) > 0 {
		return nil
	}
	if r.KeepsOffsets && r.State == ledger.Detached {
		return s.checkDetached(ctx, r)
	}
	conf, err := s.configs(ctx, topic)
	if err != nil {
		return err
	}
	r.warnOfMergedBacklogs(parts)
	if r.KeepsOffsets {
		return s.checkLevel(ctx, r, parts, conf)
	}
	begun := len(r.Groups) > 0 || r.State == ledger.Detached
	var offsets map[int32][]*Offset
	if r.State != ledger.Detached {
		// After the detach, groups commit the brokers' own offsets, so there is nothing more to translate.
		offsets = r.planTranslations(groups)
	}
	if err := s.scanAll(ctx, r, parts, offsets, conf); err != nil {
		return err
	}
	rewrite = rewrite && !*r.Same
	r.findGroupWaitsTranslated(rewrite)
	// Refuse the detach in two cases. First, an undo was interrupted (Reattaching), and must be finished. Second, the log is to be
	// rewritten without its hidden records, but an earlier detach has begun to translate the groups' offsets. The rewrite would move the
	// records to new offsets, so the translated offsets would be wrong.
	if r.State == ledger.Reattaching || (rewrite && begun) {
		r.addObstacle("its groups were translated for the log as it is: run %s first", problem.Run("detach --undo --topic", topic))
	}
	if r.State == ledger.Detached {
		return nil
	}
	s.checkInstances(r)
	r.checkMembers(groups)
	s.checkOffsets(r)
	if err := s.checkRights(ctx, r, rewrite || r.State == ledger.Rewriting); err != nil {
		return err
	}
	switch {
	case r.State == ledger.Rewriting: // the operator chose the rewrite in an earlier command
	case rewrite:
		s.checkConfigs(ctx, r, conf)
		s.checkRewrite(r, groups)
	case !s.o.AsIs && !*r.Same:
		r.checkReaders(conf, groups)
	}
	return nil
}

// planTranslations prepares to convert the groups' committed offsets to the brokers' offsets. It adds an entry to r.Groups for each
// consumer group that has none yet. It returns the offsets of these entries by partition, so that the caller can fill in the brokers'
// offset (Offset.New).
func (r *Report) planTranslations(groups []group) map[int32][]*Offset {
	byPartition := map[int32][]*Offset{}
	for _, g := range groups {
		if g.isShareGroup() || slices.ContainsFunc(r.Groups, func(m Translation) bool { return m.Group == g.Group }) {
			continue
		}
		m := Translation{Group: g.Group}
		for _, p := range slices.Sorted(maps.Keys(g.offsets)) {
			o := &Offset{Partition: p, Old: g.offsets[p].At, OldEpoch: g.offsets[p].LeaderEpoch}
			m.Offsets = append(m.Offsets, o)
			byPartition[p] = append(byPartition[p], o)
		}
		r.unstored = append(r.unstored, m)
	}
	r.Groups = append(r.Groups, r.unstored...)
	slices.SortFunc(r.Groups, func(a, b Translation) int { return cmp.Compare(a.Group, b.Group) })
	return byPartition
}

func (s *Session) scanAll(ctx context.Context, r *Report, parts []*ledger.Partition, offsets map[int32][]*Offset, conf configs) error {
	s.reportProgress("%s: reading the log", r.Topic)
	r.scans = make([]*logScan, len(parts))
	err := inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) error {
		if int(p.Partition) != i {
			return fmt.Errorf("the ledger has no record of %s", partkey.Of(p.Topic, int32(i)))
		}
		l, err := s.open(ctx, p.Topic, p.Partition)
		switch {
		case err != nil:
		case r.KeepsOffsets:
			r.scans[i], err = l.scanAfterPrefix(ctx, offsets[p.Partition], conf)
		default:
			r.scans[i], err = l.scan(ctx, offsets[p.Partition])
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, found := range r.scans {
		for _, d := range found.differences {
			d.Until = conf.expiry(d.newest)
			r.Differences = append(r.Differences, d)
		}
		if found.differsFrom(found.firstVisibleP) {
			r.RewriteBytes += found.bytes
		}
	}
	r.Same = new(len(r.Differences) == 0)
	return nil
}

// checkInstances adds an obstacle for each instance that runs a different release than this command. An earlier release would keep serving
// the detached topic, because it ignores the detach's note in the ledger. It would also mistake the brokers' offsets for the source's.
func (s *Session) checkInstances(r *Report) {
	now := time.Now()
	own := version.Release(version.String())
	for _, i := range s.view.Instances() {
		serves := now.Before(i.ServesUntil.Add(timing.LateWrite))
		if serves && (i.Release() != own || !ledger.AllSupportMoves([]*ledger.Instance{i}, now)) {
			r.addObstacle("instance %q runs another release (%s) than this command (%s): use one release for both", i.ID, i.Release(), own)
		}
	}
}

func (r *Report) checkMembers(groups []group) {
	for _, g := range groups {
		if g.hasMembers() {
			r.addObstacle("group %s has members: stop its consumers; one that doesn't leave stays a member for its session timeout",
				problem.Quoted(g.Group))
		}
	}
}

// checkOffsets refuses the detach, in r.Obstacles, if a group's committed offset can't be converted safely to the brokers' offset. That is
// so in three cases:
//   - The offset lies beyond the end of the log.
//   - The offset lies beyond the end of its leader epoch.
//   - The mirror has yet to copy the group's offset from the source.
func (s *Session) checkOffsets(r *Report) {
	for _, m := range r.unstored {
		for _, o := range m.Offsets {
			l := r.scans[o.Partition]
			end := l.Log.NativeEnd(l.end)
			_, epochEnd := l.Log.EndOffsetFor(o.OldEpoch, end)
			switch {
			case o.Old > end:
				r.addObstacle("group %s stands at %d in partition %d, above the end at %d: "+
					"reset it through Lockstep, or name it in --skip-group if it reads at the brokers already",
					problem.Quoted(m.Group), o.Old, o.Partition, end)
			case epochEnd >= 0 && o.Old > epochEnd && !s.o.IgnoreEpochs:
				r.addObstacle("group %s stands at %d in partition %d, but its leader epoch %d ends at %d, so it may have read diverged records: "+
					"let it read and commit through Lockstep, or add --ignore-epochs if its client commits outdated epochs",
					problem.Quoted(m.Group), o.Old, o.Partition, o.OldEpoch, epochEnd)
			}
		}
	}
	for _, l := range r.scans {
		report, err := groupreport.ReportNote.Get(s.view, l.Key())
		if err != nil {
			r.addObstacle("it is not known whether all groups have their offsets in partition %d (%v): run %s",
				l.Partition, err, problem.Run("groups sync --topic", l.Topic))
		}
		if !report.Describes(&l.Log) {
			continue
		}
		for _, o := range report.Behind {
			if o.Pending && !slices.Contains(s.o.SkipGroups, o.Group) {
				r.addObstacle("group %s still lacks its offset from the source in partition %d: run %s",
					problem.Quoted(o.Group), l.Partition, problem.Run("groups sync --topic", l.Topic))
			}
		}
	}
}

func (s *Session) checkRewrite(r *Report, groups []group) {
	for _, g := range groups {
		if g.isShareGroup() {
			r.addObstacle("share group %s would get every record again after a rewrite: name it in --skip-group, and reset it afterwards",
				problem.Quoted(g.Group))
		}
	}
	if !s.o.DiscardHidden && slices.ContainsFunc(r.Differences, func(d Difference) bool { return d.Kind == Diverged }) {
		r.addObstacle("a rewrite deletes the records of the kind %q, of which there is no copy: save them with %s, "+
			"or at the brokers if they were written there, and add --discard-hidden",
			Diverged, problem.Run("diverged export --topic", r.Topic))
	}
}

// checkReaders refuses the detach, in r.Obstacles, if a consumer that bypasses Lockstep is certain to notice a change. For example, the
// consumer would get records that Lockstep hides.
func (r *Report) checkReaders(conf configs, groups []group) {
	const remedy = "add --rewrite to remove the differences, or --as-is to accept them"
	if conf.hasPolicy("compact") {
		r.addObstacle("the topic is compacted, so its readers begin at the start: %s", remedy)
		return
	}
	for _, m := range r.unstored {
		if i := slices.IndexFunc(m.Offsets, func(o *Offset) bool { return r.scans[o.Partition].differsFrom(o.New) }); i >= 0 {
			r.addObstacle("group %s has not passed the differences in partition %d: let it read on through Lockstep, or %s",
				problem.Quoted(m.Group), m.Offsets[i].Partition, remedy)
		}
	}
	for _, g := range groups {
		for p, found := range r.scans {
			if start, ok := g.starts[int32(p)]; ok && found.differsFrom(start.At) {
				r.addObstacle("share group %s has not passed the differences in partition %d: "+
					"let it read on through Lockstep, or add --as-is to accept them",
					problem.Quoted(g.Group), p)
				break
			}
		}
	}
}
