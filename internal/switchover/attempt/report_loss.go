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

// Operators restore their jobs from before the time that a failover's report names. So each text here has a time, or says
// what to go by instead.

const (
	unknownLoss = "It is not known how much is missing."
	// sinceClientsLeft is for a cluster that has not followed the lost one.
	sinceClientsLeft = unknownLoss + " Go by the time at which the clients last left the destination."
)

// loss says what may be missing after a stop without the source. No time in it is later than listed, unless that is zero.
func loss(parts []*ledger.Partition, listed time.Time) (text string) {
	var heard []time.Time
	var unheard []*ledger.Partition
	var missing int64
	for _, p := range parts {
		left := p.Record.Left
		if left.Heard.IsZero() {
			unheard = append(unheard, p)
		} else {
			heard = append(heard, left.Heard)
		}
		missing += max(left.SourceEnd-left.Offset, 0)
	}
	if len(heard) > 0 && !listed.IsZero() {
		heard = append(heard, listed)
	}
	switch {
	case len(parts) == 0:
		return unknownLoss
	case len(unheard) == 0:
		text = missingAfter(slices.MinFunc(heard, time.Time.Compare))
	case len(heard) == 0:
		text = byLastRecords(unheard)
	default:
		text = byLastRecords(unheard) + " The other partitions have all that the source acknowledged before " +
			stamp(slices.MinFunc(heard, time.Time.Compare)) + "."
	}
	if missing > 0 {
		text += fmt.Sprintf(" Offsets that are known to be missing: %d.", missing)
	}
	return text
}

// byLastRecords is the text for partitions that were never seen to have caught up. Producers choose a record's timestamp, so
// it is only the next best thing.
func byLastRecords(parts []*ledger.Partition) string {
	var names []string
	oldest := parts[0].Record.Left.Timestamp
	for _, p := range parts {
		names = append(names, keyOf(p).String())
		oldest = min(oldest, p.Record.Left.Timestamp)
	}
	text := "For partition " + switchover.Some(names) +
		", it is not known from what time on records may be missing. Go by the timestamp of "
	switch {
	case oldest <= 0:
		return text + "a partition's last record, and count an empty one as lost."
	case len(parts) == 1:
		return text + "its last record, " + stamp(time.UnixMilli(oldest)) + "."
	}
	return text + "each one's last record; the oldest is " + stamp(time.UnixMilli(oldest)) + "."
}

func missingAfter(t time.Time) string {
	if t.IsZero() {
		return sinceClientsLeft
	}
	return "Records that the source acknowledged after " + stamp(t) + " may be missing."
}

func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05.000 MST") }

// wavesLimit is how long a report waits for the stops of the other waves. It is about all, because a transaction may span them.
const wavesLimit = 30 * time.Second

// judgeLoss must follow the stop, and come before the decision.
func (a *arrival) judgeLoss(ctx context.Context) {
	if a.st.Lost && a.m.Coverage != nil {
		a.coverage = new(a.m.Coverage())
	}
	if a.st.Lost && a.m.Judge != nil {
		a.s.awaitLostInputs(ctx, a.m, wavesLimit)
		a.zeroLoss, a.zeroLossText = a.m.Judge(ctx, a.st.Switch)
	}
}

// loss says what may be missing after a stop without the source.
func (a *arrival) loss(parts []*ledger.Partition) string {
	if a.zeroLoss == nil || len(a.zeroLoss.Whole) == 0 {
		return a.besideZeroLoss(loss(parts, a.listed()))
	}
	others := slices.DeleteFunc(slices.Clone(parts), func(p *ledger.Partition) bool {
		_, whole := slices.BinarySearch(a.zeroLoss.Whole, p.Topic)
		return whole
	})
	if len(others) == 0 {
		return a.zeroLossText
	}
	return a.besideZeroLoss(loss(others, a.listed()))
}

// listed returns a time at which the source had no topic but those that have failed over, and those that [arrival.uncopied] names.
func (a *arrival) listed() time.Time {
	if a.coverage == nil {
		return time.Time{}
	}
	return cmp.Or(a.coverage.Until(), a.coverage.Listed)
}

// uncopied returns sentences, each behind a space, about the source's topics for which no time holds. stopped are the partitions
// that have failed over.
func (a *arrival) uncopied(stopped []*ledger.Partition) (text string) {
	var lacking verdict.Coverage
	switch c := a.coverage; {
	case c == nil:
	case c.Listed.IsZero():
		text = " It is not known whether the source had further topics."
	case c.Until().IsZero():
		lacking = *c
		lacking.Names = slices.Clone(c.Names)
	}
	left := maps.Clone(a.given)
	for _, p := range stopped {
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

// besideZeroLoss joins what is known of the protected topics with a text about the topics that are not whole.
func (a *arrived) besideZeroLoss(text string) string {
	if a.zeroLoss == nil || len(a.zeroLoss.Whole) == 0 {
		return strings.TrimSpace(a.zeroLossText + " " + text)
	}
	return a.zeroLossText + " In the other topics, " + strings.ToLower(text[:1]) + text[1:]
}
