package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Verb is the name of an action that an operator can request for mirrored partitions, such as a failover, a failback or a pause.
type Verb string

// These are the actions that change the state of partitions or mirrors.
const (
	Failback Verb = "start"
	Failover Verb = "stop"
	Pause    Verb = "pause"
	Resume   Verb = "resume"
	Recover  Verb = "recover"
	Delete   Verb = "delete"
)

// goalStates maps each of an operator's actions to the partition state that the action leads to.
var goalStates = map[Verb]ledger.State{
	Failback: epoch.StateMirroring, Failover: epoch.StateStopped, Pause: epoch.StatePaused, Resume: epoch.StateMirroring,
	Recover: "", Delete: epoch.StateStopped,
}

// Request is an operator's request to apply one action, such as a failover or a pause, to a selection of mirrored topics. It is the body of
// POST /v1/commands.
type Request struct {
	Verb Verb `json:"verb"`
	Selection
	// DiscardLocal lets a failback or a recover truncate records that the source doesn't have.
	DiscardLocal bool `json:"discard_local,omitempty"`
	// Now makes a failover skip catching up with the source.
	Now bool `json:"now,omitempty"`
	// WaitMillis is how long to wait for the action to finish. With 0, the request only stores the partitions' commands in the ledger.
	WaitMillis int `json:"wait_ms,omitempty"`
	// Poll makes the request only continue to wait for an earlier request, without storing new commands.
	Poll bool   `json:"poll,omitempty"`
	By   string `json:"by,omitempty"` // who made the request; stored in the ledger
}

func (r Request) origin() ledger.Origin { return ledger.Origin{Verb: string(r.Verb), Who: r.By} }

func (r Request) wait() time.Duration {
	return time.Duration(min(max(r.WaitMillis, 0), int(MaxWait.Milliseconds()))) * time.Millisecond
}

// Result is the response to an operator's [Request], such as a failover. It says whether the action has finished or failed, overall and for
// each selected partition.
type Result struct {
	Verb            Verb         `json:"verb"`
	Done            bool         `json:"done"`
	Failed          bool         `json:"failed"` // at least one partition can't finish without the operator
	Partitions      []Outcome    `json:"partitions"`
	*FailoverReport              // set only for a failover
	Groups          *GroupReport `json:"groups,omitempty"` // set only for a failover that is over
}

// Outcome is the entry for one partition in a [Result]. It describes the partition, and says whether the operator's action is done, still
// waiting or has failed for that partition.
type Outcome struct {
	Partition
	Outcome      string        `json:"outcome"` // done, waiting, failed
	Text         string        `json:"text,omitempty"`
	Completeness *Completeness `json:"report,omitempty"` // set only once the partition's failover is done
}

// These are the values of Outcome.Outcome.
const (
	OutcomeDone    = "done"
	OutcomeWaiting = "waiting"
	OutcomeFailed  = "failed"
)

// MaxWait bounds [Request.WaitMillis].
const MaxWait = 25 * time.Second

