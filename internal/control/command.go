package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Verb names an operator's action.
type Verb string

// These verbs change the state of partitions or mirrors.
const (
	Start   Verb = "start"
	Stop    Verb = "stop"
	Pause   Verb = "pause"
	Resume  Verb = "resume"
	Recover Verb = "recover"
	Delete  Verb = "delete"
)

// goals maps each verb to the state that it leads to.
var goals = map[Verb]ledger.State{
	Start: epoch.StateMirroring, Stop: epoch.StateStopped, Pause: epoch.StatePaused, Resume: epoch.StateMirroring,
	Recover: "", Delete: epoch.StateStopped,
}

// Request is one verb on a selection.
type Request struct {
	Verb Verb `json:"verb"`
	Selection
	DiscardLocal bool `json:"discard_local,omitempty"` // start, recover: drop what the source lacks
	// Now makes a stop skip catching up with the source.
	Now bool `json:"now,omitempty"`
	// WaitMillis is how long to wait for the verb to finish. With 0, the request only stores the commands.
	WaitMillis int `json:"wait_ms,omitempty"`
	// Poll continues to wait for an earlier request, and gives no new command.
	Poll bool   `json:"poll,omitempty"`
	By   string `json:"by,omitempty"` // the requester, which is stored in the ledger
}

func (r Request) by() ledger.Origin { return ledger.Origin{Verb: string(r.Verb), Who: r.By} }

func (r Request) wait() time.Duration {
	return time.Duration(min(max(r.WaitMillis, 0), int(MaxWait.Milliseconds()))) * time.Millisecond
}

// Result reports a verb's progress.
type Result struct {
	Verb        Verb         `json:"verb"`
	Done        bool         `json:"done"`
	Failed      bool         `json:"failed"` // at least one partition can't finish without the operator
	Partitions  []Outcome    `json:"partitions"`
	*StopReport              // only of a stop
	Groups      *GroupReport `json:"groups,omitempty"` // only of a stop that is done
}

// Outcome is one partition's part of a Result.
type Outcome struct {
	Partition
	Outcome string  `json:"outcome"` // done, waiting, failed
	Text    string  `json:"text,omitempty"`
	Verdict *Report `json:"report,omitempty"` // only of a stop that is done
}

// These are the values of Outcome.Outcome.
const (
	OutcomeDone    = "done"
	OutcomeWaiting = "waiting"
	OutcomeFailed  = "failed"
)

// MaxWait bounds [Request.WaitMillis].
const MaxWait = 25 * time.Second

// Command carries out a verb. Any error is an [*Error]. Some commands may have been stored before it, and repeating the
// request stores the rest.
func (s *Service) Command(ctx context.Context, r Request) (*Result, error) {
	if _, ok := goals[r.Verb]; !ok {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("unknown verb %q", r.Verb),
			Remedy: "verbs are start, stop, pause, resume, recover, delete",
		}
	}
	if r.DiscardLocal && r.Verb != Start && r.Verb != Recover {
		return nil, &Error{Kind: BadRequest, Cause: "discard_local goes with start and recover only", Remedy: "leave it out"}
	}
	if r.Now && r.Verb != Stop {
		return nil, &Error{Kind: BadRequest, Cause: "now goes with stop only", Remedy: "leave it out"}
	}

	switch r.Verb {
	case Stop:
		return s.stop(ctx, r)
	case Delete:
		return s.delete(ctx, r)
	}

	r = s.named(r)
	s.awaitEndings(ctx, r)
	found, err := s.selected(ctx, r)
	if err != nil {
		return nil, err
	}
	found = r.concerned(found)
	if err := s.allowed(r, found); err != nil {
		return nil, err
	}

	seqs := map[string]int64{}
	if !r.Poll {
		if err := s.revive(ctx, r, found); err != nil {
			return nil, err
		}
		if err := s.acceptLosses(ctx, r, found); err != nil {
			return nil, err
		}
		seqs, err = s.write(ctx, r, r.withoutBroken(found), s.o.Now())
		if err != nil {
			return nil, err
		}
	}

	// A poll does this too, because a deletion that was noticed meanwhile has removed the commands.
	if err := s.recall(ctx, r); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, r.wait())
	defer cancel()
	return s.await(ctx, r, found, seqs), nil
}

