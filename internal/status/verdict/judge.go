package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Facts is all that a verdict rests on.
type Facts struct {
	Now time.Time
	// LedgerRead is when the ledger was last read to its end. LedgerFresh says that the instance may serve from it.
	LedgerRead  time.Time
	LedgerFresh bool
	LedgerGone  bool // its topic was deleted
	// Young says that the instance has started less than [StillAfter] ago, and Opening that it has not had a fresh ledger yet.
	Young, Opening bool
	Mirrors        []*Census // sorted by name
	Reports        []*Report // of all instances
	Findings       Findings  // about no single mirror; one that blocks does so for all
	// Clients is nil unless a topic that keeps its offsets is detached.
	Clients *clientnote.Census
	Swapped bool // Lockstep verifies the logins of this cluster's clients, so the brokers may not know them
}

// Judge returns the verdict.
func Judge(f *Facts) *Result {
	res := &Result{At: f.Now.UTC(), Mirrors: []Mirror{}}
	if !f.LedgerFresh || f.LedgerGone || f.Now.Sub(f.LedgerRead) > timing.ReportLife {
		return withoutLedger(res, f)
	}
	general := slices.Clone(f.Findings)
	for _, r := range byInstance(f.Reports) {
		if f.Now.Sub(r.At) <= timing.ReportLife {
			for _, x := range r.Findings {
				general.join(x)
			}
		}
	}
	res.Troubles = general.troubles("")
	for _, c := range f.Mirrors {
		j := join(c, f.Reports, f.Now)
		troubles := j.findings.troubles(c.Name)
		j.decide(slices.Concat(j.findings, general), f.Young)
		res.Mirrors = append(res.Mirrors, j.Mirror)
		res.Troubles = append(res.Troubles, troubles...)
	}
	sortTroubles(res.Troubles)
	res.sumUp()
	res.leave(f)
	return res
}

func (res *Result) sumUp() {
	res.Verdict = overall(res.Mirrors)
	if res.State == Ready && !res.Serious && len(res.Troubles) > 0 {
		if res.Next.Text == nothingToDo {
			res.Next.Text = "Look at what needs attention below."
		}
		res.Text += "; see " + plural.Of(len(res.Troubles), "warning") // the first line alone must not say that all is well
	}
}

// byInstance sorts reports, so that every instance chooses the same examples.
func byInstance(reports []*Report) []*Report {
	return slices.SortedFunc(slices.Values(reports), func(a, b *Report) int { return cmp.Compare(a.Instance, b.Instance) })
}

// NotKnown returns the verdict for the case that nothing can be measured.
func NotKnown(why string) Verdict {
	v := Verdict{State: Unknown, AtLeast: true, LossSeconds: -1, LossRecords: -1, LossBytes: -1, GroupsBackSeconds: -1, UnheardSeconds: -1}
	v.say(IsUnknown, "Not known", why, Step{})
	return v
}

// JustStarted is the cause of the troubles that every start passes through.
const JustStarted = "this instance has only just started"