// Command carries out an operator's request: it stores a command in the ledger for each selected partition, and waits for the outcomes. Any
// error is an [*Error]. Some commands may have been stored before the error occurred. Repeating the request stores the rest.
func (s *Service) Command(ctx context.Context, r Request) (*Result, error) {
	if _, ok := goalStates[r.Verb]; !ok {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("unknown verb %q", r.Verb),
			Remedy: "verbs are start, stop, pause, resume, recover, delete",
		}
	}
	if r.DiscardLocal && r.Verb != Failback && r.Verb != Recover {
		return nil, &Error{Kind: BadRequest, Cause: "discard_local goes with start and recover only", Remedy: "leave it out"}
	}
	if r.Now && r.Verb != Failover {
		return nil, &Error{Kind: BadRequest, Cause: "now goes with stop only", Remedy: "leave it out"}
	}

	switch r.Verb {
	case Failover:
		return s.failOver(ctx, r)
	case Delete:
		return s.delete(ctx, r)
	}

	r = s.withDefaultMirror(r)
	s.awaitEntryRemoval(ctx, r)
	found, err := s.selectPartitions(ctx, r)
	if err != nil {
		return nil, err
	}
	found = r.withoutAlreadyMirroring(found)
	if err := s.checkAllowed(r, found); err != nil {
		return nil, err
	}

	seqs := map[string]int64{}
	if !r.Poll {
		if err := s.undeleteMirrors(ctx, r, found); err != nil {
			return nil, err
		}
		if err := s.acceptLosses(ctx, r, found); err != nil {
			return nil, err
		}
		seqs, err = s.writeCommands(ctx, r, r.withoutBroken(found), s.o.Now())
		if err != nil {
			return nil, err
		}
	}

	// Fail back the selected topics that were deleted on the destination. This is done even if the request only waits for an earlier
	// request (Request.Poll). The reason is that Lockstep may have detected a deletion in the meantime, and then removed the earlier
	// request's commands for that topic from the ledger.
	if err := s.failBackRetired(ctx, r); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, r.wait())
	defer cancel()
	return s.awaitOutcomes(ctx, r, found, seqs), nil
}

// unregisteredLookup returns a function that looks up a topic's partitions on the destination's brokers, for topics that the ledger doesn't
// contain. `failback --discard-local` needs these partitions to turn an existing, ordinary topic into a copy of the source's topic. For any
// request other than a failback, unregisteredLookup returns nil.
func (s *Service) unregisteredLookup(ctx context.Context, r Request) func(string) ([]*ledger.Partition, error) {
	twoSites := s.o.FailedOverTopics != nil
	switch {
	case r.Verb != Failback:
		return nil
	case r.Mirror == "" && !twoSites:
		// The request names no mirror to take the topic over, and there is no second site whose ledger could supply the mirror's name.
		return nil
	case s.o.PartitionCount == nil:
		// This service has no way to look a topic up on the destination.
		return nil
	}
	return func(topic string) ([]*ledger.Partition, error) {
		if s.adoptingMirror(r, topic) == "" {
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
		// If the topic doesn't exist, its partitions are taken from the ledger's note about its deletion. The note is not used for an
		// existing topic, which may have been created again with a different number of partitions.
		if n == 0 && !r.DiscardLocal {
			return s.retiredPartitions(Selection{Mirror: r.Mirror, Topics: []string{topic}}), nil
		}
		var out []*ledger.Partition
		for p := range n {
			out = append(out, &ledger.Partition{Topic: topic, Partition: p, Command: s.o.View.Command(topic, p)})
		}
		return out, nil
	}
}

// hasBegun reports whether the partition's newest command is for the action v, and is still pending or in effect. An operator's action is
// stored in the ledger as one command for each partition. The instance that mirrors the partition handles the command, and then stores the
// command's sequence number with the partition's new state.
func hasBegun(v Verb, p *ledger.Partition) bool {
	c := p.Command
	if c == nil || c.By.Verb != string(v) {
		return false
	}
	if p.Record == nil || c.Seq > p.Record.CommandSeq {
		// The ledger doesn't show that any instance has handled the command, so the command is pending.
		return true
	}
	// The command has been handled. It is still in effect if the partition's desired state is the state that v leads to. A recover leads to
	// no particular state, so it is always considered in effect.
	return v == Recover || p.Record.Desired == goalStates[v]
}

// withoutAlreadyMirroring narrows the selection of a failback or a resume, so that partitions that are already being mirrored don't cause a
// refusal. It leaves such a partition out in two cases:
//
//   - Other partitions of the same topic are not being mirrored. This happens if the partition was added to the topic after the failover or
//     pause.
//   - The request is a failback that names no topics. It may then skip a whole topic, such as one that was created on the other cluster
//     during an outage. It also skips paused partitions, which stay paused.
//
// If no partition would remain, the selection is returned unchanged.
func (r Request) withoutAlreadyMirroring(found []*ledger.Partition) []*ledger.Partition {
	if r.Verb != Failback && r.Verb != Resume {
		return found
	}
	failsBackAll := r.Verb == Failback && len(r.Topics) == 0
	mirrorsAlready := func(p *ledger.Partition) bool {
		st := stateOf(p)
		if r.continues(p) {
			// The request continues earlier work on this partition. Either it repeats the same action, or it adds the --discard-local
			// without which a failback can't truncate the log. Keep the partition selected in any state, so that the request waits for it
			// and reports its outcome.
			return false
		}
		switch st {
		case epoch.StateMirroring, epoch.StateLogAlignment, epoch.StateEpochFencing:
			return true
		case epoch.StatePaused, epoch.StatePausing:
			// A failback that names no topics leaves paused partitions as they are.
			return failsBackAll
		}
		return false
	}

	mayLeaveOut := map[string]bool{} // by topic
	for _, p := range found {
		mayLeaveOut[p.Topic] = mayLeaveOut[p.Topic] || !mirrorsAlready(p) || failsBackAll
	}
	rest := slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool { return mayLeaveOut[p.Topic] && mirrorsAlready(p) })
	if len(rest) == 0 {
		return found
	}
	return rest
}