// unknown returns a function that lists the partitions of a destination topic that the ledger lacks. That lets a
// configured mirror take over such a topic with start --discard-local. For other verbs it returns nil.
func (s *Service) unknown(ctx context.Context, r Request) func(string) ([]*ledger.Partition, error) {
	twoSites := s.o.Left != nil
	switch {
	case r.Verb != Start:
		return nil
	case r.Mirror == "" && !twoSites:
		// The request names no mirror to take the topic over, and there is no second site whose ledger could name one.
		return nil
	case s.o.PartitionCount == nil:
		// This service has no way to look a topic up on the destination.
		return nil
	}
	return func(topic string) ([]*ledger.Partition, error) {
		if s.taker(r, topic) == "" {
			return nil, nil
		}
		n, err := s.o.PartitionCount(ctx, topic)
		if err != nil {
			return nil, &Error{
				Kind:   Unavailable,
				Cause:  fmt.Sprintf("topic %s can't be looked up on the destination: %v", topic, err),
				Remedy: "run it again",
			}
		}
		// The note of a deletion counts only while the topic is absent. A later topic of that name may have other partitions.
		if n == 0 && !r.DiscardLocal {
			return s.retired(Selection{Mirror: r.Mirror, Topics: []string{topic}}), nil
		}
		var out []*ledger.Partition
		for p := range n {
			out = append(out, &ledger.Partition{Topic: topic, Partition: p, Command: s.o.View.Command(topic, p)})
		}
		return out, nil
	}
}

// begun reports whether the partition's newest command comes from this verb and is still pending or in effect. A verb stores a
// command in the ledger for each partition. The partition's owner, the instance that mirrors it, handles the command, and stores its
// sequence number and the new state in the partition's ledger record.
func begun(v Verb, p *ledger.Partition) bool {
	c := p.Command
	if c == nil || c.By.Verb != string(v) {
		return false
	}
	if p.Record == nil || c.Seq > p.Record.CommandSeq {
		// No owner is known to have handled the command.
		return true
	}
	// The owner has handled it. It is in effect if the partition is to reach the verb's goal, and a recover has no goal.
	return v == Recover || p.Record.Desired == goals[v]
}

// concerned leaves out of a start or a resume the partitions that mirror already, if others of their topic don't: they
// were added meanwhile. A start that names no topics also leaves out whole topics, such as one that was created on the
// other cluster during an outage. Paused partitions follow too, so they stay as they are. A selection with nothing to do stays whole.
func (r Request) concerned(found []*ledger.Partition) []*ledger.Partition {
	if r.Verb != Start && r.Verb != Resume {
		return found
	}
	startsAll := r.Verb == Start && len(r.Topics) == 0
	mirrorsAlready := func(p *ledger.Partition) bool {
		st := stateOf(p)
		if r.goesOn(p) {
			// The request repeats a verb that is already at work on this partition, or lets its alignment go on with --discard-local.
			// The partition stays selected in any state, so that the request waits for it and reports its outcome.
			return false
		}
		switch st {
		case epoch.StateMirroring, epoch.StateLogAlignment, epoch.StateEpochFencing:
			return true
		case epoch.StatePaused, epoch.StatePausing:
			// A start that names no topics leaves paused partitions as they are.
			return startsAll
		}
		return false
	}

	mayLeaveOut := map[string]bool{} // by topic
	for _, p := range found {
		mayLeaveOut[p.Topic] = mayLeaveOut[p.Topic] || !mirrorsAlready(p) || startsAll
	}
	rest := slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool { return mayLeaveOut[p.Topic] && mirrorsAlready(p) })
	if len(rest) == 0 {
		return found
	}
	return rest
}

