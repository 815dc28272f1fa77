package verdict

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file chooses the headline and the next step. A [State] says whether a failover is possible, which is what scripts and
// alerts ask. A [Situation] says where the operator is, so one state can have several.

// Situation is the headline in one word.
type Situation string

// These are the situations.
const (
	IsStarting   Situation = "starting"
	IsCopying    Situation = "copying" // a first copy gets on
	IsReady      Situation = "ready"
	IsGone       Situation = "gone" // the cluster in use does not answer
	IsFailedOver Situation = "failed_over"
	IsMoved      Situation = "moved"
	IsNotReady   Situation = "not_ready"
	IsUnknown    Situation = "unknown"
)

// Step is the one thing to do next.
type Step struct {
	Text    string          `json:"text"`
	Command problem.Command `json:"command,omitempty"`
}

const (
	headReady    = "Ready to fail over"
	headNotReady = "Not ready to fail over"

	nothingToDo = "There is nothing to do."
	mendFirst   = "Mend the first problem below."
	waitStart   = "Wait a few seconds, and look again."
	waitCopy    = "Wait until the copy has caught up. The clients can go on meanwhile."
	ifDown      = "If the source is down for its clients too, fail over now:"
)

func (v *Verdict) say(s Situation, headline, detail string, next Step) {
	v.Situation = s
	v.Headline = headline
	v.Text = headline + ": " + detail
	v.Next = next
	v.Serious = s == IsNotReady || s == IsGone
}

func (v *Verdict) detail() string { return strings.TrimPrefix(v.Text, v.Headline+": ") }

// advise sets the command that scripts read, and returns it as a step.
func (v *Verdict) advise(text string, c problem.Command) Step {
	v.Advice = text
	v.Command = c
	return Step{text, c}
}

// despite keeps a headline from passing for good news while something serious is wrong.
func (v *Verdict) despite(serious []Trouble) {
	if v.Situation == IsUnknown {
		v.Serious = v.Serious || len(serious) > 0
	} else if len(serious) > 0 && !v.Serious {
		v.say(v.Situation, v.Headline+", with a serious problem", titles(serious)+"; "+v.detail(), Step{Text: mendFirst})
		v.Serious = true
	}
}

// UnderWay reports whether all that keeps the verdict from Ready ends by itself.
func (v *Verdict) UnderWay() bool {
	return !v.Serious && slices.Contains([]Situation{IsStarting, IsCopying, IsMoved}, v.Situation)
}

// decide judges one mirror. young says that the instance has only just started.
func (j *joined) decide(findings Findings, young bool) {
	c := j.census
	blockers := findings.blockers()
	lasting := slices.DeleteFunc(slices.Clone(findings), j.passes)
	j.serious = lasting.blockers()
	gone, others := split(blockers, KindSourceGone)
	failover := c.Run("failover", "--all")
	if c.Front {
		failover = c.Run("switch")
	}
	j.State = NotNow
	switch {
	case j.Partitions == 0 && j.StoppedTopics == 0:
		j.withoutPartitions(blockers)
	case j.Partitions == 0:
		j.State = FailedOver
		j.serious = others
		j.stopped(failover)
	case c.measured == 0 && (len(j.serious) > 0 || len(blockers) == 0):
		j.say(IsNotReady, "Failing over", titles(others), Step{Text: "Wait, unless the first problem below says that nothing has moved."})
	case len(gone) > 0:
		j.State = SourceGone
		if c.Front {
			failover = failover.With("--source-lost")
		}
		j.say(IsGone, capital(gone[0].Title), j.costInSilence()+also(others), j.advise(ifDown, failover))
	case len(j.serious) > 0:
		j.say(IsNotReady, headNotReady, titles(blockers)+"; "+j.costAtLeast(), Step{Text: mendFirst})
	case len(blockers) > 0 && young && c.First.Partitions == 0:
		j.say(IsStarting, "Starting", titles(blockers), Step{Text: waitStart})
	case len(blockers) > 0:
		j.say(IsCopying, "Copying", j.copied(blockers), Step{Text: waitCopy})
	default:
		j.State = Ready
		j.say(IsReady, headReady, j.cost(headReady), Step{Text: nothingToDo})
		j.advise("The source still answers. If you want to fail over, this catches up first:", failover)
	}
	// lost are the troubles which say that the source has lost data that the copy still has. A plain "not ready" would then keep the
	// operator away from the better cluster.
	lost, others := split(blockers, KindSourceLoss)
	notReady := j.State == NotNow || j.State == Unknown
	// If no partition is mirrored any more (measured) and some are failing over (stopping), the headline that says so stays.
	notFailingOver := c.measured > 0 || c.stopping == 0
	if len(lost) > 0 && notReady && notFailingOver {
		j.State = NotNow
		j.say(IsNotReady, "The source has lost data that is kept here",
			titles(lost)+also(others), j.advise("Unless that was meant, bring the clients to the copy:", c.toCopy()))
	}
}