// checkAllowed refuses the request if a selected partition's state doesn't allow the action, which suggests that the operator has selected
// the wrong topics. There are two exceptions:
//
//   - A partition on which the same action has already begun may be in any state.
//   - A partition that is FAILED, or whose ledger entry is unreadable, doesn't suggest a wrong selection. Such partitions cause a refusal
//     only if no other partition is selected.
func (s *Service) checkAllowed(r Request, found []*ledger.Partition) error {
	if err := s.checkSwitchAllows(r, found); err != nil {
		return err
	}

	var fits func(ledger.State) bool
	var remedy problem.Text
	switch r.Verb {
	case Failback:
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
	case Failover:
		fits = func(st ledger.State) bool { return st != stateUnreadable && st != epoch.StateUnknown }
		remedy.Words = "the ledger entries of these can't be read: see docs/troubleshooting.md, \"The ledger topic is lost or unreadable\""
	default:
		fits = func(st ledger.State) bool { return st != stateUnreadable }
		remedy.Words = "the ledger entries of these can't be read: see docs/troubleshooting.md, \"The ledger topic is lost or unreadable\""
	}

	var bad []string
	brokenOnes := 0 // the number of FAILED or unreadable partitions in bad
	for _, p := range found {
		if st := stateOf(p); !fits(st) && !r.continues(p) {
			bad = append(bad, partitionName(p)+" "+string(st))
			if isBroken(p) {
				brokenOnes++
			}
		}
	}

	// One healthy partition in the wrong state causes a refusal. Broken partitions cause a refusal only if all selected partitions are
	// broken.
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

// needsCommand reports whether the request must store a new command for the partition. No command is needed if the partition is already in
// the requested state, or if the same command is already under way.
func (r Request) needsCommand(notes ledger.Notes, p *ledger.Partition) bool {
	c := p.Command
	if p.Record == nil {
		// The ledger has no state for the partition. So a new command is needed unless an identical command is already stored.
		return c == nil || c.By.Verb != string(r.Verb) || c.DiscardLocal != r.DiscardLocal
	}

	if p.Pending() && r.Verb == Recover && c.Desired != "" {
		// The request is `lockstep recover`, and the ledger still has an unhandled command that requests a state. A partition has only one
		// command at a time, so storing another would lose that request.
		return false
	}
	if p.Pending() {
		if c.By.Verb != string(r.Verb) || c.DiscardLocal != r.mayDiscard(notes, p) {
			// The pending command is for a different action, or differs in whether it may discard records. Without a new command, the
			// pending command would be carried out instead of this request.
			return true
		}
		// The same command is under way. But a failover with CatchUp first copies the source's remaining records, so a request for an
		// immediate failover must replace that command.
		return r.Now && c.CatchUp
	}

	st := p.Record.State
	if r.Verb == Recover {
		return st == epoch.StateFailed || r.mayDiscard(notes, p)
	}
	switch {
	case st == goalStates[r.Verb] && p.Record.Desired == goalStates[r.Verb]:
		// The partition is already in the requested state, which is also its desired state in the ledger.
		return false
	case st == epoch.StateFailed:
		// The partition is FAILED, and a new command makes the mirror try again.
		return true
	}
	// The partition needs no command if it is already on its way to the requested state, and its newest command is for the same action.
	return p.Record.Desired != goalStates[r.Verb] || c == nil || c.By.Verb != string(r.Verb)
}

// writeCommands stores a command in the ledger for each partition that needs one, and returns the commands' sequence numbers by partition.
func (s *Service) writeCommands(ctx context.Context, r Request, found []*ledger.Partition, now time.Time) (map[string]int64, error) {
	seqs := map[string]int64{}
	var cs []ledger.Command
	for _, p := range found {
		if !r.needsCommand(s.o.View, p) {
			continue
		}
		c := ledger.Command{
			Mirror: cmp.Or(mirrorOf(p), s.adoptingMirror(r, p.Topic)), Topic: p.Topic, Partition: p.Partition, Desired: goalStates[r.Verb],
			Seq: now.UnixMilli(), Recover: r.Verb == Recover, DiscardLocal: r.mayDiscard(s.o.View, p),
			CatchUp: r.Verb == Failover && !r.Now, By: r.origin(), At: now.UTC(),
		}
		if s.o.View.WritesBlocked(p) && p.Mark() > 0 {
			// A switch has made the partition read-only, because its clients write to the other cluster. The partition stays read-only only
			// while its newest command refers to that switch, in the field By.Mark. So copy the reference into the new command. Otherwise
			// the partition would accept writes while the command is pending, and also if the command is refused.
			c.By.Mark = p.Mark()
		}
		// The instance that mirrors the partition ignores a command unless its sequence number is higher than that of the last handled
		// command. The clock alone doesn't ensure a higher number, because an instance whose clock is ahead may have stored the earlier
		// commands.
		if p.Record != nil {
			c.Seq = max(c.Seq, p.Record.CommandSeq+1)
		}
		if p.Command != nil {
			c.Seq = max(c.Seq, p.Command.Seq+1)
		}
		seqs[partitionName(p)] = c.Seq
		cs = append(cs, c)
	}

	if err := s.storeCommands(ctx, cs); err != nil {
		return nil, &Error{
			Kind:   Unavailable,
			Cause:  fmt.Sprintf("not all commands could be stored in the ledger: %v", err),
			Remedy: "run it again: it goes on with the others",
		}
	}
	return seqs, nil
}

// storeCommands writes commands to the ledger, and waits until this instance's copy of the ledger contains them. The wait is needed because
// a later request that polls for the outcome reads only that copy.
func (s *Service) storeCommands(ctx context.Context, cs []ledger.Command) error {
	if err := s.o.Writer.PutCommands(ctx, cs...); err != nil {
		return err
	}
	// If a killed instance has left a transaction open in the ledger, the commands can't be read until that transaction is aborted.
	ctx, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	for _, c := range cs {
		if !s.o.View.Until(ctx, func() bool { now := s.o.View.Command(c.Topic, c.Partition); return now != nil && now.Seq >= c.Seq }) {
			return fmt.Errorf("they were written, but could not be read back: %w", ctx.Err())
		}
	}
	return nil
}

// awaitOutcomes waits until the requested action is done or has failed for every partition, or until ctx ends.
func (s *Service) awaitOutcomes(ctx context.Context, r Request, found []*ledger.Partition, seqs map[string]int64) *Result {
	for {
		changed := s.o.View.Changed()
		now := make([]*ledger.Partition, 0, len(found))
		waiting := 0
		failed := false
		deleted := false // a partition has lost its ledger entry since it was selected
		outs := make([]Outcome, len(found))
		orphans := map[string]string{}
		for i, p := range found {
			cur := s.o.View.Partition(p.Topic, p.Partition)
			if cur == nil {
				// The partition has no ledger entry yet, or its topic was deleted. After a deletion, waiting would not help, so the result
				// is returned at once. The caller's next poll no longer selects the topic.
				cur = p
				deleted = deleted || p.Record != nil
			}
			now = append(now, cur)
			o, text := outcome(r.Verb, cur, seqs[partitionName(p)])
			if _, checked := orphans[p.Topic]; !checked {
				orphans[p.Topic] = s.orphanRefusal(r, p.Topic)
			}
			// If the source has deleted the topic, report that as the reason for all its unfinished partitions. This replaces any other
			// reason for which a partition's command was refused. Two reasons would look like two problems, and the operator would try two
			// remedies, of which the second would fail.
			if why := orphans[p.Topic]; why != "" && o != OutcomeDone {
				o, text = OutcomeFailed, why
			}
			outs[i] = Outcome{Outcome: o, Text: text}
			failed = failed || o == OutcomeFailed
			if o == OutcomeWaiting {
				waiting++
			}
		}

		if waiting > 0 && !deleted && ctx.Err() == nil {
			ctxsync.Wait(ctx, changed)
			continue
		}

		// The partitions are described even if the time to wait is up.
		dctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		for i, d := range s.describe(dctx, now) {
			outs[i].Partition = d
		}
		return &Result{Verb: r.Verb, Done: waiting == 0 && !failed, Failed: failed, Partitions: outs}
	}
}

// outcome returns the status of an operator's action v on one partition: done, waiting or failed. It also returns an explanation.
//
// An action is stored in the ledger as one numbered command for each partition. seq is that number, or 0 if the current request has stored
// no command for this partition.
func outcome(v Verb, p *ledger.Partition, seq int64) (string, string) {
	if p.Record == nil {
		if p.Err != nil {
			return OutcomeFailed, p.Err.Error()
		}
		return OutcomeWaiting, "no instance has started to mirror it"
	}
	r := p.Record
	if p.Command != nil && p.Command.By.Verb == string(v) {
		// An earlier request may have stored the command for this action, and the current request may only be waiting for the result. So
		// use the stored command's sequence number.
		seq = max(seq, p.Command.Seq)
	}

	if seq > r.CommandSeq {
		// The command has not been handled yet, so the partition's state doesn't show the command's outcome.
		if v == Failback && p.Live != nil {
			// If this instance mirrors the partition, it may have the reason why the failback is waiting.
			if st, ok := p.Live.Status(); ok && st.Error != "" {
				return OutcomeWaiting, st.Error
			}
		}
		if isCatchingUp(p) {
			return OutcomeWaiting, "" // No text is needed, because Partition.CatchingUp gives the reason.
		}
		return OutcomeWaiting, "the instance that mirrors it has not handled the command yet"
	}

	if seq == 0 && r.State == epoch.StateFailed {
		// The partition got no command, so this request will not move it out of FAILED.
		return OutcomeFailed, r.Error
	}
	if c := p.Command; c != nil && supersedes(c, r, v, seq) {
		return OutcomeFailed, fmt.Sprintf("overtaken by `%s`", c.By.Named(Verb(c.By.Verb).Name()))
	}

	switch st := r.State; {
	case v == Recover:
		if st == epoch.StateFailed {
			return OutcomeFailed, r.Error
		}
		return OutcomeDone, ""
	case st == goalStates[v]:
		return OutcomeDone, ""
	case st == epoch.StateFailed:
		return OutcomeFailed, r.Error
	case v == Failback && st == epoch.StateStopped && r.Error != "":
		// The instance that mirrors the partition has refused the failback. The partition stays STOPPED, and its ledger entry contains the
		// reason.
		return OutcomeFailed, r.Error
	}
	return OutcomeWaiting, ""
}

// supersedes reports whether the operator's action v, such as a pause, was overridden by a later action. The caller then reports v as
// failed, instead of waiting for a state that will never be reached.
//
// Each action is stored in the ledger as a numbered command. c is the partition's newest command, and seq is the number of v's command, or
// 0 if unknown. r is the partition's state in the ledger.
func supersedes(c *ledger.Command, r *ledger.PartitionState, v Verb, seq int64) bool {
	switch {
	case c.Seq <= r.CommandSeq && r.Desired == goalStates[v] && r.State == goalStates[v]:
		// The newest command has been handled, and yet the partition is in the state that the caller's action requested. So that command
		// has overridden nothing. It may have been refused, for example.
		return false
	case c.By.Verb == string(v):
		// An action doesn't supersede itself, because repeating the action continues its first run.
		return false
	case seq > 0 && c.Seq > seq:
		// c is for a different action, and was stored after v's command.
		return true
	case seq == 0 && v != Recover:
		// There is no sequence number to compare, so c supersedes v if they lead to different states. That doesn't apply if v or c is a
		// recover, which leads to no particular state.
		return cmp.Or(c.Desired, goalStates[v]) != goalStates[v]
	}
	return false
}

// delete marks a mirror as deleted. Its partitions' entries stay in the ledger, because their last mirrored epochs and offsets show which
// records both clusters share.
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
			bad = append(bad, partitionName(p)+" "+string(st))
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

	for _, p := range s.o.View.All() { // The mirror's waves are deleted with it, so their partitions must be STOPPED too.
		wave := mirrorOf(p)
		if wave == r.Mirror || wavenote.MirrorOf(s.o.View, wave) != r.Mirror || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if !epoch.CanDelete(stateOf(p)) {
			return nil, Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("wave %s of mirror %s has partitions that are not STOPPED", wave, r.Mirror),
				Where: []string{partitionName(p) + " " + string(stateOf(p))},
			}.Advise(
				"switch it first; %s shows where each wave is", problem.Run("status"))
		}
		found = append(found, p)
	}

	if old := s.o.View.MirrorSettings(r.Mirror); !r.Poll && (old == nil || !old.Deleted) {
		if err := s.updateSettings(ctx, r.Mirror, r.By, func(m *ledger.MirrorSettings) { m.Deleted = true }); err != nil {
			return nil, err
		}
	}

	res := &Result{Verb: Delete, Done: true}
	for _, d := range s.describe(ctx, found) {
		res.Partitions = append(res.Partitions, Outcome{Partition: d, Outcome: OutcomeDone})
	}
	return res, nil
}

