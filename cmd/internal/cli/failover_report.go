package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

const unknown = "unknown"

// addLeft adds what a failover has left behind, and where the groups stand.
func addLeft(a *answer, sel control.Selection, r *control.Result) {
	var all, lacking []table.Row
	var remarks alike
	for _, o := range r.Partitions {
		row := leftRow(o)
		all = append(all, row)
		if o.LastFailover != nil && o.Outcome == control.OutcomeDone {
			remarks.add(nameOf(o.Partition), leftNotes(o.Partition))
			if o.CheckCompleteness().Missing > 0 {
				lacking = append(lacking, columns(row, []int{1, 2, 4, 7, 9}))
			}
		}
	}
	header := table.Row{
		"mirror", "topic", "partition", "state", "mirrored up to", "epoch", "timestamp", "source's end", "as of", "left behind",
	}
	if a.wide {
		a.table(header, all)
	} else {
		a.table(columns(header, []int{1, 2, 4, 7, 9}), lacking)
	}
	a.listAlike(markWarning, remarks)
	if sum := sumUp(r); r.IsFinal() && sum.partitions > 0 {
		sum.addDetails(a, sel)
		if r.Groups != nil {
			a.say("%s", groupsStanding(r.Groups))
			addGroups(a, r.Groups)
		}
	}
}

func leftRow(o control.Outcome) table.Row {
	row := table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State}
	l := o.LastFailover
	rep := o.CheckCompleteness()
	if l == nil || o.Outcome != control.OutcomeDone {
		return append(row, "-", "-", "-", "-", "-", "-")
	}
	end := unknown
	heard := unknown
	left := unknown
	if rep.SourceEnd >= 0 {
		end = num(rep.SourceEnd)
	}
	if !rep.AsOf.IsZero() {
		heard = withoutToday(utc(rep.AsOf))
	}
	switch {
	case rep.Complete:
		left = "0"
	case rep.Missing > 0:
		left = "at least " + num(rep.Missing)
	case len(l.Open) > 0:
		left = plural.Of(len(l.Open), "transaction")
	}
	return append(row, num(l.Offset), num(l.Epoch), withoutToday(timestamp(l.Timestamp)), end, heard, left)
}

// withoutToday drops today's date from a time, so that the table fits a terminal.
func withoutToday(at string) string {
	return strings.TrimPrefix(at, time.Now().UTC().Format(time.DateOnly)+"T")
}

// leftNotes returns a stopped partition's notes, without those that the verdict sums up.
func leftNotes(p control.Partition) string {
	var out, txns []string
	add := func(when bool, text string) {
		if when {
			out = append(out, text)
		}
	}
	l := p.LastFailover
	for _, t := range l.Open {
		txns = append(txns, fmt.Sprintf("producer id %d from offset %d", t.Producer, t.First))
	}
	add(len(txns) > 0, "open transactions were left out: "+someOf(txns))
	add(l.Part, "the last transactions may be here only in part")
	add(l.Trimmed, "old records of the topic were deleted here")
	add(p.MayLackValues, "values of keys may be missing")
	return strings.Join(out, "; ")
}

// stopSum adds up the partitions of a stop that is over.
type stopSum struct {
	*control.FailoverReport
	failed     []string // partitions
	groups     *control.GroupReport
	mirror     string // of the first partition
	partitions int
	reasons    map[string][]string // the partitions that did not catch up, by reason
	commands   suggested           // those that the reasons name
	missing    int64
	txns       map[int64]bool // by producer id: a transaction may span partitions
	// These count partitions.
	unasked, unheard, doubtful, part, lacking, trimmed int
	// heard is the oldest Heard of all partitions. heardUnasked is that of those whose source didn't answer the stop.
	heard, heardUnasked time.Time
}

func sumUp(r *control.Result) stopSum {
	s := stopSum{
		FailoverReport: cmp.Or(r.FailoverReport, &control.FailoverReport{}),
		groups:         r.Groups,
		reasons:        map[string][]string{},
		txns:           map[int64]bool{},
		commands:       suggested{},
	}
	count := func(n *int, when bool) {
		if when {
			*n++
		}
	}
	for _, o := range r.Partitions {
		s.mirror = cmp.Or(s.mirror, o.Mirror)
		if o.Outcome == control.OutcomeFailed {
			s.failed = append(s.failed, nameOf(o.Partition))
			continue
		}
		s.partitions++
		rep := o.CheckCompleteness()
		s.missing += max(rep.Missing, 0)
		count(&s.lacking, o.MayLackValues)
		if l := o.LastFailover; l != nil {
			why := s.commands.Keep(aboutFailure(l.Why, o.Mirror, o.Topic))
			if why != "" {
				s.reasons[why] = append(s.reasons[why], nameOf(o.Partition))
			}
			for _, t := range l.Open {
				s.txns[t.Producer] = true
			}
			count(&s.trimmed, l.Trimmed)
			count(&s.part, l.Part)
			count(&s.doubtful, l.Asked && l.Why != "" && rep.Missing == 0)
		}
		switch {
		case rep.AsOf.IsZero() && rep.SourceResponded: // the source has said what is missing
			continue
		case rep.AsOf.IsZero():
			s.unheard++
			continue
		case !rep.SourceResponded:
			s.unasked++
			s.heardUnasked = earlier(s.heardUnasked, rep.AsOf)
		}
		s.heard = earlier(s.heard, rep.AsOf)
	}
	return s
}