// passes reports whether a finding belongs to a start, or to a first copy that gets on.
func (j *joined) passes(f Finding) bool {
	switch c := j.census; {
	case !c.Settling:
		return false
	case f.Kind == KindBehind:
		behind, _ := split(j.findings.blockers(), KindBehind) // whatever their causes
		return len(behind) == 1 && behind[0].Count <= c.First.Partitions && j.Backlog.Seconds >= 0
	}
	return f.Kind == KindUnmeasured || f.passing
}

// withoutPartitions tells a mirror that is starting from one that can't start, and from one that has nothing to do.
func (j *joined) withoutPartitions(blockers []Trouble) {
	j.Verdict = NotKnown("no partition is mirrored")
	switch stood := StoodStill(j.census.Bare); {
	case len(blockers) > 0:
		j.Text = j.Text + "; " + titles(blockers)
		j.Next = Step{Text: mendFirst}
		j.serious = blockers
	case j.empty || len(j.States) > 0:
		j.Next = j.advise("See what topics.include matches:", problem.Run("check"))
	case stood != "":
		j.Text += "; the mirror is starting, but " + stood
		j.Next = j.advise("Look at Lockstep's log, and test connections and rights:", problem.Run("check"))
	default:
		j.State = NotNow
		j.say(IsStarting, "Starting", "the mirror is looking for the source's topics and setting them up", Step{Text: waitStart})
	}
}

// stopped words a mirror all of whose partitions take writes.
func (j *joined) stopped(switchover problem.Command) {
	c := j.census
	detail := "clients can write to " + plural.Of(j.StoppedTopics, "topic") + " here"
	s := IsFailedOver
	headline := "Failed over"
	next := Step{Text: nothingToDo}
	if c.Deleted {
		s, headline = IsMoved, "Mirroring has ended"
		next = Step{"If the clients are to leave Lockstep, see what that needs:", problem.Run("detach --all --check")}
	} else if c.Retired {
		s, headline = IsMoved, "Moved to this cluster"
		next = Step{"If the clients will never go back, end the mirror:", problem.Run("delete --mirror", cmp.Or(c.WaveOf, c.Name))}
	}
	if c.late > 0 {
		detail += "; the source has " + plural.Of(c.late, "late record")
		next = Step{"Look at those records:", c.Run("late list")}
	}
	if c.Front {
		next = j.advise("The fronts still show the source, so their clients have not moved:", switchover.With("--check"))
	}
	j.say(s, headline, detail, next)
	j.despite(j.serious)
}

