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

// Attached is the state of a topic that has no ledger.DetachStep.
const Attached ledger.DetachStep = "attached"

// Report says where a topic stands.
type Report struct {
	Topic string            `json:"topic"`
	State ledger.DetachStep `json:"state"`
	// Keeps says that the topic leaves with its offsets, so that no client has to stop.
	Keeps bool `json:"keeps_offsets"`
	// Unfinished says that a command is at work on the topic, or has been interrupted.
	Unfinished bool `json:"unfinished,omitempty"`
	// SameFrom holds, by partition, the offset from which a detached topic that keeps its offsets has the same ones at
	// the brokers. It is 0 if all are the same.
	SameFrom []int64 `json:"same_from,omitempty"`
	// Jumps says that such a topic's records from before the detach have other offsets at the brokers, in some partition.
	Jumps bool `json:"offsets_jump,omitempty"`
	// Waits name the partitions of such a topic in which an offset that is stored outside of groups may not hold yet.
	Waits []Wait `json:"waits,omitempty"`
	// GroupWaits name the groups that could skip records at the brokers, after either kind of detach.
	GroupWaits []GroupWait `json:"group_waits,omitempty"`
	// Same says whether readers at the brokers get exactly the records that Lockstep shows. It is nil if the log was
	// not read.
	Same        *bool        `json:"same"`
	Differences []Difference `json:"differences"`
	// RewriteBytes is the size of the batches that a rewrite would copy.
	RewriteBytes int64  `json:"rewrite_bytes,omitempty"`
	Groups       []Move `json:"groups"`
	// Obstacles keep the command from doing its work. Each says what to do.
	Obstacles []string `json:"obstacles"`
	// Commands are those that the obstacles name.
	Commands problem.Commands `json:"commands,omitempty"`
	// Warnings don't keep it from its work.
	Warnings []string `json:"warnings,omitempty"`

	groups   []group
	surveys  []*survey
	unstored []Move
}

func (r *Report) object(format string, a ...any) {
	r.Obstacles = append(r.Obstacles, r.Commands.Sprintf(format, a...))
}

// Ready reports whether none of the topics has an obstacle.
func Ready(reports []*Report) bool {
	return !slices.ContainsFunc(reports, func(r *Report) bool { return len(r.Obstacles) > 0 })
}

// eachTopic calls f for the topics that have no obstacle. An error becomes its topic's obstacle, and the others go on.
func eachTopic(ctx context.Context, reports []*Report, f func(context.Context, *Report) error) error {
	_ = inParallel(ctx, unhindered(reports), func(ctx context.Context, _ int, r *Report) error {
		if err := f(ctx, r); err != nil {
			r.object("%v", err)
		}
		return nil
	})
	return context.Cause(ctx)
}

func unhindered(reports []*Report) []*Report {
	return slices.DeleteFunc(slices.Clone(reports), func(r *Report) bool { return len(r.Obstacles) > 0 })
}

// reports reads the topics' states, and the groups of those for which wanted returns true.
func (s *Session) reports(ctx context.Context, topics []string, wanted func(*Report) bool) (out []*Report, err error) {
	for _, topic := range topics {
		r := &Report{Topic: topic, Differences: []Difference{}, Groups: []Move{}, Obstacles: []string{}}
		s.look(r)
		out = append(out, r)
	}
	if err := eachTopic(ctx, out, s.find); err != nil {
		return nil, err
	}
	for {
		var asked []string
		for _, r := range unhindered(out) {
			if wanted(r) {
				asked = append(asked, r.Topic)
			}
		}
		groups, err := s.groups(ctx, asked)
		if bad, ok := errors.AsType[*offsetError](err); ok && slices.Contains(asked, bad.topic) {
			out[slices.Index(topics, bad.topic)].object("%v", err)
			continue
		}
		for _, r := range out {
			r.groups = groups[r.Topic]
		}
		return out, err
	}
}

// find reads a topic's stored moves, and fails unless the ledger describes the topic that the brokers have.
func (s *Session) find(ctx context.Context, r *Report) error {
	for _, p := range s.partitionsOf(r.Topic) {
		if p.Err != nil {
			return p.Err
		}
	}
	moves, err := s.moves(r.Topic)
	if err != nil {
		return err
	}
	r.Groups = moves
	t, err := s.describe(ctx, r.Topic)
	deleted := errors.Is(err, kerr.UnknownTopicOrPartition)
	if deleted || (err == nil && ledger.ID(t.ID) != s.view.TopicIDs(r.Topic).Own) {
		// The topic was deleted at the brokers. If it was created again, its id differs from Own, the id that the ledger has for the
		// destination's topic. The ledger's offsets would then be applied to another log.
		return errors.New("the brokers don't have the topic that the ledger describes: leave it out of the selection")
	}
	return err
}

// look notes where a topic stands in the ledger.
func (s *Session) look(r *Report) {
	d := s.view.Detachment(r.Topic)
	r.State = s.state(r.Topic)
	r.Unfinished = d.Unfinished()
	r.SameFrom = d.SameOffsetsFrom
	r.Keeps = s.keepsOffsets(r.Topic, d)
	if d.SameOffsetsFrom != nil {
		r.Jumps = slices.ContainsFunc(d.SameOffsetsFrom, func(level int64) bool { return level > 0 })
	}
}

