package groups

import (
	"maps"
	"slices"
	"time"
)

const (
	// perItem is the time allotted to each partition or offset in requests whose size grows with the cluster. It limits those requests to
	// 20,000 items per second.
	perItem = 50 * time.Microsecond
	// pollBudget and sweepBudget limit how many offsets one sync cycle reads. pollBudget is for polling, which runs all the time for groups
	// whose commits the offsets topic doesn't show. sweepBudget is for the sweep, which reads every group once per interval.
	pollBudget  = int(cycleInterval / perItem)
	sweepBudget = 10 * pollBudget
	// groupCost is the minimum cost of reading one group, counted in offsets, when it is deducted from pollBudget or sweepBudget.
	groupCost = 25
	// recentFor is how long a group is polled with priority after its offsets have changed.
	recentFor = 2 * time.Minute
)

// groupListing is the list of a cluster's groups from ListGroups, with the time at which it was taken. The sync uses it to find new and
// deleted groups, and groups that have members.
type groupListing struct {
	groups map[string]listedGroup
	at     time.Time
	whole  bool // every broker responded
}

// maxAge returns how long the list is used before it is renewed. That is at least a second, and grows to five seconds for 10,000 groups.
func (l *groupListing) maxAge() time.Duration {
	return max(time.Second, 10*perItem*time.Duration(len(l.groups)))
}

func (l *groupListing) stale(now time.Time) bool { return now.Sub(l.at) >= l.maxAge() }

// watchedGroup holds the polling state of one selected group on the source, such as when its offsets last changed. It decides how soon the
// group's offsets are read again. A group is watched whether or not it reads mirrored topics.
type watchedGroup struct {
	share   bool
	failed  bool // the group's coordinator did not respond
	offsets int  // the number of offsets in the newest response for the group
	changed time.Time

	// Until this time, Lockstep assumes that the share group's share.auto.offset.reset is not "latest", and doesn't read that config again.
	notAtEndUntil time.Time
}

// readSchedule decides which groups' offsets are read from the source next, apart from the groups that are known to have just committed. It
// polls groups in turn, and runs a sweep that reads all groups once per interval. The sweep reads a few groups at a time, so that it never
// delays fresh commits for long.
type readSchedule struct {
	groupListing
	watched map[string]*watchedGroup
	names   []string // the sorted keys of watched

	sweep       []string  // the groups that the running sweep has yet to read
	began       time.Time // when the newest sweep began
	cycle       int32     // the number of the sync loop's iteration (sync cycle) in which the newest sweep began
	done        int32     // the sync cycle in which the newest finished sweep began
	again       bool      // the next sweep does not wait for the interval
	findsMissed bool      // the running sweep looks for commits that the offsets topic and polling may have missed

	listed time.Time // all selected groups that existed before this time are in watched

	nextRecent, nextOther int       // the indexes in names at which polling continues, for recently changed groups and for the other groups
	lap, lastLap          time.Time // when polling began its current and its previous pass through all groups
}

func (p *readSchedule) getOrAdd(name string) *watchedGroup {
	w := p.watched[name]
	if w == nil {
		if p.watched == nil {
			p.watched = map[string]*watchedGroup{}
		}
		w = &watchedGroup{offsets: 4 * groupCost}
		p.watched[name] = w
	}
	return w
}

func (p *readSchedule) sort() { p.names = slices.Sorted(maps.Keys(p.watched)) }

// mayMissCommits reports whether the offsets topic and polling, which normally reveal new commits, may have missed some. Only a read of all
// groups (a sweep) will find those commits.
func (p *readSchedule) mayMissCommits() bool { return p.again || p.findsMissed }

// pickFromSweep moves the next groups of the sweep, the periodic read of all groups, into picked. It stops when their offsets have used up
// the budget.
func (p *readSchedule) pickFromSweep(picked map[string]bool, budget int) {
	for ; len(p.sweep) > 0 && budget > 0; p.sweep = p.sweep[1:] {
		if w := p.watched[p.sweep[0]]; w != nil {
			picked[p.sweep[0]] = true
			budget -= max(w.offsets, groupCost)
		}
	}
}

// poll returns the groups whose turn it is to be read. fed is set if the source's offsets topic is being consumed. In that case, poll
// returns only share groups, whose state is in another topic, and groups whose last read failed.
func (p *readSchedule) poll(now time.Time, fed bool) (names []string) {
	budget := pollBudget * 3 / 4
	take := func(next *int, want func(*watchedGroup) bool) (wrapped bool) {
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
				// The offsets topic shows when this group commits, so polling the group would find nothing more.
			case want(w):
				names = append(names, p.names[*next])
				budget -= max(w.offsets, groupCost)
			}
		}
		return wrapped
	}
	take(&p.nextRecent, func(w *watchedGroup) bool { return now.Sub(w.changed) < recentFor })
	allRecentPolled := budget > 0
	budget = max(budget, 0) + pollBudget/4
	wrapped := take(&p.nextOther, func(w *watchedGroup) bool { return !allRecentPolled || now.Sub(w.changed) >= recentFor })
	if budget > 0 {
		p.lastLap = now
		p.lap = now
	} else if wrapped {
		p.lastLap = p.lap
		p.lap = now
	}
	return names
}