// Sites is what only both halves of an installation at two sites know, as one of them sees it. A half serves one cluster's ledger, and
// the mirrors into that cluster. A cluster follows the other one while it copies from it.
type Sites struct {
	From, To string // the half copies from the first to the second
	// Follows says that From has clients, and Apart that To has those of some waves.
	Follows, Apart bool
	Migration      bool // the clients are meant to end up on the second cluster of the file
	Moved          bool // From is that cluster, and has all clients
	FailedOver     bool // the clients came to From with --lost, and To has not followed since
	Disputed       bool // each cluster was put in use without the other's knowledge
	Lately         bool // the clients have come to From within [StillAfter]
	// Read says that the ledger of To is up to date, and Unfenced that To waits for a failback.
	Read, Unfenced bool
	// These describe the ledger of From. It is silent well before it ceases to be readable.
	FromReadable, FromSilent, FromEmptied bool
	// Troubles add to the half's own. Starting are further ones, which every start passes through.
	Troubles, Starting []Trouble
}

// Place completes a half's result with what both halves know.
func (res *Result) Place(s *Sites) {
	res.Troubles = slices.Insert(res.Troubles, 0, slices.Concat(s.Troubles, s.Starting)...) // an empty list must not become null
	order := func(t Trouble) int {
		return slices.Index([]bool{
			t.Kind == KindSourceGone, t.Blocks && t.Kind == needs.KindRefused, t.Blocks && !s.explains(t), t.Blocks, true,
		}, true)
	}
	slices.SortStableFunc(res.Troubles, func(a, b Trouble) int { return order(a) - order(b) })
	for i := range res.Mirrors {
		res.Mirrors[i].place(s, res.Troubles)
	}
	if len(res.Mirrors) == 0 {
		res.place(s, res.Troubles)
		return
	}
	res.sumUp()
}

// explains reports whether a trouble only says that the cluster which was given up as lost does not follow yet. That is to be expected
// after a failover, so the headline doesn't call it a serious problem.
func (s *Sites) explains(t Trouble) bool {
	switch {
	case !s.FailedOver:
		// No cluster was given up as lost.
		return false
	case AwaitsFailback(t):
		// Some topics are mirrored only after a failback.
		return true
	case t.Kind == KindLedger && !s.Read && s.FromReadable:
		// The ledger that can't be read is that of the lost cluster, and not that of the cluster in use.
		return true
	case t.Kind == KindWaiting:
		// Some partitions wait to follow the cluster in use.
		return true
	case t.Kind == KindDisputed && !s.Disputed:
		// The lost cluster is back with records that the other one lacks, but there is no dispute about which one has the clients.
		return true
	}
	return false
}

