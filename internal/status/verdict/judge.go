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

// Facts is the complete input from which the verdict is computed: the health of the ledger, the ledger's counts for each mirror, and the
// measurements that the instances have reported.
type Facts struct {
	Now time.Time
	// LedgerRead is when the ledger was last read to its end. LedgerFresh is set if the instance's copy of the ledger is recent enough for
	// serving clients.
	LedgerRead  time.Time
	LedgerFresh bool
	LedgerGone  bool // the ledger's topic was deleted
	// RecentlyStarted is set if the instance started less than [StallAfter] ago. Opening is set if the instance's copy of the ledger has
	// never been up to date.
	RecentlyStarted, Opening bool
	Mirrors                  []*LedgerCounts // sorted by name
	Reports                  []*Report       // of all instances
	// problems that belong to no single mirror; a blocking problem makes every mirror "not ready"
	Findings Findings
	Own      Findings // the problems of this instance itself, which are also in its report
	// Clients lists who still connects through Lockstep. The verdict needs the list to say when Lockstep can be switched off after a
	// detach. So Clients is nil unless a topic is detached with unchanged offsets.
	Clients *clientnote.Census
	// Swapped is set if Lockstep swaps the logins of this cluster's clients. The clients' own credentials might then not work at the
	// brokers.
	Swapped bool
}

// Judge returns the verdict.
func Judge(f *Facts) *Result {
	res := &Result{At: f.Now.UTC(), Mirrors: []Mirror{}}
	if !f.LedgerFresh || f.LedgerGone || f.Now.Sub(f.LedgerRead) > timing.ReportTTL {
		return withoutLedger(res, f)
	}
	general := slices.Clone(f.Findings)
	for _, r := range byInstance(f.Reports) {
		if f.Now.Sub(r.At) <= timing.ReportTTL {
			for _, x := range r.Findings {
				general.join(x)
			}
		}
	}
	res.Troubles = general.troubles("")
	for _, c := range f.Mirrors {
		j := sumShares(c, f.Reports, f.Now)
		troubles := j.findings.troubles(c.Name)
		j.decide(slices.Concat(j.findings, general), f.RecentlyStarted)
		res.Mirrors = append(res.Mirrors, j.Mirror)
		res.Troubles = append(res.Troubles, troubles...)
	}
	sortTroubles(res.Troubles)
	res.sumUp()
	res.applyDetached(f)
	return res
}

func (res *Result) sumUp() {
	res.Verdict = overall(res.Mirrors)
	if res.State == Ready && !res.Serious && len(res.Troubles) > 0 {
		if res.Next.Text == nothingToDo {
			res.Next.Text = "Look at what needs attention below."
		}
		// mention the warnings, because the first line alone must not suggest that all is well
		res.Text += "; see " + plural.Of(len(res.Troubles), "warning")
	}
}

// byInstance returns the reports sorted by instance, so that every instance shows the same examples in its verdict.
func byInstance(reports []*Report) []*Report {
	return slices.SortedFunc(slices.Values(reports), func(a, b *Report) int { return cmp.Compare(a.Instance, b.Instance) })
}

// NotKnown returns the verdict for the case that nothing can be measured.
func NotKnown(why string) Verdict {
	v := Verdict{
		State:               Unknown,
		AtLeast:             true,
		LossSeconds:         -1,
		LossRecords:         -1,
		LossBytes:           -1,
		GroupsBackSeconds:   -1,
		SourceSilentSeconds: -1,
	}
	v.setHeadline(IsUnknown, "Not known", why, Step{})
	return v
}

// JustStarted is the cause shown for troubles that are normal while an instance starts.
const JustStarted = "this instance has only just started"