func earlier(sofar, t time.Time) time.Time {
	if sofar.IsZero() || t.Before(sofar) {
		return t
	}
	return sofar
}

func (s stopSum) addDetails(a *answer, sel control.Selection) {
	var reasons, leftOut, writers []string
	maps.Copy(a.commands, s.commands)
	for _, why := range slices.Sorted(maps.Keys(s.reasons)) {
		reasons = append(reasons, fmt.Sprintf("%s could not catch up, because %s", someOf(s.reasons[why]), why))
	}
	if s.OlderRelease {
		reasons = append(reasons,
			a.commands.Sprintf("A failover can't catch up with the source while an instance of an older release runs: %s shows them",
				problem.Run("instances")))
	}
	for _, t := range slices.Sorted(maps.Keys(s.LeftOut)) {
		leftOut = append(leftOut, a.commands.Sprintf("Topic %s was left out: %s", t, aboutFailure(s.LeftOut[t], s.mirror, t)))
	}
	for _, m := range slices.Sorted(maps.Keys(s.Unlisted)) {
		if s.unasked+s.unheard == 0 { // otherwise the reason has been given
			reasons = append(reasons, fmt.Sprintf("The source of mirror %s did not list its topics: %s", m, s.Unlisted[m]))
		}
	}
	for _, t := range slices.Sorted(maps.Keys(s.Writers)) {
		writers = append(writers,
			fmt.Sprintf("Topic %s was still being written to on the source, %s. Move its producers here", t, writing(s.Writers[t])))
	}
	for _, texts := range [][]string{leftOut, reasons, writers, s.Configs} {
		a.list(markWarning, texts)
	}
	if len(s.txns) > 0 {
		a.say("An open transaction may still commit on the source, and its records in other partitions may be here.")
	}
	if s.lacking > 0 {
		a.say("Compaction may have removed values in favour of records that were cut. A failback brings back those that the source still has.")
	}
	if len(s.NewTopics) > 0 {
		a.say("The failover found new topics or partitions on the source: %s.", someOf(s.NewTopics))
	}
	if s.missing > 0 || len(s.txns)+s.unasked+s.unheard+s.doubtful+len(s.Writers) > 0 {
		sel.All = false
		a.say("When the source answers, %s shows the records that are not here.", sel.Command("late list"))
	}
}

// verdict returns the sentence that tells the operator what the failover has left behind. It is empty if no partition has
// failed over. s.Complete says that the source was asked, and that all its records are here.
func (s stopSum) verdict() string {
	g := s.groups
	// Some groups' committed offsets here differ from those on the source, or could not be compared. "Nothing is missing" would
	// hide that their consumers may read records again.
	groupsInDoubt := g != nil && (g.NotInSync > 0 || g.Unknown > 0)
	switch {
	case s.partitions == 0:
		return ""
	case s.Complete && groupsInDoubt:
		return fmt.Sprintf("No record is missing: the source was asked at %s. Some groups may read records again: see below.", utc(s.heard))
	case s.Complete && len(s.Configs) > 0:
		return fmt.Sprintf("No record is missing: the source was asked at %s. Some configs or ACLs differ from the source's: see below.",
			utc(s.heard))
	case s.Complete:
		return fmt.Sprintf("Nothing is missing: the source was asked at %s, and all that it had is here.", utc(s.heard))
	}
	var sure, maybe []string
	add := func(to *[]string, when bool, format string, a ...any) {
		if when {
			*to = append(*to, fmt.Sprintf(format, a...))
		}
	}
	add(&sure, s.missing > 0, "at least %s of the source", plural.Of(s.missing, "offset"))
	add(&sure, len(s.txns) > 0, "%s", plural.Of(len(s.txns), "open transaction"))
	add(&sure, s.trimmed > 0, "old records that the destination's retention has deleted while the source keeps them")
	add(&sure, len(s.LeftOut) > 0, "topic %s", someOf(slices.Sorted(maps.Keys(s.LeftOut))))
	since := "the failover"
	if !s.heard.IsZero() {
		since = utc(s.heard)
	}
	add(&sure, len(s.Writers) > 0, "what was written to %s on the source after %s", someOf(slices.Sorted(maps.Keys(s.Writers))), since)
	add(&maybe, s.unasked > 0, "what the source acknowledged after %s (%s)", utc(s.heardUnasked), plural.Of(s.unasked, "partition"))
	add(&maybe, s.unheard > 0, "the newest records of %s, from a time that is not known", plural.Of(s.unheard, "partition"))
	add(&maybe, s.doubtful > 0, "records of %s that could not be compared with the source", plural.Of(s.doubtful, "partition"))
	add(&maybe, s.part > 0, "parts of the last transactions in %s", plural.Of(s.part, "partition"))
	add(&maybe, s.lacking > 0, "values of keys in %s", plural.Of(s.lacking, "compacted partition"))
	add(&maybe, len(s.Unlisted) > 0, "topics and partitions that are new on the source")
	var out []string
	add(&out, len(s.failed) > 0, "Not failed over, and so not writable: %s.", someOf(s.failed))
	add(&out, len(sure) > 0, "Not here: %s.", strings.Join(sure, "; "))
	add(&out, len(maybe) > 0, "This may be missing: %s.", strings.Join(maybe, "; "))
	return strings.Join(out, " ")
}