// withoutLedger leaves all other troubles out, because the leases and reports in an old view only seem to have expired.
func withoutLedger(res *Result, f *Facts) *Result {
	title := "destination not reached yet"
	if !f.LedgerRead.IsZero() {
		title = "destination unreachable for " + Duration(Age(f.LedgerRead, f.Now))
	}
	if f.Now.Sub(f.LedgerRead) <= timing.ReportLife {
		title = "destination takes no writes to the ledger"
	}
	if f.LedgerGone {
		title = "the ledger was deleted"
	}
	res.Verdict = NotKnown(title + "; this instance can't fail over")
	res.Troubles = []Trouble{{
		Kind:    KindLedger,
		Blocks:  true,
		Title:   title,
		Cause:   "the ledger can't be read or written: brokers of the destination are down or cut off, a disk is full, or a right is missing",
		Remedy:  "Bring the destination back if it is down. Otherwise test this instance's connections and rights.",
		Command: problem.Run("check"),
	}}
	t := &res.Troubles[0]
	if f.LedgerGone {
		t.Cause = "the brokers no longer have the ledger's topic, and only the ledger knows the offsets of mirror topics"
		t.Remedy = "Keep this instance running, and keep the topics. Save the instance's copy of the ledger, and import that."
		t.Command = problem.Run("ledger export --output ledger.json")
	}
	res.general = true
	res.serious = slices.Clone(res.Troubles)
	res.Next = Step{Text: mendFirst}
	if f.Young && f.Opening && !f.LedgerGone {
		res.serious = nil
		res.Troubles[0] = Trouble{Kind: KindLedger, Blocks: true, Title: "ledger of the destination not read yet", Cause: JustStarted}
		res.say(IsStarting, "Starting", "this instance is connecting to the destination", Step{Text: waitStart})
	}
	for _, c := range f.Mirrors {
		res.Mirrors = append(res.Mirrors, Mirror{Name: c.Name, WaveOf: c.WaveOf, Verdict: res.Verdict, BytesPerSecond: -1})
	}
	return res
}

// joined is a mirror's shares, added up.
type joined struct {
	Mirror
	census   *Census
	findings Findings

	safe, heard time.Time
	groups      Groups
	hearing     int // partitions whose source answers
	away        string
	alive       bool
	empty       bool // an instance has found nothing to mirror
}

func join(c *Census, reports []*Report, now time.Time) *joined {
	j := &joined{census: c, findings: c.findings(), safe: now, groups: Groups{Safe: now}}
	j.Mirror = Mirror{Name: c.Name, WaveOf: c.WaveOf, States: c.states, StoppedTopics: c.stoppedTopics.n, Owners: map[int32]string{}}
	j.Topics = c.topics.n
	j.Partitions = c.measured + c.stopping
	// The newest report on a ledger partition is its owner's. What no report covers is unknown.
	left := c.homes
	for _, r := range slices.SortedFunc(slices.Values(reports), func(a, b *Report) int { return b.At.Compare(a.At) }) {
		s, owns := r.Shares[c.Name], 0
		for home, n := range s.Homes {
			n = min(n, left[home])
			if n > 0 && j.Owners[int32(home)] == "" {
				j.Owners[int32(home)] = r.Instance
				left[home] -= n
				owns += n
			}
		}
		j.add(r, &s, owns, now)
	}
	for _, r := range byInstance(reports) {
		s := r.Shares[c.Name]
		if now.Sub(r.At) <= timing.ReportLife {
			j.away = cmp.Or(j.away, s.Away)
			j.alive = j.alive || s.Alive
			j.empty = j.empty || s.Empty
			for _, f := range s.Findings {
				j.findings.join(f)
			}
		}
	}
	j.uncovered(left[:])
	j.Coverage = CoverageOf(reports, c.Name, now)
	j.figures(now)
	return j
}

func (j *joined) add(r *Report, s *Share, owns int, now time.Time) {
	if owns == 0 || s.Mirrored == 0 {
		return
	}
	j.heard = latest(j.heard, s.Heard)
	j.groups = Groups{
		Off:  j.groups.Off || s.Groups.Off,
		Safe: earliest(j.groups.Safe, s.Groups.Safe),
		Why:  cmp.Or(j.groups.Why, s.Groups.Why),
	}
	if now.Sub(r.At) > timing.ReportLife {
		j.safe = earliest(j.safe, s.Stored)
		j.AtLeast = true
		j.BytesPerSecond = -1
		j.findings.Add("", "", Trouble{
			Kind: KindInstanceGone, Blocks: true, Title: fmt.Sprintf("instance %s silent for %s", r.Instance, Duration(Age(r.At, now))),
			Cause: "it mirrored " + plural.Of(owns, "partition") +
				" and no longer reports: it has ended, can't write to the ledger, or its clock is behind",
			Remedy: "Start it again. Other instances take over after instance.session_timeout.", Command: problem.Run("instances"),
		})
		return
	}
	if r.At.Before(now) { // its instance may have been killed since, with what it had in memory
		j.safe = earliest(j.safe, latest(s.Stored, s.Safe.Add(-timing.InMemory)))
	}
	j.safe = earliest(j.safe, s.Safe)
	j.AtLeast = j.AtLeast || s.Uncounted > 0
	j.LossRecords += s.Records
	j.LossBytes = Add(j.LossBytes, s.Bytes)
	j.BytesPerSecond = Add(j.BytesPerSecond, s.Rate)
	j.hearing += s.Mirrored - s.Unheard
	j.Backlog.join(s.Backlog)
}

