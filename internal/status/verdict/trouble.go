package verdict

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
)

// These are the kinds of troubles. A mirror's warnings bring further ones.
const (
	KindLedger       = "ledger"
	KindSourceGone   = "source_gone"
	KindDestination  = "destination_error"
	KindFailed       = "failed"
	KindTopicFailed  = "topic_failed"
	KindSource       = "source_error"
	KindInstanceGone = "instance_gone"
	KindUnmeasured   = "unmeasured"
	KindPaused       = "paused"
	KindWaiting      = "waiting"
	KindTransaction  = "transaction"
	KindBehind       = "behind"
	KindLate         = "late"
	KindRetention    = "retention"
	KindGroups       = "groups"
	KindConfig       = "config"
	KindDetach       = "detach"
	KindDrill        = "drill"
	KindDirectWrite  = "direct_write"
	KindRemoved      = "source_removed"
	KindSelection    = "selection"
	KindBegin        = "begin"
	KindLedgerConfig = ledger.WrongConfigs
)

// These are the kinds that only an installation at two sites has.
const (
	KindDisputed = "disputed"
	KindSite     = "site"
	KindFront    = "front"
)

// OfClusterInUse reports whether a trouble matters in the half whose cluster has the clients. That its mirror stands still does not.
func OfClusterInUse(t Trouble) bool {
	return slices.Contains([]string{
		KindLedger, KindLedgerConfig, KindFailed, KindLate, KindDetach, KindUnwritable, KindDroppedCommits, needs.KindRefused,
	}, t.Kind)
}

// AwaitsFailback reports whether a trouble is about topics that are mirrored only after a failback.
func AwaitsFailback(t Trouble) bool {
	return t.Kind == KindTopicFailed && t.Command.Ours() && t.Command[1] == "failback"
}

// Trouble is a problem that a verdict names. One that blocks keeps the verdict from being Ready.
type Trouble = problem.Problem

// rank puts what blocks first, and causes before their effects.
func rank(t *Trouble) int {
	order := []string{
		KindLedger, KindSourceGone, needs.KindRefused, KindSourceLoss, KindDestination,
		KindFailed, KindTopicFailed, KindSource, KindInstanceGone, KindUnmeasured,
		KindPaused, KindWaiting, KindTransaction, KindBehind, KindLate, KindRetention, KindGroups, t.Kind,
	}
	if t.Blocks {
		return slices.Index(order, t.Kind) - len(order)
	}
	return slices.Index(order, t.Kind)
}

// Finding is a trouble that is still being counted. If Noun is set, the count and the noun will precede the title.
type Finding struct {
	Trouble
	Noun string `json:"noun,omitempty"`

	// Reports don't carry these, because earlier releases would refuse them.
	passing bool     // it is a step of a first copy
	names   []string // all that it was added for
}

// Findings joins findings that are alike, so that 5,000 partitions with one fault make one entry.
type Findings []Finding

// These bound a list of findings.
const (
	maxWhere  = 3
	maxCauses = 3 // for one title
	maxText   = 600
)

// Add counts t for one partition or topic, which noun and name describe. Both are empty if t is about neither.
func (fs *Findings) Add(noun, name string, t Trouble) { fs.add(noun, name, false, t) }

func (fs *Findings) add(noun, name string, passing bool, t Trouble) {
	if noun != "" {
		t.Count = 1
		t.Where = []string{name}
	}
	t.Cause = bounded(t.Cause)
	to := fs.join(Finding{Trouble: t, Noun: noun, passing: passing})
	to.names = append(to.names, t.Where...)
}

// Names returns all partitions or topics that this instance has counted for the finding.
func (f *Finding) Names() []string { return f.names }

// bounded makes a cause fit for a report.
func bounded(cause string) string {
	cause = plain.Cause(cause)
	if len(cause) > maxText {
		return strings.ToValidUTF8(cause[:maxText], "") + "…"
	}
	return cause
}

func (fs *Findings) join(f Finding) *Finding {
	causes := 0
	for i := range *fs {
		to := &(*fs)[i]
		if to.Kind != f.Kind || to.Title != f.Title || to.Mirror != f.Mirror {
			continue
		}
		causes++
		passing := to.passing && f.passing // the steps of what ends by itself need no entry each
		mayStayApart := causes < maxCauses && !passing
		if mayStayApart && to.Cause != f.Cause && to.gist() != f.gist() {
			// The cause differs in more than numbers and names, and an entry shows only its first cause. So this one gets an entry of its
			// own, up to maxCauses entries for a title.
			continue
		}
		if to.Cause == f.Cause && to.Remedy == f.Remedy { // only this instance's own report still has the commands
			to.Named.Add(f.Named...)
		}
		to.Blocks = to.Blocks || f.Blocks
		to.passing = passing
		if len(f.Where) > 0 && slices.Contains(to.Where, f.Where[0]) { // every instance reports the same topics
			to.Count = max(to.Count, f.Count)
			return to
		}
		to.Count += f.Count
		if room := maxWhere - len(to.Where); room > 0 {
			to.Where = slices.Concat(to.Where, f.Where[:min(room, len(f.Where))])
		}
		return to
	}
	*fs = append(*fs, f)
	return &(*fs)[len(*fs)-1]
}

// gist is the cause without offsets, ports and the topic's name.
func (f *Finding) gist() string {
	cause := f.Cause
	if len(f.Where) > 0 {
		cause = strings.ReplaceAll(cause, f.Where[0], "")
	}
	return strings.Join(strings.FieldsFunc(cause, unicode.IsDigit), "")
}

func (fs *Findings) blocks() bool {
	return slices.ContainsFunc(*fs, func(f Finding) bool { return f.Blocks })
}

// blockers returns those that block, joined by their titles, because a headline doesn't tell causes apart.
func (fs *Findings) blockers() []Trouble {
	var joined Findings
	for _, f := range *fs {
		f.Cause = ""
		f.Where = nil
		if f.Blocks {
			joined.join(f)
		}
	}
	return joined.troubles("")
}

func split(troubles []Trouble, kind string) (of, others []Trouble) {
	for _, t := range troubles {
		if t.Kind == kind {
			of = append(of, t)
		} else {
			others = append(others, t)
		}
	}
	return of, others
}

// recalled returns the commands inside the sentences of a trouble that has come through the ledger.
func recalled(t Trouble) problem.Commands {
	if AwaitsFailback(t) {
		return problem.Commands{problem.Run("diverged export --all --output cut.jsonl")}.In(t.Remedy)
	}
	return stored.Warning(t.Cause, t.Mirror, t.Kind)
}

// troubles ends the counting.
func (fs *Findings) troubles(mirror string) []Trouble {
	out := make([]Trouble, 0, len(*fs))
	for _, f := range *fs {
		f.Mirror = mirror
		if f.Noun != "" {
			f.Title = plural.Of(f.Count, f.Noun) + " " + f.Title
		}
		f.Named.Add(recalled(f.Trouble)...)
		out = append(out, f.Trouble)
	}
	sortTroubles(out)
	return out
}

func sortTroubles(ts []Trouble) {
	slices.SortStableFunc(ts, func(a, b Trouble) int { return cmp.Compare(rank(&a), rank(&b)) })
}
