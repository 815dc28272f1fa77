package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// This file builds the sentences that say what a failover may have lost. Operators need to know from which time on records may be missing,
// so that they can restart their applications from an earlier point. So each sentence either gives that time, or says how to find a
// substitute for it.

const (
	unknownLoss = "It is not known how much is missing."
	// sinceClientsLeft is the text for a destination that has not been mirroring the lost cluster.
	sinceClientsLeft = unknownLoss + " Go by the time at which the clients last left the destination."
)

// lossText describes what may be missing after a failover from a lost source. The second parameter is a time at which Lockstep knew all of
// the source's topics, or zero. A topic that was created later may be missing entirely. So the text treats all records after that time as
// possibly missing.
func lossText(parts []*ledger.Partition, listed time.Time) (text string) {
	var caughtUpAt []time.Time
	var neverCaughtUp []*ledger.Partition
	var missing int64
	for _, p := range parts {
		left := p.Record.Left
		if left.Heard.IsZero() {
			neverCaughtUp = append(neverCaughtUp, p)
		} else {
			caughtUpAt = append(caughtUpAt, left.Heard)
		}
		missing += max(left.SourceEnd-left.Offset, 0)
	}
	if len(caughtUpAt) > 0 && !listed.IsZero() {
		caughtUpAt = append(caughtUpAt, listed)
	}
	switch {
	case len(parts) == 0:
		return unknownLoss
	case len(neverCaughtUp) == 0:
		text = missingAfterText(slices.MinFunc(caughtUpAt, time.Time.Compare))
	case len(caughtUpAt) == 0:
		text = lastRecordsText(neverCaughtUp)
	default:
		text = lastRecordsText(neverCaughtUp) + " The other partitions have all that the source acknowledged before " +
			formatTime(slices.MinFunc(caughtUpAt, time.Time.Compare)) + "."
	}
	if missing > 0 {
		text += fmt.Sprintf(" Offsets that are known to be missing: %d.", missing)
	}
	return text
}

// lastRecordsText returns the report's sentences about partitions that were never seen to have caught up with the source. For them, it is
// unknown from which time on records are missing. The sentences suggest the timestamp of the last copied record instead. That is only
// approximate, because producers choose the timestamps.
func lastRecordsText(parts []*ledger.Partition) string {
	var names []string
	oldest := parts[0].Record.Left.Timestamp
	for _, p := range parts {
		names = append(names, keyOf(p).String())
		oldest = min(oldest, p.Record.Left.Timestamp)
	}
	text := "For partition " + switchover.FirstFew(names) +
		", it is not known from what time on records may be missing. Go by the timestamp of "
	switch {
	case oldest <= 0:
		return text + "a partition's last record, and count an empty one as lost."
	case len(parts) == 1:
		return text + "its last record, " + formatTime(time.UnixMilli(oldest)) + "."
	}
	return text + "each one's last record; the oldest is " + formatTime(time.UnixMilli(oldest)) + "."
}

func missingAfterText(t time.Time) string {
	if t.IsZero() {
		return sinceClientsLeft
	}
	return "Records that the source acknowledged after " + formatTime(t) + " may be missing."
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05.000 MST") }

// wavesLimit is how long the report waits for the other waves to fail over. The report covers all waves, because a transaction may write to
// several of them.
const wavesLimit = 30 * time.Second

// judgeLoss determines what a switch with --lost may have lost. It must be called after the failover, and before the clients move.
func (a *switchFailover) judgeLoss(ctx context.Context) {
	if a.st.Lost && a.m.Coverage != nil {
		a.coverage = new(a.m.Coverage())
	}
	if a.st.Lost && a.m.ReportLoss != nil {
		a.s.awaitLostInputs(ctx, a.m, wavesLimit)
		a.zeroLoss, a.zeroLossText = a.m.ReportLoss(ctx, a.st.Switch)
	}
}

// lossSummary describes what may be missing after a failover from a lost source, including the result for the topics that zero_loss
// protects.
func (a *switchFailover) lossSummary(parts []*ledger.Partition) string {
	if a.zeroLoss == nil || len(a.zeroLoss.Whole) == 0 {
		return a.withZeroLossText(lossText(parts, a.topicsKnownAt()))
	}
	others := slices.DeleteFunc(slices.Clone(parts), func(p *ledger.Partition) bool {
		_, whole := slices.BinarySearch(a.zeroLoss.Whole, p.Topic)
		return whole
	})
	if len(others) == 0 {
		return a.zeroLossText
	}
	return a.withZeroLossText(lossText(others, a.topicsKnownAt()))
}

// topicsKnownAt returns the latest time at which Lockstep is known to have had a full list of the source's topics, or zero. Each topic that
// existed then has either failed over, or is named by [switchFailover.uncopiedText].
func (a *switchFailover) topicsKnownAt() time.Time {
	if a.coverage == nil {
		return time.Time{}
	}
	return cmp.Or(a.coverage.Until(), a.coverage.Listed)
}

// uncopiedText returns the report's warning about topics of a lost source that were not copied or could not fail over. The destination may
// lack even the oldest records of such a topic. Each sentence of the result begins with a space. failedOver holds the partitions that have
// failed over.
func (a *switchFailover) uncopiedText(failedOver []*ledger.Partition) (text string) {
	var lacking verdict.Coverage
	switch c := a.coverage; {
	case c == nil:
	case c.Listed.IsZero():
		text = " It is not known whether the source had further topics."
	case c.Until().IsZero():
		lacking = *c
		lacking.Names = slices.Clone(c.Names)
	}
	left := maps.Clone(a.commandTopicIDs)
	for _, p := range failedOver {
		delete(left, keyOf(p))
	}
	topics := map[string]bool{}
	for k := range left {
		topics[k.Topic] = true
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		if !slices.Contains(lacking.Names, topic) {
			lacking.Add(topic, time.Time{})
		}
	}
	if lacking.Uncopied == 0 {
		return text
	}
	return " Records of any age may be missing in what was not copied or could not fail over: " + lacking.Topics() + "." + text
}

// withZeroLossText builds the report's description of a loss from two parts. The first part is a.zeroLossText, and covers the topics that
// zero_loss protects. The second part is the parameter, and covers the topics that may lack records.
func (a *failoverResult) withZeroLossText(text string) string {
	if a.zeroLoss == nil || len(a.zeroLoss.Whole) == 0 {
		return strings.TrimSpace(a.zeroLossText + " " + text)
	}
	return a.zeroLossText + " In the other topics, " + strings.ToLower(text[:1]) + text[1:]
}