func (j *joined) uncovered(left []int) {
	n := 0
	for _, k := range left {
		n += k
	}
	if n == 0 {
		return
	}
	j.safe = time.Time{}
	j.AtLeast = true
	j.BytesPerSecond = -1
	j.findings.join(Finding{Noun: "partition", Trouble: Trouble{
		Kind: KindUnmeasured, Blocks: true, Count: n, Title: "not measured",
		Cause:  "no instance reports on them: they are moving to another instance, or theirs lacks this mirror or runs an older release",
		Remedy: "If this lasts, give all instances the same mirrors and release.", Command: problem.Run("instances"),
	}})
}

// figures turns the times into the verdict's numbers, and adds the troubles that only the sum shows.
func (j *joined) figures(now time.Time) {
	// No time bounds the loss of records that the destination has deleted again.
	trimmed := slices.ContainsFunc(j.findings, func(f Finding) bool { return f.Kind == KindRetention })
	if j.census.measured == 0 || j.census.stopping > 0 || trimmed {
		j.safe = time.Time{}
		j.AtLeast = true
	}
	j.GroupsOff = j.groups.Off
	j.UnheardSeconds = Age(j.heard, now)
	j.unheard = !j.alive && j.UnheardSeconds >= SilentAfter.Seconds()
	// The source is away if no partition hears from it, and an instance has given a reason why it can't be asked.
	away := j.hearing == 0 && j.away != ""
	// The mirror needs its source while some partitions have not begun to fail over (measured), and before it has any (States is empty).
	// After a failover, a source that is away is no trouble.
	needsSource := j.census.measured > 0 || len(j.States) == 0
	if away && needsSource {
		j.sourceAway()
	}
	// An offset can't stand beyond the records that are here.
	j.groups.Safe = earliest(j.groups.Safe, j.safe)
	if j.census.measured > 0 && !j.findings.blocks() {
		j.addBehind(now)
	}
	j.safe = earliest(j.safe, j.Coverage.Until())
	j.groups.Safe = earliest(j.groups.Safe, j.safe)
	j.LossSeconds = Age(j.safe, now)
	j.GroupsBackSeconds = Age(j.groups.Safe, now)
	uncounted := j.Coverage.Uncopied > 0 || j.Coverage.Listed.IsZero()
	j.AtLeast = j.AtLeast || uncounted
	// The loss is unknown (-1) if the source has topics that are not copied yet, or has never listed its topics (uncounted). So is a
	// count of 0 that leaves some partitions out (AtLeast), because it would pass for "nothing is missing".
	partialZero := j.AtLeast && j.LossRecords == 0
	if uncounted || partialZero {
		j.LossRecords = -1
		j.LossBytes = -1
	}
}