// keepsOffsets reports whether clients can go on at the brokers with the offsets that they have seen through Lockstep. Otherwise the
// detach must translate their groups' offsets. d says how far an earlier detach of the topic has come.
func (s *Session) keepsOffsets(topic string, d ledger.Detachment) bool {
	switch {
	case d.KeepsOffsets():
		// An earlier command has begun or finished a detach that keeps them.
		return true
	case d.Step != "":
		// An earlier command has begun or finished a detach that doesn't keep them.
		return false
	case !s.view.FilledForDetach(topic):
		// The topic was not filled to the source's offsets before it was mirrored, so the brokers' offsets may be lower than the
		// clients'.
		return false
	}
	// The topic can keep its offsets, unless the operator asks to translate them, or to rewrite the log without its hidden records.
	return !s.o.Translate && !s.o.Rewrite
}

func (s *Session) state(topic string) ledger.DetachStep {
	return cmp.Or(s.view.Detachment(topic).Step, Attached)
}

// Check reads topics and their groups, and changes nothing. The obstacles are those for Detach with the same options.
func (s *Session) Check(ctx context.Context, topics ...string) ([]*Report, error) {
	return s.checkAll(ctx, topics, s.o.Rewrite)
}

func (s *Session) checkAll(ctx context.Context, topics []string, rewrite bool) ([]*Report, error) {
	reports, err := s.reports(ctx, topics, func(r *Report) bool { return r.State != ledger.Detached || !r.Keeps || r.Jumps })
	if err != nil {
		return nil, err
	}
	return reports, eachTopic(ctx, reports, func(ctx context.Context, r *Report) error { return s.check(ctx, r, rewrite) })
}

func (s *Session) check(ctx context.Context, r *Report, rewrite bool) error {
	topic := r.Topic
	groups := r.groups
	parts := s.partitionsOf(r.Topic)
	if i := slices.IndexFunc(parts, func(p *ledger.Partition) bool { return !stopped(p) }); i >= 0 {
		r.object("partition %d is not STOPPED: run %s first", parts[i].Partition, problem.Run("failover --topic", topic))
	}
	if len(r.Obstacles) > 0 {
		return nil
	}
	if r.Keeps && r.State == ledger.Detached {
		return s.checkMoved(ctx, r)
	}
	conf, err := s.configs(ctx, topic)
	if err != nil {
		return err
	}
	if r.Keeps {
		return s.checkLevel(ctx, r, parts, conf)
	}
	begun := len(r.Groups) > 0 || r.State == ledger.Detached
	var offsets map[int32][]*Offset
	if r.State != ledger.Detached { // a group without a move has begun at the brokers
		offsets = r.plan(groups)
	}
	if err := s.surveyAll(ctx, r, parts, offsets, conf); err != nil {
		return err
	}
	rewrite = rewrite && !*r.Same
	r.findGroupWaitsInMoves(rewrite)
	// Reattaching means that an undo was interrupted, and it must be finished first. A rewrite copies the visible records to new
	// offsets, so groups whose offsets an earlier detach has begun to translate would point at the wrong records.
	if r.State == ledger.Reattaching || (rewrite && begun) {
		r.object("its groups were translated for the log as it is: run %s first", problem.Run("detach --undo --topic", topic))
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
	case r.State == ledger.Rewriting: // the operator has decided already
	case rewrite:
		s.checkConfigs(ctx, r, conf)
		s.checkRewrite(r, groups)
	case !s.o.AsIs && !*r.Same:
		r.checkReaders(conf, groups)
	}
	return nil
}

// plan adds a move for each group that has no stored one, and returns their offsets by partition.
func (r *Report) plan(groups []group) map[int32][]*Offset {
	byPartition := map[int32][]*Offset{}
	for _, g := range groups {
		if g.share() || slices.ContainsFunc(r.Groups, func(m Move) bool { return m.Group == g.Group }) {
			continue
		}
		m := Move{Group: g.Group}
		for _, p := range slices.Sorted(maps.Keys(g.offsets)) {
			o := &Offset{Partition: p, Old: g.offsets[p].At, OldEpoch: g.offsets[p].LeaderEpoch}
			m.Offsets = append(m.Offsets, o)
			byPartition[p] = append(byPartition[p], o)
		}
		r.unstored = append(r.unstored, m)
	}
	r.Groups = append(r.Groups, r.unstored...)
	slices.SortFunc(r.Groups, func(a, b Move) int { return cmp.Compare(a.Group, b.Group) })
	return byPartition
}