// allowed refuses a verb unless every selected partition is in a suitable state or has already begun that verb. Broken
// partitions refuse it only if nothing else is selected: they say nothing about whether the operator has selected well.
func (s *Service) allowed(r Request, found []*ledger.Partition) error {
	if err := s.switchAllows(r, found); err != nil {
		return err
	}

	var fits func(ledger.State) bool
	var remedy problem.Text
	switch r.Verb {
	case Start:
		fits = func(st ledger.State) bool { return epoch.CanStart(st) }
		remedy = problem.Say("a failback needs every selected partition STOPPED: select less, or run %s first; PAUSED ones go on with %s",
			r.Command("failover"), r.Command("resume"))
	case Pause:
		fits = func(st ledger.State) bool { return epoch.CanPause(st) }
		remedy = problem.Say("pause needs every selected partition MIRRORING: ask %s about those on the way, run %s for FAILED ones, or select less",
			problem.Run("status"), r.Command("recover"))
	case Resume:
		fits = func(st ledger.State) bool { return epoch.CanResume(st) }
		remedy = problem.Say("resume needs every selected partition PAUSED: STOPPED ones take %s", r.Command("failback"))
	case Stop:
		fits = func(st ledger.State) bool { return st != stateUnreadable && st != epoch.StateUnknown }
		remedy.Words = "the ledger entries of these can't be read: see docs/troubleshooting.md, \"The ledger topic is lost or unreadable\""
	default:
		fits = func(st ledger.State) bool { return st != stateUnreadable }
		remedy.Words = "the ledger entries of these can't be read: see docs/troubleshooting.md, \"The ledger topic is lost or unreadable\""
	}

	var bad []string
	brokenOnes := 0 // among bad
	for _, p := range found {
		if st := stateOf(p); !fits(st) && !r.goesOn(p) {
			bad = append(bad, name(p)+" "+string(st))
			if broken(p) {
				brokenOnes++
			}
		}
	}

	// A healthy partition in the wrong state refuses the verb. Broken ones do so only if the verb would have nothing else to act on.
	healthyInWrongState := len(bad) > brokenOnes
	allBroken := brokenOnes > 0 && brokenOnes == len(found)
	if healthyInWrongState || allBroken {
		return &Error{
			Kind: Refused,
			Cause: fmt.Sprintf("%s is refused: of %d selected partitions %d are in a state that does not allow it",
				r.Verb.Name(), len(found), len(bad)),
			Remedy: remedy.Words,
			Named:  remedy.Commands,
			Where:  bad,
		}
	}
	return nil
}

// needed reports whether the partition needs a new command. It needs none if it has reached the verb's goal, or if the
// same command is under way.
func (r Request) needed(p *ledger.Partition) bool {
	c := p.Command
	if p.Record == nil {
		// There is no state to go by, so only a stored command that asks for the same makes a new one needless.
		return c == nil || c.By.Verb != string(r.Verb) || c.DiscardLocal != r.DiscardLocal
	}

	if p.Pending() && r.Verb == Recover && c.Desired != "" {
		// A partition has only one command, so a recover would make it lose the goal of the pending one.
		return false
	}
	if p.Pending() {
		if c.By.Verb != string(r.Verb) || c.DiscardLocal != r.discards(p) {
			// The command that the owner has yet to handle comes from another verb, or differs in whether it may discard records.
			// Without a new command, the owner would carry out that one instead of this request.
			return true
		}
		// The same command is under way. A stop with CatchUp first copies the source's remaining records, so a stop that is to happen
		// now must replace it.
		return r.Now && c.CatchUp
	}

	st := p.Record.State
	if r.Verb == Recover {
		return st == epoch.StateFailed
	}
	switch {
	case st == goals[r.Verb] && p.Record.Desired == goals[r.Verb]:
		// The partition has reached the goal, and is to stay there.
		return false
	case st == epoch.StateFailed:
		// A new command triggers another try.
		return true
	}
	// The partition needs no command if it is on its way to the goal, and its newest command comes from this verb.
	return p.Record.Desired != goals[r.Verb] || c == nil || c.By.Verb != string(r.Verb)
}