// addBehind names the first of the times that is too old.
func (j *joined) addBehind(now time.Time) {
	describe := j.census.Run("describe")
	back := now.Sub(j.groups.Safe)
	switch c := j.Coverage; {
	case now.Sub(j.safe) > MaxLoss:
		j.findings.Add("", "", Trouble{
			Kind: KindBehind, Blocks: true, Title: "copy not confirmed", Command: describe,
			Cause: "some partitions have not been seen at the source's end within the last " + Duration(MaxLoss.Seconds()),
		})
	case now.Sub(c.Listed) > MaxLoss:
		j.findings.Add("", "", Trouble{
			Kind:    KindSource,
			Blocks:  true,
			Title:   "new topics are not seen",
			Command: problem.Run("check"),
			Cause:   "the source has not listed its topics within the last " + Duration(MaxLoss.Seconds()),
			Remedy:  "Test connections and rights.",
		})
	case now.Sub(c.Until()) > MaxLoss:
		j.findings.Add("", "", Trouble{
			Kind: KindUnmeasured, Blocks: true, Title: plural.Of(c.Uncopied, "topic") + " not copied", Command: describe,
			Cause: "the mirror selects " + c.Topics() + ", but the copy has not begun",
		})
	case !j.GroupsOff && back > groupsWarned:
		j.findings = slices.DeleteFunc(j.findings, func(f Finding) bool { return f.Cause == j.groups.Why })
		j.findings.add("", "", j.groups.Why == "", Trouble{
			Kind: KindGroups, Blocks: back > MaxGroupsBack, Title: "group offsets not in step", Command: describe.With("--groups"),
			Cause: cmp.Or(j.groups.Why, "not all groups have been read from the source and written here yet"),
		})
	}
}

// sourceAway replaces the partitions' complaints with their common cause.
func (j *joined) sourceAway() {
	j.findings = slices.DeleteFunc(j.findings, func(f Finding) bool { return f.Kind == KindSource })
	t := Trouble{
		Kind: KindSourceGone, Blocks: true, Title: "source unreachable", Cause: j.away, Command: problem.Run("check"),
		Remedy: "If only the link is down, mend that: mirroring then goes on by itself.",
	}
	if j.UnheardSeconds >= 0 {
		t.Title += " for " + Duration(j.UnheardSeconds)
	}
	if j.alive {
		t.Kind = KindSource
		t.Title = "source can't be used"
		t.Remedy = "The source answers, so its clients may be well. Mend the login, the certificate or the address."
	}
	j.findings.Add("", "", t)
}

// overall is the verdict of the mirror that needs attention most. Mirrors that are ready add up.
func overall(mirrors []Mirror) Verdict {
	if len(mirrors) == 0 {
		return NotKnown("no mirror is configured")
	}
	first := slices.MinFunc(mirrors, func(a, b Mirror) int {
		urgency := func(m Mirror) int { return slices.Index([]bool{m.Situation == IsGone, m.Serious, true}, true) }
		return cmp.Or(slices.Index(States(), a.State)-slices.Index(States(), b.State), urgency(a)-urgency(b))
	})
	v := first.Verdict
	meant := []Mirror{first}
	for _, m := range mirrors {
		if m.State == FailedOver || m.Name == first.Name {
			continue
		}
		v.addLoss(&m.Verdict) // the text may be about one mirror, but the figures are about all
		if v.State != Ready {
			continue
		}
		meant = append(meant, m)
		v.UnheardSeconds = worst(v.UnheardSeconds, m.UnheardSeconds)
		v.Text = v.Headline + ": " + v.cost(v.Headline)
		v.Advice = ""
		v.Command = nil
		if v.Next.Command.Ours() && v.Next.Command[1] == "switch" { // it would move only one of them
			v.Next = Step{Text: "The waves' lines below say which of them can move."}
		}
	}
	if len(meant) < len(mirrors) && !v.general {
		v.Text += " (" + named(meant) + ")"
	}
	for _, m := range mirrors {
		v.despite(m.serious)
	}
	return v
}

// addLoss adds the figures of another mirror.
func (v *Verdict) addLoss(other *Verdict) {
	v.Topics += other.Topics
	v.Partitions += other.Partitions
	v.LossSeconds = worst(v.LossSeconds, other.LossSeconds)
	v.LossRecords = Add(v.LossRecords, other.LossRecords)
	v.LossBytes = Add(v.LossBytes, other.LossBytes)
	v.AtLeast = v.AtLeast || other.AtLeast
	v.GroupsBackSeconds = worst(v.GroupsBackSeconds, other.GroupsBackSeconds)
	v.GroupsOff = v.GroupsOff && other.GroupsOff
}
