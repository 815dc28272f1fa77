package pipeline

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// isolation finds the partitions that break the connection whenever they are in a Fetch, so that the others can go on.
// Only its fetcher's goroutine uses it.
//
// After sentErrors broken requests in a row, it splits the partitions into halves and fetches each half separately,
// down to single partitions. Such a partition is then fetched alone, with a back-off, until it gets an answer.
type isolation struct {
	errors int           // broken common requests in a row
	groups [][]*Pipeline // halves that are still to be tried, once each
	alone  map[*Pipeline]*loner
	others bool // the common request goes next
}

// loner is a partition that is asked alone.
type loner struct {
	fails int
	next  time.Time
}

const sentErrors = 2

// prune forgets partitions that are not the fetcher's any more.
func (x *isolation) prune(ps []*Pipeline) {
	for p := range x.alone {
		if !slices.Contains(ps, p) {
			delete(x.alone, p)
		}
	}
	if len(x.groups) > 0 {
		for i := range x.groups {
			x.groups[i] = slices.DeleteFunc(x.groups[i], func(p *Pipeline) bool { return !slices.Contains(ps, p) })
		}
	}
}

// unused reports whether no partition is under suspicion.
func (x *isolation) unused() bool { return x.errors+len(x.groups)+len(x.alone) == 0 }

// apart reports whether a partition is left out of the common request.
func (x *isolation) apart(p *Pipeline) bool {
	if x.alone[p] != nil {
		return true
	}
	for _, g := range x.groups {
		if slices.Contains(g, p) {
			return true
		}
	}
	return false
}

// answered records that a request got an answer.
func (x *isolation) answered(list []asked, kind fetchKind) {
	switch kind {
	case fetchGroup:
		x.groups = x.groups[1:]
	case fetchAlone:
		delete(x.alone, list[0].p)
	default:
		x.errors = 0
	}
}

// broke records that a request broke the connection. If now is set, the error points to the request's content, and the
// search begins at once. found is the partition that has just been identified as the cause, or nil.
func (x *isolation) broke(list []asked, kind fetchKind, now bool) (found *Pipeline) {
	switch kind {
	case fetchAlone:
		l := x.alone[list[0].p]
		l.next = time.Now().Add(fault.Pause(l.fails, fault.PauseMin, fault.PauseMax))
		l.fails++
		return nil
	case fetchGroup:
		x.groups = x.groups[1:]
	default:
		x.errors++
		if x.errors < sentErrors && !now {
			return nil
		}
		x.errors = 0
	}
	if len(list) == 1 {
		if x.alone == nil {
			x.alone = map[*Pipeline]*loner{}
		}
		x.alone[list[0].p] = &loner{fails: 1, next: time.Now().Add(fault.PauseMin)}
		return list[0].p
	}
	var ps []*Pipeline
	for i := range list {
		ps = append(ps, list[i].p)
	}
	half := len(ps) / 2
	x.groups = slices.Insert(x.groups, 0, ps[:half:half], ps[half:])
	return nil
}

// fetchKind says which partitions a request contains.
type fetchKind uint8

const (
	fetchAll   fetchKind = iota // all that are not under suspicion
	fetchGroup                  // a part of those under suspicion
	fetchAlone
)
