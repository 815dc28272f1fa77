package pipeline

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// badPartitionSearch is a binary search for the partitions that break the connection whenever they are in a Fetch request. It isolates
// those partitions, so that the other partitions can still be mirrored. Only the fetcher's goroutine uses it.
//
// After errorsBeforeSearch failed requests in a row, the search splits the partitions into halves and fetches each half separately, down to
// single partitions. A bad partition is then fetched alone, with a back-off, until it gets a response.
type badPartitionSearch struct {
	errors     int           // consecutive failures of the common request, which has all unsuspected partitions
	groups     [][]*Pipeline // halves that are still to be tried, once each
	alone      map[*Pipeline]*isolatedPartition
	commonNext bool // the next request is for the unsuspected partitions
}

// isolatedPartition is the back-off state of a partition that is fetched in a request of its own, because fetching it has broken the
// connection.
type isolatedPartition struct {
	fails int
	next  time.Time
}

const (
	errorsBeforeSearch = 2
	failuresAsProof    = 3
)

// prune forgets the partitions that no longer belong to the fetcher.
func (x *badPartitionSearch) prune(ps []*Pipeline) {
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

// inactive reports whether no request has failed lately, and no partition is suspected of making Fetch requests fail.
func (x *badPartitionSearch) inactive() bool { return x.errors+len(x.groups)+len(x.alone) == 0 }

// excludes reports whether a partition is suspected of breaking the connection, and so is left out of the request for the other partitions.
func (x *badPartitionSearch) excludes(p *Pipeline) bool {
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

// handleSuccess is called when a request has got a response. If the request's partitions were suspected of breaking the connection, they no
// longer are.
func (x *badPartitionSearch) handleSuccess(list []fetchPart, kind fetchKind) {
	switch kind {
	case fetchGroup:
		x.groups = x.groups[1:]
	case fetchAlone:
		delete(x.alone, list[0].p)
	default:
		x.errors = 0
	}
}

// handleFailure is called when a Fetch request has broken the connection, and narrows down which partition is the cause. That normally
// begins only after repeated failures. atOnce skips that wait, for errors such as too large a response. found is the partition that has
// just proved to be the cause, or nil. A broker that restarts breaks connections too, so a suspect must first fail in requests of its own.
func (x *badPartitionSearch) handleFailure(list []fetchPart, kind fetchKind, atOnce bool) (found *Pipeline) {
	switch kind {
	case fetchAlone:
		l := x.alone[list[0].p]
		l.next = time.Now().Add(fault.Pause(l.fails, fault.PauseMin, fault.PauseMax))
		l.fails++
		if l.fails == failuresAsProof {
			return list[0].p
		}
		return nil
	case fetchGroup:
		x.groups = x.groups[1:]
	default:
		x.errors++
		if x.errors < errorsBeforeSearch && !atOnce {
			return nil
		}
		x.errors = 0
	}
	if len(list) == 1 {
		if x.alone == nil {
			x.alone = map[*Pipeline]*isolatedPartition{}
		}
		x.alone[list[0].p] = &isolatedPartition{fails: 1, next: time.Now().Add(fault.PauseMin)}
		return nil
	}
	var ps []*Pipeline
	for i := range list {
		ps = append(ps, list[i].p)
	}
	half := len(ps) / 2
	x.groups = slices.Insert(x.groups, 0, ps[:half:half], ps[half:])
	return nil
}

// fetchKind says which partitions a Fetch request contains. One partition can make whole requests fail, for example with too large a batch.
// To find that partition, a fetcher also sends requests for only a group of suspects, or for a single suspect.
type fetchKind uint8

const (
	fetchAll   fetchKind = iota // all partitions that are not under suspicion
	fetchGroup                  // some of the partitions under suspicion
	fetchAlone
)
