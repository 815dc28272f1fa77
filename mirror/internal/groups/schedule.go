package groups

import (
	"maps"
	"slices"
	"time"
)

const (
	// perItem spaces out requests whose size grows with the cluster, to 20,000
	// partitions or offsets a second.
	perItem = 50 * time.Microsecond
	// pollBudget and sweepBudget are the offsets that one cycle reads for each purpose.
	pollBudget  = int(pace / perItem)
	sweepBudget = 10 * pollBudget
	// groupCost is the least that reading one group counts for.
	groupCost = 25
	// livelyFor is how long a group is polled first after its offsets changed.
	livelyFor = 2 * time.Minute
)

// listing is a cluster's groups at some time.
type listing struct {
	groups map[string]listedGroup
	at     time.Time
	whole  bool // every broker answered
}

// life is the time until the next listing: a second, or five for 10,000 groups.
func (l *listing) life() time.Duration {
	return max(time.Second, 10*perItem*time.Duration(len(l.groups)))
}

func (l *listing) stale(now time.Time) bool { return now.Sub(l.at) >= l.life() }

// watched is a group of the source, whether or not it reads mirrored topics.
type watched struct {
	share   bool
	failed  bool // its coordinator did not answer
	offsets int  // in its newest answer
	changed time.Time

	notAtEnd time.Time // see resetLife
}

// schedule decides which groups are read when no hint names them. A sweep reads
// all of them once in each interval, in slices, so that it never holds up the
// hinted ones for long.
type schedule struct {
	listing
	watched map[string]*watched
	names   []string // of watched, sorted

	sweep []string  // what the running sweep has yet to read
	began time.Time // of the newest sweep
	cycle int32     // in which it began
	done  int32     // in which the newest finished sweep began
	again bool      // the next sweep does not wait for the interval
	seeks bool      // the running sweep looks for commits that no hint and no poll is sure to find

	listed time.Time // the groups that existed before this time are watched

	lively, rest int       // where in names the two kinds of polling go on
	lap, lastLap time.Time // when polling began its current and its previous turn through all groups
}

func (p *schedule) watch(name string) *watched {
	w := p.watched[name]
	if w == nil {
		if p.watched == nil {
			p.watched = map[string]*watched{}
		}
		w = &watched{offsets: 4 * groupCost}
		p.watched[name] = w
	}
	return w
}

func (p *schedule) sort() { p.names = slices.Sorted(maps.Keys(p.watched)) }

// misses reports whether there may be commits that only a sweep will find.
func (p *schedule) misses() bool { return p.again || p.seeks }

// slice moves the sweep's next groups into picked.
func (p *schedule) slice(picked map[string]bool, budget int) {
	for ; len(p.sweep) > 0 && budget > 0; p.sweep = p.sweep[1:] {
		if w := p.watched[p.sweep[0]]; w != nil {
			picked[p.sweep[0]] = true
			budget -= max(w.offsets, groupCost)
		}
	}
}

// poll returns the groups whose turn it is to be read. fed says that the source's offsets topic is followed. That leaves only share
// groups, whose state is in another topic, and groups that could not be read.
func (p *schedule) poll(now time.Time, fed bool) (names []string) {
	budget := pollBudget * 3 / 4
	take := func(next *int, want func(*watched) bool) (wrapped bool) {
		for n := len(p.names); n > 0 && budget > 0; n-- {
			*next++
			if *next >= len(p.names) {
				*next = 0
				wrapped = true
			}
			w := p.watched[p.names[*next]]
			switch {
			case w == nil:
				// The group has been forgotten since the names were sorted.
			case fed && !w.share && !w.failed:
				// The offsets topic tells when this group commits, so polling it would find nothing more.
			case want(w):
				names = append(names, p.names[*next])
				budget -= max(w.offsets, groupCost)
			}
		}
		return wrapped
	}
	take(&p.lively, func(w *watched) bool { return now.Sub(w.changed) < livelyFor })
	allLively := budget > 0
	budget = max(budget, 0) + pollBudget/4
	wrapped := take(&p.rest, func(w *watched) bool { return !allLively || now.Sub(w.changed) >= livelyFor })
	if budget > 0 {
		p.lastLap = now
		p.lap = now
	} else if wrapped {
		p.lastLap = p.lap
		p.lap = now
	}
	return names
}