// write stores the needed commands and returns their sequence numbers by partition.
func (s *Service) write(ctx context.Context, r Request, found []*ledger.Partition, now time.Time) (map[string]int64, error) {
	seqs := map[string]int64{}
	var cs []ledger.Command
	for _, p := range found {
		if !r.needed(p) {
			continue
		}
		c := ledger.Command{
			Mirror: cmp.Or(mirrorOf(p), s.taker(r, p.Topic)), Topic: p.Topic, Partition: p.Partition, Desired: goals[r.Verb],
			Seq: now.UnixMilli(), Recover: r.Verb == Recover, DiscardLocal: r.discards(p),
			CatchUp: r.Verb == Stop && !r.Now, By: r.by(), At: now.UTC(),
		}
		if s.o.View.WritesBlocked(p) && p.Mark() > 0 {
			// A switch keeps the partition read-only, because its clients write to the other cluster. Without the switch's mark, the
			// partition would take writes while this command waits, and if the command is refused.
			c.By.Mark = p.Mark()
		}
		// The owner ignores a command whose number is not above that of the last one it has handled. The clock alone doesn't ensure
		// a higher number, because an instance whose clock is ahead may have given the earlier commands.
		if p.Record != nil {
			c.Seq = max(c.Seq, p.Record.CommandSeq+1)
		}
		if p.Command != nil {
			c.Seq = max(c.Seq, p.Command.Seq+1)
		}
		seqs[name(p)] = c.Seq
		cs = append(cs, c)
	}

	if err := s.store(ctx, cs); err != nil {
		return nil, &Error{
			Kind:   Unavailable,
			Cause:  fmt.Sprintf("not all commands could be stored in the ledger: %v", err),
			Remedy: "run it again: it goes on with the others",
		}
	}
	return seqs, nil
}

// store writes commands and waits until the view shows them, because a later
// poll knows only the view.
func (s *Service) store(ctx context.Context, cs []ledger.Command) error {
	if err := s.o.Writer.PutCommands(ctx, cs...); err != nil {
		return err
	}
	// The open transaction of an owner that was killed hides them until it is aborted.
	ctx, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	for _, c := range cs {
		if !s.o.View.Until(ctx, func() bool { now := s.o.View.Command(c.Topic, c.Partition); return now != nil && now.Seq >= c.Seq }) {
			return fmt.Errorf("they were written, but could not be read back: %w", ctx.Err())
		}
	}
	return nil
}

// await waits until every partition is done or failed, or ctx ends.
func (s *Service) await(ctx context.Context, r Request, found []*ledger.Partition, seqs map[string]int64) *Result {
	for {
		changed := s.o.View.Changed()
		now := make([]*ledger.Partition, 0, len(found))
		left := 0
		failed := false
		deleted := false // a partition has lost its ledger entry since it was selected
		outs := make([]Outcome, len(found))
		orphans := map[string]string{}
		for i, p := range found {
			cur := s.o.View.Partition(p.Topic, p.Partition)
			if cur == nil {
				// The partition has no ledger entry yet, or its topic was deleted. After a deletion, waiting would not help, and
				// the next poll selects without the topic.
				cur = p
				deleted = deleted || p.Record != nil
			}
			now = append(now, cur)
			o, text := outcome(r.Verb, cur, seqs[name(p)])
			if _, asked := orphans[p.Topic]; !asked {
				orphans[p.Topic] = s.orphaned(r, p.Topic)
			}
			// What befalls a whole topic is told once, whether or not a partition's owner has already refused the command in
			// its own words. Two texts would read as two troubles, and the second one's remedy would fail after the first's.
			if why := orphans[p.Topic]; why != "" && o != OutcomeDone {
				o, text = OutcomeFailed, why
			}
			outs[i] = Outcome{Outcome: o, Text: text}
			failed = failed || o == OutcomeFailed
			if o == OutcomeWaiting {
				left++
			}
		}

		if left > 0 && !deleted && ctx.Err() == nil {
			turn.Wait(ctx, changed)
			continue
		}

		// The partitions are described even if the time to wait is up.
		dctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		for i, d := range s.describe(dctx, now) {
			outs[i].Partition = d
		}
		return &Result{Verb: r.Verb, Done: left == 0 && !failed, Failed: failed, Partitions: outs}
	}
}

