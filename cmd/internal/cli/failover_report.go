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

// addFailoverDetails adds two things to the output of a failover: which of the source's records were not mirrored, and whether the groups'
// offsets are in sync with the source.
func addFailoverDetails(a *textOutput, sel control.Selection, r *control.Result) {
	var all, lacking []table.Row
	var remarks remarkList
	for _, o := range r.Partitions {
		row := failoverRow(o)
		all = append(all, row)
		if o.LastFailover != nil && o.Outcome == control.OutcomeDone {
			remarks.add(partitionName(o.Partition), failoverRemarks(o.Partition))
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
	a.listRemarks(iconWarning, remarks)
	if sum := summariseFailover(r); r.IsFinal() && sum.partitions > 0 {
		sum.addDetails(a, sel)
		if r.Groups != nil {
			a.printf("%s", summariseGroupReport(r.Groups))
			addGroups(a, r.Groups)
		}
	}
}

func failoverRow(o control.Outcome) table.Row {
	row := table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State}
	l := o.LastFailover
	rep := o.CheckCompleteness()
	if l == nil || o.Outcome != control.OutcomeDone {
		return append(row, "-", "-", "-", "-", "-", "-")
	}
	end := unknown
	asOf := unknown
	missing := unknown
	if rep.SourceEnd >= 0 {
		end = num(rep.SourceEnd)
	}
	if !rep.AsOf.IsZero() {
		asOf = withoutToday(utc(rep.AsOf))
	}
	switch {
	case rep.Complete:
		missing = "0"
	case rep.Missing > 0:
		missing = "at least " + num(rep.Missing)
	case len(l.Open) > 0:
		missing = plural.Of(len(l.Open), "transaction")
	}
	return append(row, num(l.Offset), num(l.Epoch), withoutToday(timestamp(l.Timestamp)), end, asOf, missing)
}

// withoutToday drops today's date from a time, so that the table fits a terminal.
func withoutToday(at string) string {
	return strings.TrimPrefix(at, time.Now().UTC().Format(time.DateOnly)+"T")
}

// failoverRemarks returns a text that says which records one failed-over partition may be missing. It omits the details that
// [failoverSummary.describeLoss] reports for all partitions together.
func failoverRemarks(p control.Partition) string {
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
	add(len(txns) > 0, "open transactions were left out: "+listSome(txns))
	add(l.Part, "the last transactions may be here only in part")
	add(l.Trimmed, "old records of the topic were deleted here")
	add(p.MayLackValues, "values of keys may be missing")
	return strings.Join(out, "; ")
}

// failoverSummary holds the totals over all partitions of a finished failover. The command uses them to tell the operator which of the
// source's records are missing on the destination, or may be missing.
type failoverSummary struct {
	*control.FailoverReport
	failed     []string // partitions whose failover has failed
	groups     *control.GroupReport
	mirror     string // the mirror of the first partition
	partitions int
	reasons    map[string][]string // the partitions that did not catch up with the source, by reason
	commands   commandSet          // the command lines that the reasons suggest
	missing    int64
	// txns is the set of transactions that were open on the source. The key is the producer id, because one transaction may write to
	// several partitions.
	txns map[int64]bool
	// These fields count partitions:
	//   - unreachable: the source didn't respond during the failover, but had reported its end offset earlier.
	//   - timeUnknown: it is not known up to which time the copy is complete.
	//   - uncompared: the source responded, but something kept the failover from catching up. Records may be missing, although the count of
	//     missing offsets is 0.
	//   - partialTxns: the last transactions may have been copied only in part.
	//   - keysMissing: compaction may have removed the values of some keys.
	//   - trimmed: the destination's retention has deleted records that the source still has.
	unreachable, timeUnknown, uncompared, partialTxns, keysMissing, trimmed int
	// asOf is the time up to which the copy is complete: the destination has every record that the source acknowledged before then.
	// Partitions for which no such time is known are ignored. unreachableAsOf is the corresponding time for only the partitions whose
	// source didn't respond during the failover.
	asOf, unreachableAsOf time.Time
}

func summariseFailover(r *control.Result) failoverSummary {
	s := failoverSummary{
		FailoverReport: cmp.Or(r.FailoverReport, &control.FailoverReport{}),
		groups:         r.Groups,
		reasons:        map[string][]string{},
		txns:           map[int64]bool{},
		commands:       commandSet{},
	}
	count := func(n *int, when bool) {
		if when {
			*n++
		}
	}
	for _, o := range r.Partitions {
		s.mirror = cmp.Or(s.mirror, o.Mirror)
		if o.Outcome == control.OutcomeFailed {
			s.failed = append(s.failed, partitionName(o.Partition))
			continue
		}
		s.partitions++
		rep := o.CheckCompleteness()
		s.missing += max(rep.Missing, 0)
		count(&s.keysMissing, o.MayLackValues)
		if l := o.LastFailover; l != nil {
			why := s.commands.AddFrom(failureText(l.Why, o.Mirror, o.Topic))
			if why != "" {
				s.reasons[why] = append(s.reasons[why], partitionName(o.Partition))
			}
			for _, t := range l.Open {
				s.txns[t.Producer] = true
			}
			count(&s.trimmed, l.Trimmed)
			count(&s.partialTxns, l.Part)
			count(&s.uncompared, l.Asked && l.Why != "" && rep.Missing == 0)
		}
		switch {
		case rep.AsOf.IsZero() && rep.SourceResponded: // The source responded during the failover, so the number of missing offsets is known.
			continue
		case rep.AsOf.IsZero():
			s.timeUnknown++
			continue
		case !rep.SourceResponded:
			s.unreachable++
			s.unreachableAsOf = earlier(s.unreachableAsOf, rep.AsOf)
		}
		s.asOf = earlier(s.asOf, rep.AsOf)
	}
	return s
}

func earlier(sofar, t time.Time) time.Time {
	if sofar.IsZero() || t.Before(sofar) {
		return t
	}
	return sofar
}

func (s failoverSummary) addDetails(a *textOutput, sel control.Selection) {
	var reasons, leftOut, writers []string
	maps.Copy(a.commands, s.commands)
	for _, why := range slices.Sorted(maps.Keys(s.reasons)) {
		reasons = append(reasons, fmt.Sprintf("%s could not catch up, because %s", listSome(s.reasons[why]), why))
	}
	if s.OlderRelease {
		reasons = append(reasons,
			a.commands.Sprintf("A failover can't catch up with the source while an instance of an older release runs: %s shows them",
				problem.Run("instances")))
	}
	for _, t := range slices.Sorted(maps.Keys(s.LeftOut)) {
		leftOut = append(leftOut, a.commands.Sprintf("Topic %s was left out: %s", t, failureText(s.LeftOut[t], s.mirror, t)))
	}
	for _, m := range slices.Sorted(maps.Keys(s.Unlisted)) {
		if s.unreachable+s.timeUnknown == 0 { // Otherwise the output already says that the source didn't respond.
			reasons = append(reasons, fmt.Sprintf("The source of mirror %s did not list its topics: %s", m, s.Unlisted[m]))
		}
	}
	for _, t := range slices.Sorted(maps.Keys(s.Writers)) {
		writers = append(writers,
			fmt.Sprintf("Topic %s was still being written to on the source, %s. Move its producers here", t, describeWriters(s.Writers[t])))
	}
	for _, texts := range [][]string{leftOut, reasons, writers, s.Configs} {
		a.list(iconWarning, texts)
	}
	if len(s.txns) > 0 {
		a.printf("An open transaction may still commit on the source, and its records in other partitions may be here.")
	}
	if s.keysMissing > 0 {
		a.printf("Compaction may have removed values in favour of diverged records. A failback brings back those that the source still has.")
	}
	if len(s.NewTopics) > 0 {
		a.printf("The failover found new topics or partitions on the source: %s.", listSome(s.NewTopics))
	}
	if s.missing > 0 || len(s.txns)+s.unreachable+s.timeUnknown+s.uncompared+len(s.Writers) > 0 {
		sel.All = false
		a.printf("When the source answers, %s shows the records that are not here.", sel.Command("late list"))
	}
}

// describeLoss returns the sentences that tell the operator what is missing on the destination after the failover. It returns "" if no
// partition has failed over. s.Complete means that the source responded during the failover, and that the destination has all of its
// records.
func (s failoverSummary) describeLoss() string {
	g := s.groups
	// groupsInDoubt is true if some groups' committed offsets differ between the clusters, or could not be compared. The sentence "Nothing
	// is missing" would then conceal that the consumers of these groups may read records again.
	groupsInDoubt := g != nil && (g.NotInSync > 0 || g.Unknown > 0)
	switch {
	case s.partitions == 0:
		return ""
	case s.Complete && groupsInDoubt:
		return fmt.Sprintf("No record is missing: the source was asked at %s. Some groups may read records again: see below.", utc(s.asOf))
	case s.Complete && len(s.Configs) > 0:
		return fmt.Sprintf("No record is missing: the source was asked at %s. Some configs or ACLs differ from the source's: see below.",
			utc(s.asOf))
	case s.Complete:
		return fmt.Sprintf("Nothing is missing: the source was asked at %s, and all that it had is here.", utc(s.asOf))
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
	add(&sure, len(s.LeftOut) > 0, "topic %s", listSome(slices.Sorted(maps.Keys(s.LeftOut))))
	since := "the failover"
	if !s.asOf.IsZero() {
		since = utc(s.asOf)
	}
	add(&sure, len(s.Writers) > 0, "what was written to %s on the source after %s", listSome(slices.Sorted(maps.Keys(s.Writers))), since)
	add(&maybe, s.unreachable > 0, "what the source acknowledged after %s (%s)",
		utc(s.unreachableAsOf), plural.Of(s.unreachable, "partition"))
	add(&maybe, s.timeUnknown > 0, "the newest records of %s, from a time that is not known", plural.Of(s.timeUnknown, "partition"))
	add(&maybe, s.uncompared > 0, "records of %s that could not be compared with the source", plural.Of(s.uncompared, "partition"))
	add(&maybe, s.partialTxns > 0, "parts of the last transactions in %s", plural.Of(s.partialTxns, "partition"))
	add(&maybe, s.keysMissing > 0, "values of keys in %s", plural.Of(s.keysMissing, "compacted partition"))
	add(&maybe, len(s.Unlisted) > 0, "topics and partitions that are new on the source")
	var out []string
	add(&out, len(s.failed) > 0, "Not failed over, and so not writable: %s.", listSome(s.failed))
	add(&out, len(sure) > 0, "Not here: %s.", strings.Join(sure, "; "))
	add(&out, len(maybe) > 0, "This may be missing: %s.", strings.Join(maybe, "; "))
	return strings.Join(out, " ")
}