func (s *Session) surveyAll(ctx context.Context, r *Report, parts []*ledger.Partition, offsets map[int32][]*Offset, conf configs) error {
	s.say("%s: reading the log", r.Topic)
	r.surveys = make([]*survey, len(parts))
	err := inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) error {
		if int(p.Partition) != i {
			return fmt.Errorf("the ledger has no record of %s", partkey.Of(p.Topic, int32(i)))
		}
		l, err := s.open(ctx, p.Topic, p.Partition)
		switch {
		case err != nil:
		case r.Keeps:
			r.surveys[i], err = l.surveyBehindFront(ctx, offsets[p.Partition], conf)
		default:
			r.surveys[i], err = l.survey(ctx, offsets[p.Partition])
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, found := range r.surveys {
		for _, d := range found.differences {
			d.Until = conf.expiry(d.newest)
			r.Differences = append(r.Differences, d)
		}
		if found.differsFrom(found.firstLive) {
			r.RewriteBytes += found.bytes
		}
	}
	r.Same = new(len(r.Differences) == 0)
	return nil
}

// checkInstances objects to instances of other releases. An earlier one ignores the note that closes the topic, and
// would read the brokers' offsets as the source's.
func (s *Session) checkInstances(r *Report) {
	now := time.Now()
	own := version.Release(version.String())
	for _, i := range s.view.Instances() {
		serves := now.Before(i.ServesUntil.Add(timing.LateWrite))
		if serves && (i.Release() != own || !ledger.AllSupportMoves([]*ledger.Instance{i}, now)) {
			r.object("instance %q runs another release (%s) than this command (%s): use one release for both", i.ID, i.Release(), own)
		}
	}
}

func (r *Report) checkMembers(groups []group) {
	for _, g := range groups {
		if g.active() {
			r.object("group %s has members: stop its consumers; one that doesn't leave stays a member for its session timeout",
				problem.Quoted(g.Group))
		}
	}
}

// checkOffsets objects to offsets whose next record is in doubt.
func (s *Session) checkOffsets(r *Report) {
	for _, m := range r.unstored {
		for _, o := range m.Offsets {
			l := r.surveys[o.Partition]
			end := l.Log.NativeEnd(l.end)
			_, epochEnd := l.Log.EndOffsetFor(o.OldEpoch, end)
			switch {
			case o.Old > end:
				r.object("group %s stands at %d in partition %d, above the end at %d: "+
					"reset it through Lockstep, or name it in --skip-group if it reads at the brokers already",
					problem.Quoted(m.Group), o.Old, o.Partition, end)
			case epochEnd >= 0 && o.Old > epochEnd && !s.o.IgnoreEpochs:
				r.object("group %s stands at %d in partition %d, but its leader epoch %d ends at %d, so it may have read records that were cut: "+
					"let it read and commit through Lockstep, or add --ignore-epochs if its client commits outdated epochs",
					problem.Quoted(m.Group), o.Old, o.Partition, o.OldEpoch, epochEnd)
			}
		}
	}
	for _, l := range r.surveys {
		report, err := groupreport.ReportNote.Get(s.view, l.Key())
		if err != nil {
			r.object("it is not known whether all groups have their offsets in partition %d (%v): run %s",
				l.Partition, err, problem.Run("groups sync --topic", l.Topic))
		}
		if !report.Describes(&l.Log) {
			continue
		}
		for _, o := range report.Behind {
			if o.Pending && !slices.Contains(s.o.SkipGroups, o.Group) {
				r.object("group %s still lacks its offset from the source in partition %d: run %s",
					problem.Quoted(o.Group), l.Partition, problem.Run("groups sync --topic", l.Topic))
			}
		}
	}
}

func (s *Session) checkRewrite(r *Report, groups []group) {
	for _, g := range groups {
		if g.share() {
			r.object("share group %s would get every record again after a rewrite: name it in --skip-group, and reset it afterwards",
				problem.Quoted(g.Group))
		}
	}
	if !s.o.DiscardHidden && slices.ContainsFunc(r.Differences, func(d Difference) bool { return d.Kind == Cut }) {
		r.object("a rewrite deletes the records of the kind %q, of which there is no copy: save them with %s, "+
			"or at the brokers if they were written there, and add --discard-hidden", Cut, problem.Run("diverged export --topic", r.Topic))
	}
}

// checkReaders objects if a reader is known to meet a difference.
func (r *Report) checkReaders(conf configs, groups []group) {
	const remedy = "add --rewrite to remove the differences, or --as-is to accept them"
	if conf.policy("compact") {
		r.object("the topic is compacted, so its readers begin at the start: %s", remedy)
		return
	}
	for _, m := range r.unstored {
		if i := slices.IndexFunc(m.Offsets, func(o *Offset) bool { return r.surveys[o.Partition].differsFrom(o.New) }); i >= 0 {
			r.object("group %s has not passed the differences in partition %d: let it read on through Lockstep, or %s",
				problem.Quoted(m.Group), m.Offsets[i].Partition, remedy)
		}
	}
	for _, g := range groups {
		for p, found := range r.surveys {
			if start, ok := g.starts[int32(p)]; ok && found.differsFrom(start.At) {
				r.object("share group %s has not passed the differences in partition %d: "+
					"let it read on through Lockstep, or add --as-is to accept them",
					problem.Quoted(g.Group), p)
				break
			}
		}
	}
}