// outcome returns a partition's outcome and its explanation. seq is the command that the owner must have handled, or 0.
func outcome(v Verb, p *ledger.Partition, seq int64) (string, string) {
	if p.Record == nil {
		if p.Err != nil {
			return OutcomeFailed, p.Err.Error()
		}
		return OutcomeWaiting, "no instance has started to mirror it"
	}
	r := p.Record
	if p.Command != nil && p.Command.By.Verb == string(v) {
		// A poll or a repeated request has written no command, and waits for the one that the same verb has stored.
		seq = max(seq, p.Command.Seq)
	}

	if seq > r.CommandSeq {
		// The owner has yet to handle the command, so the partition's state says nothing about it.
		if v == Start && p.Live != nil {
			// If this instance owns the partition, it may know what holds the start up.
			if st, ok := p.Live.Status(); ok && st.Error != "" {
				return OutcomeWaiting, st.Error
			}
		}
		if catchesUp(p) {
			return OutcomeWaiting, "" // its description says so
		}
		return OutcomeWaiting, "the instance that mirrors it has not handled the command yet"
	}

	if seq == 0 && r.State == epoch.StateFailed {
		// The partition got no command, so the verb will not move it out of FAILED.
		return OutcomeFailed, r.Error
	}
	if c := p.Command; c != nil && overtakes(c, r, v, seq) {
		return OutcomeFailed, fmt.Sprintf("overtaken by `%s`", c.By.Named(Verb(c.By.Verb).Name()))
	}

	switch st := r.State; {
	case v == Recover:
		if st == epoch.StateFailed {
			return OutcomeFailed, r.Error
		}
		return OutcomeDone, ""
	case st == goals[v]:
		return OutcomeDone, ""
	case st == epoch.StateFailed:
		return OutcomeFailed, r.Error
	case v == Start && st == epoch.StateStopped && r.Error != "":
		// The owner has refused the start. The partition stays STOPPED, and its record has the reason.
		return OutcomeFailed, r.Error
	}
	return OutcomeWaiting, ""
}

// overtakes reports whether c, the newest command of the partition with ledger record r, has taken the place of verb v. The caller
// then reports v as failed, instead of waiting for a state that will not come. seq is the sequence number of v's own command, or 0 if
// none is known.
func overtakes(c *ledger.Command, r *ledger.PartitionState, v Verb, seq int64) bool {
	switch {
	case c.Seq <= r.CommandSeq && r.Desired == goals[v] && r.State == goals[v]:
		// The owner has handled c, and the partition still stands at v's goal. A command that was refused has overtaken nothing.
		return false
	case c.By.Verb == string(v):
		// A verb doesn't overtake itself, because repeating it continues the first run.
		return false
	case seq > 0 && c.Seq > seq:
		// Another verb has given its command after v.
		return true
	case seq == 0 && v != Recover:
		// There is no sequence number to compare, so c overtakes v if it asks for another state. That doesn't apply if v or c is a
		// recover, which asks for no state.
		return cmp.Or(c.Desired, goals[v]) != goals[v]
	}
	return false
}