func (v *Verdict) place(s *Sites, all []Trouble) {
	found := slices.DeleteFunc(slices.Clone(s.Troubles), func(t Trouble) bool { return !t.Blocks })
	own, ready := v.serious, v.State == Ready
	refused, _ := split(found, needs.KindRefused)
	v.serious = slices.DeleteFunc(slices.Concat(found, own), s.explains)
	v.restate(s, len(found)+len(s.Starting) > 0)
	notReady := headNotReady
	uncopied := !s.Read && s.Follows && s.FromReadable
	if s.Migration {
		notReady = "Not ready to move"
	}
	unread, _ := split(own, KindSource) // the serious troubles with reading the source
	// The cluster in use has fallen silent, and not because it has come back without its ledger.
	inUseSilent := s.Follows && s.FromSilent && !s.FromEmptied
	// The ledger of cluster s.To is up to date, but shows no partition that is copied into that cluster.
	nothingFollows := s.Read && v.Partitions == 0
	switch {
	case s.Disputed:
		v.say(IsNotReady, "Both clusters take writes", "no client moves until you choose one", Step{
			Text: "Choose the cluster that is to keep the clients, as shown below.",
		})
		v.general = true
	case v.State == SourceGone:
	case inUseSilent && v.unheard && len(unread) > 0:
		// No partition gets responses from the source either (unheard), and the mirror reports errors about it. The mirror takes longer
		// to be sure that the source is gone. Meanwhile, the operator would read "not ready" as "don't fail over".
		v.say(IsGone, "Cluster "+s.From+" silent for "+Duration(v.UnheardSeconds), v.costAtLeast(), Step{
			ifDown, problem.Run("switch --to", s.To, "--lost"),
		})
	case v.Situation == IsStarting && !s.Read:
	case s.Read && s.Unfenced:
		// The cluster that was given up as lost is back, and waits for a failback.
		v.failedOver(s, all)
	case s.FailedOver && (uncopied || nothingFollows):
		// The cluster that was given up as lost is still away, or has not begun to follow.
		v.failedOver(s, all)
	case s.Moved && s.Lately && nothingFollows:
		// The clients have only just moved, and the mirror for the way back has not found its topics yet. That is no reason to alarm the
		// operator with "not known".
		v.moved(s)
	case v.Situation == IsNotReady && v.Headline != headNotReady, v.Situation == IsUnknown && !uncopied, v.State == FailedOver:
		// Each has a headline that tells more.
	case len(s.Starting) > 0 && len(v.serious) == 0:
		v.say(IsStarting, "Starting", titles(s.Starting), Step{Text: waitStart})
		v.general = true
	case s.Moved:
		v.moved(s)
	case uncopied && s.Apart:
		v.say(IsGone, capital(titles(own)), "it has the clients of some waves, and nothing is copied", Step{v.Advice, v.Command})
	case uncopied:
		v.say(IsNotReady, notReady, titles(v.serious)+"; the clients are on "+s.From+", and nothing is copied", Step{Text: mendFirst})
	case len(refused) > 0:
		v.refused(s, ready)
	case len(own) > 0:
		v.say(IsNotReady, notReady, v.detail(), Step{Text: mendFirst})
	case len(found) > 0:
		v.say(IsNotReady, notReady, titles(found), Step{Text: mendFirst})
		v.general = true
	case v.State == Ready && s.Migration:
		const headline = "The copy is ready"
		v.say(IsReady, headline, v.cost(headline), Step{
			"When all clients use Lockstep's address, see whether they can move:", v.Command.With("--check"),
		})
	}
	v.despite(v.serious)
	// Cluster s.To is back and waits for a failback, which restate has put into Advice and Command. That is the next step, unless the
	// operator must first choose a cluster (Disputed), or mend something that stops the clients or the failback.
	failbackDue := s.Read && s.Unfenced && !s.Disputed
	if v.State == NotNow && failbackDue && !slices.ContainsFunc(v.serious, comesBeforeFailback) {
		v.Next = Step{v.Advice, v.Command}
	}
}

// refused leads with the clients that stand still now. "Not ready" would read as "don't switch", although a switch may help them.
func (v *Verdict) refused(s *Sites, copyReady bool) {
	_, others := split(v.serious, needs.KindRefused)
	next := Step{Text: mendFirst}
	if copyReady && len(others) == 0 && !s.Apart {
		next = Step{
			"Mend the first problem below, or see whether the clients would work on " + s.To + ":",
			problem.Run("switch --to", s.To, "--check"),
		}
	}
	v.say(IsNotReady, "Clients are refused", "some can't use cluster "+s.From+", which is in use"+also(others), next)
	v.general = len(others) == 0
}

// comesBeforeFailback reports whether a trouble stops the clients, or would stop a failback. Any other may end with one.
func comesBeforeFailback(t Trouble) bool {
	return slices.Contains([]string{needs.KindRefused, KindFront, KindHeld, KindLedger, KindSite}, t.Kind)
}

