package crowd

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// Waits maps the name of each of a test's producers or consumer groups to the longest time for which it was stalled.
//
// For a producer, a wait lasts from sending a record to the record's acknowledgement, including all tries of its transaction. The time for
// which the producer was paused counts too. For a group, a wait lasts from a record's acknowledgement until the group gets the record, or
// from one new record to the next. So a stall shows even if it affects only one partition.
type Waits map[string]time.Duration

// add records a wait that ended at the given time, for each of its beginnings. A beginning of 0 means unknown, and is ignored.
func (w Waits) add(name string, ended int64, beginnings ...int64) {
	for _, began := range beginnings {
		if began > 0 {
			w[name] = max(w[name], time.Duration(ended-began)*time.Millisecond)
		}
	}
}

// Longest returns the longest wait, and the name of the producer or group that had it.
func (w Waits) Longest() (wait time.Duration, name string) {
	for _, n := range slices.Sorted(maps.Keys(w)) {
		if w[n] > wait {
			wait, name = w[n], n
		}
	}
	return wait, name
}

// Move holds the waits, aborts, rejoins and repeated reads that a test's clients had during one move to another cluster. A move lasts from
// one call of [Crowd.BeginMove] to the next.
type Move struct {
	Producers, Consumers Waits
	Aborts               map[string]int // by producer
	Rejoins              int            // the rejoins that franz-go reported to its application
	ReadAgain            int            // the records that a group got more than once
}

// MostAborts returns the largest number of aborts that one producer had.
func (m Move) MostAborts() (most int) {
	for _, n := range m.Aborts {
		most = max(most, n)
	}
	return most
}

func (m Move) String() string {
	p, producer := m.Producers.Longest()
	c, consumer := m.Consumers.Longest()
	return fmt.Sprintf("producers waited %.2f s (%s), consumers %.2f s (%s); most aborts %d; read again %d",
		p.Seconds(), producer, c.Seconds(), consumer, m.MostAborts(), m.ReadAgain)
}

// Fault is a kind of failure that a test can find in what its clients wrote and read, such as a lost or duplicated record.
type Fault string

// These are the kinds of faults. Doubled and OutOfOrder apply only to producers that have a producer id.
const (
	Lost       Fault = "acknowledged and lost"
	Doubled    Fault = "doubled"
	OutOfOrder Fault = "out of order"
	Skipped    Fault = "skipped by a group"
	Rewound    Fault = "read again although the group had committed it"
	Partial    Fault = "transactions visible in part or after an abort"
	Misplaced  Fault = "not at the offset that a client was told"
	APIError   Fault = "errors at the API"
	Aborts     Fault = "more than one abort in a move"
)

// Result is the outcome of comparing a test's topics with what its producers and consumers have reported. It lists the faults that were
// found, and the clients' waits in each move between clusters.
type Result struct {
	Records int // the number of acknowledged records
	// PlainDoubled counts the duplicates that producers without a producer id wrote. No broker can detect such duplicates.
	PlainDoubled int
	Faults       map[Fault][]string
	Moves        []Move
}

// Err returns an error that lists the first faults of each kind, or nil if there are no faults.
func (v Result) Err() error {
	var errs []error
	for _, kind := range slices.Sorted(maps.Keys(v.Faults)) {
		if all := v.Faults[kind]; len(all) > 0 {
			errs = append(errs, fmt.Errorf("%s: %d\n  %s", kind, len(all), strings.Join(all[:min(len(all), 12)], "\n  ")))
		}
	}
	return errors.Join(errs...)
}

func (v Result) add(kind Fault, format string, args ...any) {
	v.Faults[kind] = append(v.Faults[kind], fmt.Sprintf(format, args...))
}

// verify compares the history with log. log holds the committed records of all partitions, and each partition's records are in order.
func (h *history) verify(log []record) Result {
	v := Result{Faults: map[Fault][]string{Skipped: h.skipped(log), Rewound: slices.Clone(h.rewound), APIError: slices.Clone(h.errors)}}
	v.PlainDoubled = verifyOrder(v, log)
	h.verifyTransactions(v, log)
	v.Records = h.verifyOffsets(v, log)
	h.move(math.MaxInt64 - 1) // also list the moves in which no client has reported an event
	for i, m := range h.moves[1:] {
		v.Moves = append(v.Moves, *m)
		if m.MostAborts() > 1 {
			v.add(Aborts, "move %d: %v", i+1, m.Aborts)
		}
	}
	return v
}

func verifyOrder(v Result, log []record) (plainDoubled int) {
	type stream struct {
		producer  *producer
		partition int32
	}
	seen, highest := map[recordID]bool{}, map[stream]int{}
	for _, r := range log {
		s, plain := stream{r.producer, r.partition}, r.producer.Role == Plain
		switch {
		case seen[r.recordID] && plain:
			plainDoubled++
		case seen[r.recordID]:
			v.add(Doubled, "%v", r)
		case r.number < highest[s] && !plain:
			v.add(OutOfOrder, "%v follows record %d", r, highest[s])
		}
		seen[r.recordID], highest[s] = true, max(highest[s], r.number)
	}
	return plainDoubled
}

func (h *history) verifyTransactions(v Result, log []record) {
	size, visible := 2*h.burst, map[record]int{} // visible is keyed by a transaction's first record, without partition and offset
	for _, r := range log {
		if r.producer.Role == Transactional {
			visible[record{recordID: recordID{r.producer, r.number - r.number%size}, try: r.try}]++
		}
	}
	for first, n := range visible {
		a, ok := first.producer.acks[first.number]
		if committed := ok && a.try == first.try; n < size || !committed {
			v.add(Partial, "%s from record %d, try %d: %d of %d are visible; committed: %t",
				first.producer.name(), first.number, first.try, n, size, committed)
		}
	}
}

func (h *history) verifyOffsets(v Result, log []record) (acknowledged int) {
	somewhere, there := map[recordID]bool{}, map[record]bool{}
	for _, r := range log {
		somewhere[r.recordID], there[r] = true, true
	}
	for _, p := range h.producers {
		acknowledged += len(p.acks)
		for _, a := range p.acks {
			if !somewhere[a.recordID] {
				v.add(Lost, "%v", a.record)
			} else if a.offset >= 0 && !there[a.record] {
				// the response to a duplicate may have no offset
				v.add(Misplaced, "%v was acknowledged", a.record)
			}
		}
	}
	for _, g := range h.groups {
		for r := range g.received {
			if !there[r] {
				v.add(Misplaced, "%s got %v", g.name, r)
			}
		}
	}
	return acknowledged
}

func (h *history) skipped(log []record) (all []string) {
	for _, g := range h.groups {
		for _, r := range log {
			if r.producer.Topic == g.topic && !g.read[r.recordID] {
				all = append(all, fmt.Sprintf("%s lacks %v", g.name, r))
			}
		}
	}
	return all
}