// undeleteMirrors lets a failback resume a mirror that an operator has deleted. If a selected partition belongs to such a mirror, it clears
// the mirror's Deleted flag in the ledger. It does nothing for other requests.
func (s *Service) undeleteMirrors(ctx context.Context, r Request, found []*ledger.Partition) error {
	if r.Verb != Failback {
		return nil
	}
	mirrors := map[string]bool{}
	for _, p := range found {
		mirrors[mirrorOf(p)] = true
		mirrors[wavenote.MirrorOf(s.o.View, mirrorOf(p))] = true
	}
	for m := range mirrors {
		if old := s.o.View.MirrorSettings(m); old != nil && old.Deleted {
			if !slices.ContainsFunc(s.DeclaredMirrors(), func(x Mirror) bool { return x.Name == m }) {
				return &Error{
					Kind:   Refused,
					Cause:  fmt.Sprintf("mirror %s was deleted, and this instance's configuration does not declare it", m),
					Remedy: "declare it under mirrors and restart, then run this again",
				}
			}
			if err := s.updateSettings(ctx, m, r.By, func(x *ledger.MirrorSettings) { x.Deleted = false }); err != nil {
				return err
			}
		}
	}
	return nil
}

// updateSettings applies f to a mirror's settings, and stores the result in the ledger.
func (s *Service) updateSettings(ctx context.Context, mirror, by string, f func(*ledger.MirrorSettings)) error {
	m := &ledger.MirrorSettings{Name: mirror}
	if old := s.o.View.MirrorSettings(mirror); old != nil {
		m = old.Clone()
	}
	f(m)
	m.By = by
	m.At = s.o.Now().UTC()
	if err := s.o.Writer.PutMirrorSettings(ctx, m); err != nil {
		return ledgerNotWritten(err)
	}
	return nil
}