// restate corrects what scripts read.
func (v *Verdict) restate(s *Sites, blocked bool) {
	switch {
	case s.Disputed, blocked && v.State == Ready && !s.Unfenced:
		v.State = NotNow
		v.Advice = ""
		v.Command = nil
	case s.Read && s.Unfenced && v.State != SourceGone:
		v.State = NotNow
		v.advise("Let "+s.To+" follow again. This cuts what only "+s.To+" has, which can be exported afterwards:",
			problem.Run("failback --all"))
	case !s.Read && s.Follows && s.FromReadable:
		v.State = NotNow
		if s.Apart && v.Situation != IsStarting {
			v.advise("If it is down for those too, bring them to "+s.From+":", problem.Run("switch --to", s.From, "--lost"))
		}
	}
	for _, c := range []*problem.Command{&v.Command, &v.Next.Command} {
		if s.FromEmptied && isPlannedSwitch(*c) {
			// A planned switch needs both ledgers, and cluster s.From has lost its own.
			*c = c.With("--source-lost")
		}
	}
}

// isPlannedSwitch reports whether c is Lockstep's switch command without --source-lost.
func isPlannedSwitch(c problem.Command) bool {
	return c.Ours() && c[1] == "switch" && !slices.Contains(c, "--source-lost")
}

func (v *Verdict) failedOver(s *Sites, all []Trouble) {
	detail := s.To + " is back, and follows " + s.From + " only after a failback"
	if late, _ := split(all, KindDisputed); len(late) > 0 {
		detail = s.To + " is back with records that " + s.From + " lacks, and follows it only after a failback"
	}
	if !s.Read || !s.Unfenced {
		detail = "nothing is copied until " + s.To + " is back"
	}
	v.say(IsFailedOver, "Failed over to "+s.From, detail, Step{
		Text: "Bring " + s.To + " back as it was. The clients stay on " + s.From + ".",
	})
	v.general = true
}

func (v *Verdict) moved(s *Sites) {
	headline := "Moved to " + s.From
	next := Step{"When the clients are to return to " + s.To + ":", problem.Run("switch --to", s.To)}
	if s.Migration {
		next = Step{"Before you switch " + s.To + " off, look for producers that still write there:", problem.Run("diverged list")}
	}
	switch {
	case v.State == Ready:
		v.say(IsMoved, headline, v.cost(headline), next)
	case !s.Read:
		v.say(IsMoved, headline, "nothing is copied", next)
	case len(v.serious) > 0:
		v.say(IsMoved, headline, v.costAtLeast(), next)
	default:
		v.say(IsMoved, headline, s.To+" is catching up, so the way back is not ready yet", Step{Text: waitCopy})
	}
}

// Emptied replaces the verdict on waves on both clusters, of which one has lost its ledger. Whichever wave comes first, that is the cause.
func (res *Result) Emptied(cluster, other string) {
	res.State = NotNow
	res.say(IsNotReady, "Cluster "+cluster+" has come back without its ledger", "the fronts are shut for its waves",
		res.advise("If it has lost its topics too, bring their clients to "+other+":", problem.Run("switch --to", other, "--lost")))
}

// named returns the commands inside the troubles' sentences, which a verdict's own sentences may repeat.
func (res *Result) named() (all problem.Commands) {
	for _, t := range res.Troubles {
		all.Add(t.Named...)
	}
	return all
}

// ListCommands sets Commands. It comes after the last change of the troubles.
func (res *Result) ListCommands() { res.Commands = res.named() }

// Word puts a result in the clusters' names.
func (res *Result) Word(w problem.Wording) {
	named := res.named()
	word := func(v *Verdict) {
		for _, text := range []*string{&v.Headline, &v.Text, &v.Advice, &v.Next.Text} {
			*text = w.Text(*text, named...)
		}
		v.Command = w.Command(v.Command)
		v.Next.Command = w.Command(v.Next.Command)
		for i := range v.serious {
			v.serious[i] = w.Problem(v.serious[i])
		}
	}
	word(&res.Verdict)
	for i := range res.Mirrors {
		word(&res.Mirrors[i].Verdict)
	}
	for i := range res.Troubles {
		res.Troubles[i] = w.Problem(res.Troubles[i])
	}
	if res.ZeroLoss != nil {
		res.ZeroLoss.Text = w.Text(res.ZeroLoss.Text)
	}
}