// delete marks a mirror as deleted. Its partitions' records stay, because their pairs say how much both clusters share.
func (s *Service) delete(ctx context.Context, r Request) (*Result, error) {
	if len(r.Topics) > 0 || r.Regex != "" {
		return s.deleteTopics(ctx, r)
	}
	if r.Mirror == "" {
		return nil, &Error{Kind: BadRequest, Cause: "delete is for a mirror as a whole", Remedy: "name it with --mirror"}
	}
	r.All = true
	found, err := s.find(Selection{Mirror: r.Mirror}, false, nil)
	if err != nil {
		return nil, err
	}

	var bad []string
	for _, p := range found {
		if st := stateOf(p); !epoch.CanDelete(st) {
			bad = append(bad, name(p)+" "+string(st))
		}
	}
	if len(bad) > 0 {
		return nil, Error{
			Kind:  Refused,
			Cause: fmt.Sprintf("mirror %s has %s not STOPPED", r.Mirror, plural.Of(len(bad), "partition")),
			Where: bad,
		}.Advise(
			"%s first", problem.Run("failover --mirror", r.Mirror, "--all"))
	}

	for _, p := range s.o.View.All() { // its waves end with it
		wave := mirrorOf(p)
		if wave == r.Mirror || wavenote.MirrorOf(s.o.View, wave) != r.Mirror || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if !epoch.CanDelete(stateOf(p)) {
			return nil, Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("wave %s of mirror %s has partitions that are not STOPPED", wave, r.Mirror),
				Where: []string{name(p) + " " + string(stateOf(p))},
			}.Advise(
				"switch it first; %s shows where each wave is", problem.Run("status"))
		}
		found = append(found, p)
	}

	if old := s.o.View.MirrorSettings(r.Mirror); !r.Poll && (old == nil || !old.Deleted) {
		if err := s.change(ctx, r.Mirror, r.By, func(m *ledger.MirrorSettings) { m.Deleted = true }); err != nil {
			return nil, err
		}
	}

	res := &Result{Verb: Delete, Done: true}
	for _, d := range s.describe(ctx, found) {
		res.Partitions = append(res.Partitions, Outcome{Partition: d, Outcome: OutcomeDone})
	}
	return res, nil
}

// revive undoes a mirror's deletion when one of its partitions is started again.
func (s *Service) revive(ctx context.Context, r Request, found []*ledger.Partition) error {
	if r.Verb != Start {
		return nil
	}
	mirrors := map[string]bool{}
	for _, p := range found {
		mirrors[mirrorOf(p)] = true
		mirrors[wavenote.MirrorOf(s.o.View, mirrorOf(p))] = true
	}
	for m := range mirrors {
		if old := s.o.View.MirrorSettings(m); old != nil && old.Deleted {
			if !slices.ContainsFunc(s.Declared(), func(x Mirror) bool { return x.Name == m }) {
				return &Error{
					Kind:   Refused,
					Cause:  fmt.Sprintf("mirror %s was deleted, and this instance's configuration does not declare it", m),
					Remedy: "declare it under mirrors and restart, then run this again",
				}
			}
			if err := s.change(ctx, m, r.By, func(x *ledger.MirrorSettings) { x.Deleted = false }); err != nil {
				return err
			}
		}
	}
	return nil
}

// change applies f to a mirror's settings and stores them.
func (s *Service) change(ctx context.Context, mirror, by string, f func(*ledger.MirrorSettings)) error {
	m := &ledger.MirrorSettings{Name: mirror}
	if old := s.o.View.MirrorSettings(mirror); old != nil {
		m = old.Clone()
	}
	f(m)
	m.By = by
	m.At = s.o.Now().UTC()
	if err := s.o.Writer.PutMirrorSettings(ctx, m); err != nil {
		return &Error{Kind: Unavailable, Cause: fmt.Sprintf("the ledger could not be written: %v", err), Remedy: "run it again"}
	}
	return nil
}
