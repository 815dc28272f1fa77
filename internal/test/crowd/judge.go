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

// Waits holds the longest time that each producer or group went without an answer.
//
// For a producer that is the time from sending a record to its acknowledgement, over all tries of its transaction. The
// time for which it was stopped counts too. For a group it is the time from a record's acknowledgement to its arrival,
// or between two new records. So a single partition that stands still is seen.
type Waits map[string]time.Duration

// note takes a wait that ended at a time. A beginning of 0 is unknown.
func (w Waits) note(name string, ended int64, beginnings ...int64) {
	for _, began := range beginnings {
		if began > 0 {
			w[name] = max(w[name], time.Duration(ended-began)*time.Millisecond)
		}
	}
}

// Longest returns the longest wait and whose it was.
func (w Waits) Longest() (wait time.Duration, name string) {
	for _, n := range slices.Sorted(maps.Keys(w)) {
		if w[n] > wait {
			wait, name = w[n], n
		}
	}
	return wait, name
}

// Move is what clients saw between one Mark and the next.
type Move struct {
	Producers, Consumers Waits
	Aborts               map[string]int // by producer
	Rejoins              int            // counts the rejoins of which franz-go told its application
	ReadAgain            int            // counts the records that a group got once more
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

// Fault is a kind of thing that must not happen.
type Fault string

// The faults. Doubled and OutOfOrder apply only to producers with an id.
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

// Verdict compares the topics with what the clients have said.
type Verdict struct {
	Records      int // counts what was acknowledged
	PlainDoubled int // counts the doubles of producers without an id, which no broker can recognise
	Faults       map[Fault][]string
	Moves        []Move
}

// Err names the first faults of each kind. It is nil if there are none.
func (v Verdict) Err() error {
	var errs []error
	for _, kind := range slices.Sorted(maps.Keys(v.Faults)) {
		if all := v.Faults[kind]; len(all) > 0 {
			errs = append(errs, fmt.Errorf("%s: %d\n  %s", kind, len(all), strings.Join(all[:min(len(all), 12)], "\n  ")))
		}
	}
	return errors.Join(errs...)
}

func (v Verdict) add(kind Fault, format string, args ...any) {
	v.Faults[kind] = append(v.Faults[kind], fmt.Sprintf(format, args...))
}

// judge takes the committed records of all partitions, each partition in its order.
func (h *history) judge(log []record) Verdict {
	v := Verdict{Faults: map[Fault][]string{Skipped: h.skipped(log), Rewound: slices.Clone(h.rewound), APIError: slices.Clone(h.errors)}}
	v.PlainDoubled = judgeOrder(v, log)
	h.judgeTransactions(v, log)
	v.Records = h.judgePlaces(v, log)
	h.move(math.MaxInt64 - 1) // a move of which no client has spoken is listed too
	for i, m := range h.moves[1:] {
		v.Moves = append(v.Moves, *m)
		if m.MostAborts() > 1 {
			v.add(Aborts, "move %d: %v", i+1, m.Aborts)
		}
	}
	return v
}

func judgeOrder(v Verdict, log []record) (plainDoubled int) {
	type stream struct {
		producer  *producer
		partition int32
	}
	seen, highest := map[id]bool{}, map[stream]int{}
	for _, r := range log {
		s, plain := stream{r.producer, r.partition}, r.producer.Role == Plain
		switch {
		case seen[r.id] && plain:
			plainDoubled++
		case seen[r.id]:
			v.add(Doubled, "%v", r)
		case r.number < highest[s] && !plain:
			v.add(OutOfOrder, "%v follows record %d", r, highest[s])
		}
		seen[r.id], highest[s] = true, max(highest[s], r.number)
	}
	return plainDoubled
}

func (h *history) judgeTransactions(v Verdict, log []record) {
	size, visible := 2*h.burst, map[record]int{} // by the first record, without its place
	for _, r := range log {
		if r.producer.Role == Transactional {
			visible[record{id: id{r.producer, r.number - r.number%size}, try: r.try}]++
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

func (h *history) judgePlaces(v Verdict, log []record) (acknowledged int) {
	somewhere, there := map[id]bool{}, map[record]bool{}
	for _, r := range log {
		somewhere[r.id], there[r] = true, true
	}
	for _, p := range h.producers {
		acknowledged += len(p.acks)
		for _, a := range p.acks {
			if !somewhere[a.id] {
				v.add(Lost, "%v", a.record)
			} else if a.offset >= 0 && !there[a.record] { // the answer to a duplicate may have no offset
				v.add(Misplaced, "%v was acknowledged", a.record)
			}
		}
	}
	for _, g := range h.groups {
		for r := range g.saw {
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
			if r.producer.Topic == g.topic && !g.read[r.id] {
				all = append(all, fmt.Sprintf("%s lacks %v", g.name, r))
			}
		}
	}
	return all
}