// withoutLedger returns the verdict for an instance that can't use the ledger. The verdict lists no problem that is derived from the
// instance's copy of the ledger, which is outdated. Other instances' leases and reports in that copy would wrongly appear to have expired.
func withoutLedger(res *Result, f *Facts) *Result {
	title := "destination not reached yet"
	if !f.LedgerRead.IsZero() {
		title = "destination unreachable for " + Duration(Age(f.LedgerRead, f.Now))
	}
	if f.Now.Sub(f.LedgerRead) <= timing.ReportTTL {
		title = "destination takes no writes to the ledger"
	}
	if f.LedgerGone {
		title = "the ledger was deleted"
	}
	res.Verdict = NotKnown(title + "; this instance can't fail over")
	res.Troubles = []problem.Problem{{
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
	if f.RecentlyStarted && f.Opening && !f.LedgerGone {
		res.serious = nil
		res.Troubles[0] = problem.Problem{
			Kind:   KindLedger,
			Blocks: true,
			Title:  "ledger of the destination not read yet",
			Cause:  JustStarted,
		}
		res.setHeadline(IsStarting, "Starting", "this instance is connecting to the destination", Step{Text: waitStart})
	}
	// An expired certificate may be the very reason why the ledger can't be read.
	for _, t := range f.Own.troubles("") {
		if !NeedsNoLedger(t) {
			continue
		}
		res.Troubles = append(res.Troubles, t)
		if t.Blocks {
			res.serious = append(res.serious, t)
		}
	}
	for _, c := range f.Mirrors {
		res.Mirrors = append(res.Mirrors, Mirror{Name: c.Name, WaveOf: c.WaveOf, Verdict: res.Verdict, BytesPerSecond: -1})
	}
	return res
}

// mirrorTotals holds the sums of all instances' measurements of one mirror, together with the problems found. It is the working state from
// which the mirror's verdict is decided.
type mirrorTotals struct {
	Mirror
	counts   *LedgerCounts
	findings Findings

	safe, lastResponse time.Time
	groups             GroupSync
	responding         int // the number of partitions for which the source responds
	sourceError        string
	sourceAlive        bool
	empty              bool // an instance has found nothing to mirror
}

func sumShares(c *LedgerCounts, reports []*Report, now time.Time) *mirrorTotals {
	j := &mirrorTotals{counts: c, findings: c.findings(), safe: now, groups: GroupSync{Safe: now}}
	j.Mirror = Mirror{Name: c.Name, WaveOf: c.WaveOf, States: c.states, StoppedTopics: c.stoppedTopics.n, Owners: map[int32]string{}}
	j.Topics = c.topics.n
	j.HiddenTopics = c.Hidden
	j.Partitions = c.measured + c.stopping
	// Find out which instance measures each mirrored partition. The mirrored partitions are assigned to instances in sets, one set for each
	// partition of the ledger topic. Each set is attributed to the instance with the newest report that covers it. For partitions that no
	// report covers, it is unknown how many records a failover would lose.
	uncovered := c.byLedgerPartition
	for _, r := range slices.SortedFunc(slices.Values(reports), func(a, b *Report) int { return b.At.Compare(a.At) }) {
		s, owns := r.Shares[c.Name], 0
		for ledgerPartition, n := range s.Homes {
			n = min(n, uncovered[ledgerPartition])
			if n > 0 && j.Owners[int32(ledgerPartition)] == "" {
				j.Owners[int32(ledgerPartition)] = r.Instance
				uncovered[ledgerPartition] -= n
				owns += n
			}
		}
		j.add(r, &s, owns, now)
	}
	for _, r := range byInstance(reports) {
		s := r.Shares[c.Name]
		if now.Sub(r.At) <= timing.ReportTTL {
			j.sourceError = cmp.Or(j.sourceError, s.Away)
			j.sourceAlive = j.sourceAlive || s.Alive
			j.empty = j.empty || s.Empty
			for _, f := range s.Findings {
				j.findings.join(f)
			}
		}
	}
	j.addUnmeasured(uncovered[:])
	j.Coverage = CoverageOf(reports, c.Name, now)
	j.computeFigures(now)
	return j
}

func (j *mirrorTotals) add(r *Report, s *Share, owns int, now time.Time) {
	if owns == 0 || s.Mirrored == 0 {
		return
	}
	j.lastResponse = latest(j.lastResponse, s.Heard)
	j.groups = GroupSync{
		Off:  j.groups.Off || s.Groups.Off,
		Safe: earliest(j.groups.Safe, s.Groups.Safe),
		Why:  cmp.Or(j.groups.Why, s.Groups.Why),
	}
	if now.Sub(r.At) > timing.ReportTTL {
		j.safe = earliest(j.safe, s.Stored)
		j.AtLeast = true
		j.BytesPerSecond = -1
		j.findings.Add("", "", problem.Problem{
			Kind: KindInstanceGone, Blocks: true, Title: fmt.Sprintf("instance %s silent for %s", r.Instance, Duration(Age(r.At, now))),
			Cause: "it mirrored " + plural.Of(owns, "partition") +
				" and no longer reports: it has ended, can't write to the ledger, or its clock is behind",
			Remedy: "Start it again. Other instances take over after instance.session_timeout.", Command: problem.Run("instances"),
		})
		return
	}
	if r.At.Before(now) {
		// The instance may have been killed since it wrote its report. Records that were waiting in its memory behind an open transaction
		// would then be gone. So move back the time up to which the copy counts as complete.
		j.safe = earliest(j.safe, latest(s.Stored, s.Safe.Add(-timing.MaxUnspooledTime)))
	}
	j.safe = earliest(j.safe, s.Safe)
	j.AtLeast = j.AtLeast || s.Uncounted > 0
	j.LossRecords += s.Records
	j.LossBytes = AddKnown(j.LossBytes, s.Bytes)
	j.BytesPerSecond = AddKnown(j.BytesPerSecond, s.Rate)
	j.responding += s.Mirrored - s.Unheard
	j.Backlog.join(s.Backlog)
}

func (j *mirrorTotals) addUnmeasured(uncovered []int) {
	n := 0
	for _, k := range uncovered {
		n += k
	}
	if n == 0 {
		return
	}
	j.safe = time.Time{}
	j.AtLeast = true
	j.BytesPerSecond = -1
	j.findings.join(Finding{Noun: "partition", Trouble: problem.Problem{
		Kind: KindUnmeasured, Blocks: true, Count: n, Title: "not measured",
		Cause:  "no instance reports on them: they are moving to another instance, or theirs lacks this mirror or runs an older release",
		Remedy: "If this lasts, give all instances the same mirrors and release.", Command: problem.Run("instances"),
	}})
}

// computeFigures computes the numbers that the verdict shows, such as how many seconds of writes a failover would lose. Call it after all
// instances' reports have been added up. It also adds the problems that concern the mirror as a whole, such as an unreachable source.
func (j *mirrorTotals) computeFigures(now time.Time) {
	// If the destination's retention has deleted copied records, the loss can't be stated as "at most so many seconds of writes".
	trimmed := slices.ContainsFunc(j.findings, func(f Finding) bool { return f.Kind == KindRetention })
	if j.counts.measured == 0 || j.counts.stopping > 0 || trimmed {
		j.safe = time.Time{}
		j.AtLeast = true
	}
	j.GroupsOff = j.groups.Off
	j.SourceSilentSeconds = Age(j.lastResponse, now)
	j.sourceSilent = !j.sourceAlive && j.SourceSilentSeconds >= SilentAfter.Seconds()
	// The source counts as unreachable if two things are true. No partition gets responses from the source, and an instance has reported
	// why its requests fail.
	away := j.responding == 0 && j.sourceError != ""
	// An unreachable source is a problem only while the mirror needs the source. The mirror needs it if some partitions have not begun to
	// fail over, or if the mirror has no partitions yet. counts.measured is the number of partitions that have not begun to fail over.
	needsSource := j.counts.measured > 0 || len(j.States) == 0
	if away && needsSource {
		j.addSourceUnreachable()
	}
	// Group offsets can't be more up to date than the records on the destination.
	j.groups.Safe = earliest(j.groups.Safe, j.safe)
	if j.counts.measured > 0 && !j.findings.blocks() {
		j.addBehind(now)
	}
	j.safe = earliest(j.safe, j.Coverage.Until())
	j.groups.Safe = earliest(j.groups.Safe, j.safe)
	j.LossSeconds = Age(j.safe, now)
	j.GroupsBackSeconds = Age(j.groups.Safe, now)
	uncounted := j.Coverage.Uncopied > 0 || j.Coverage.Listed.IsZero()
	j.AtLeast = j.AtLeast || uncounted
	// The number of missing records is unknown (-1) if the source has topics that are not copied yet, or has never listed its topics
	// (uncounted). A count of 0 that leaves some partitions out (AtLeast) is also shown as unknown, because it would be read as "nothing is
	// missing".
	partialZero := j.AtLeast && j.LossRecords == 0
	if uncounted || partialZero {
		j.LossRecords = -1
		j.LossBytes = -1
	}
}

// addBehind adds a problem if the mirror is too far behind. It adds only the first of these that applies:
//   - The copy has not reached the source's end for too long.
//   - The source has not listed its topics for too long, so new topics may be missing.
//   - A selected topic has waited too long for its copy to begin.
//   - The groups' offsets have not been copied for too long.
func (j *mirrorTotals) addBehind(now time.Time) {
	describe := j.counts.Command("describe")
	back := now.Sub(j.groups.Safe)
	switch c := j.Coverage; {
	case now.Sub(j.safe) > MaxLoss:
		j.findings.Add("", "", problem.Problem{
			Kind: KindBehind, Blocks: true, Title: "copy not confirmed", Command: describe,
			Cause: "some partitions have not been seen at the source's end within the last " + Duration(MaxLoss.Seconds()),
		})
	case now.Sub(c.Listed) > MaxLoss:
		j.findings.Add("", "", problem.Problem{
			Kind:    KindSource,
			Blocks:  true,
			Title:   "new topics are not seen",
			Command: problem.Run("check"),
			Cause:   "the source has not listed its topics within the last " + Duration(MaxLoss.Seconds()),
			Remedy:  "Test connections and rights.",
		})
	case now.Sub(c.Until()) > MaxLoss:
		j.findings.Add("", "", problem.Problem{
			Kind: KindUnmeasured, Blocks: true, Title: plural.Of(c.Uncopied, "topic") + " not copied", Command: describe,
			Cause: "the mirror selects " + c.Topics() + ", but the copy has not begun",
		})
	case !j.GroupsOff && back > groupsWarnAfter:
		j.findings = slices.DeleteFunc(j.findings, func(f Finding) bool { return f.Cause == j.groups.Why })
		j.findings.add("", "", j.groups.Why == "", problem.Problem{
			Kind: KindGroups, Blocks: back > MaxGroupsBack, Title: "group offsets not in step", Command: describe.With("--groups"),
			Cause: cmp.Or(j.groups.Why, "not all groups have been read from the source and written here yet"),
		})
	}
}

// addSourceUnreachable adds "source unreachable" to the mirror's list of problems. It removes the single partitions' errors in reading from
// the source, because they all have this one cause.
func (j *mirrorTotals) addSourceUnreachable() {
	j.findings = slices.DeleteFunc(j.findings, func(f Finding) bool { return f.Kind == KindSource })
	t := problem.Problem{
		Kind: KindSourceGone, Blocks: true, Title: "source unreachable", Cause: j.sourceError, Command: problem.Run("check"),
		Remedy: "If only the link is down, mend that: mirroring then goes on by itself.",
	}
	if j.SourceSilentSeconds >= 0 {
		t.Title += " for " + Duration(j.SourceSilentSeconds)
	}
	if j.sourceAlive {
		t.Kind = KindSource
		t.Title = "source can't be used"
		t.Remedy = "The source answers, so its clients may be well. Mend the login, the certificate or the address."
	}
	j.findings.Add("", "", t)
}

// overall returns the verdict of the mirror that needs attention most. If that mirror is ready, the text covers all ready mirrors together.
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
		v.SourceSilentSeconds = maxKnown(v.SourceSilentSeconds, m.SourceSilentSeconds)
		v.Text = v.Headline + ": " + v.lossText(v.Headline)
		v.Advice = ""
		v.Command = nil
		if v.Next.Command.Ours() && v.Next.Command[1] == "switch" {
			// The next step so far is a switch command for only one mirror or wave. This verdict covers several, so refer to their own
			// lines instead.
			v.Next = Step{Text: "The waves' lines below say which of them can move."}
		}
	}
	if len(meant) < len(mirrors) && !v.general {
		v.Text += " (" + describeMirrors(meant) + ")"
	}
	for _, m := range mirrors {
		v.flagSerious(m.serious)
	}
	return v
}

// addLoss adds the figures of another mirror.
func (v *Verdict) addLoss(other *Verdict) {
	v.Topics += other.Topics
	v.Partitions += other.Partitions
	v.LossSeconds = maxKnown(v.LossSeconds, other.LossSeconds)
	v.LossRecords = AddKnown(v.LossRecords, other.LossRecords)
	v.LossBytes = AddKnown(v.LossBytes, other.LossBytes)
	v.AtLeast = v.AtLeast || other.AtLeast
	v.GroupsBackSeconds = maxKnown(v.GroupsBackSeconds, other.GroupsBackSeconds)
	v.GroupsOff = v.GroupsOff && other.GroupsOff
}
