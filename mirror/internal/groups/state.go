package groups

import (
	"cmp"
	"errors"
	"hash/maphash"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// commit is an offset of the source with its metadata.
type commit struct {
	Offset
	meta uint64  // hash of the metadata
	text *string // the metadata, while it may have to be written
}

func (c commit) same(o commit) bool { return c.Offset == o.Offset && c.meta == o.meta }

// syncedOffset is the source's commit and the destination's when this process last
// had them in step.
type syncedOffset struct{ src, dst Offset }

// entry is a group's offset of one partition. There may be a million of them.
//
// A commit of the source first waits at the gate, which releases it when the records that its group may have written are mirrored.
type entry struct {
	part *Part
	read commit // the newest one that was read from the source
	src  Offset // the newest one that the gate has released
	meta uint64 // as in commit, for src
	text *string
	dst  Offset       // the newest one seen on the destination
	last syncedOffset // what was last in step, if ours is set

	skips int64 // by how much dst is ahead of src

	told     bool // the source has answered for it
	outdated bool // that was before the partition's last stop
	absent   bool // its newest answer left the partition out
	news     bool // the source's offset has moved, and no comparison has taken that in
	follows  bool // dst is the source's to change: see [Sources]
	usedHere bool // a client has been seen to commit here since the source last had the last word
	unsure   bool // the newest try to read dst has failed
	held     bool // read waits at the gate
	compared bool // dst has been read
	ours     bool // dst has been in step with the source, or a failover has left it here and it may be a copy
	owed     bool // the partition's report lists src as still to be written
	reason   Reason
	unread   Reason // why the source left it out of its newest answer
	looked   int32  // the cycle that last settled dst, or the one before the entry was made

	// These are Unix times in seconds, or 0 for never.
	since   int64 // reason was set
	synced  int64 // it was last in step
	written int64 // dst was last written, or first found in step
}

// release makes c the offset that the destination should get.
func (e *entry) release(c commit) {
	if c.meta != e.meta || c.text != nil {
		e.text = c.text
	}
	e.src = c.Offset
	e.meta = c.meta
	if c.same(e.read) {
		e.held = false
		e.read.text = nil
	}
}

// group is what is remembered of a group.
type group struct {
	name    string
	share   bool   // a share group: its offsets are where its share partitions start
	reason  Reason // of all of it; 0: each entry has its own
	err     string // the words behind a reason that needs some
	since   int64
	entries []entry   // sorted by Part.id
	touched bool      // see Sync.touch
	tried   time.Time // when it was last due

	members   bool      // it had some on the destination when it was last compared
	rechecked time.Time // see Sync.recheck

	starts *shareState // see group.shares
}

func (e *entry) mark(r Reason, now time.Time) {
	if e.reason != r {
		e.reason = r
		e.since = now.Unix()
	}
	if r == Synced {
		e.synced = now.Unix()
	}
}

func (g *group) mark(r Reason, err error, now time.Time) {
	if g.reason != r {
		g.reason = r
		g.since = now.Unix()
	}
	g.err = ""
	if err != nil {
		g.err = err.Error()
	}
}

// groupRewrite is how old a commit may get: brokers drop those of groups
// without members after offsets.retention.minutes, 7 days by default, also
// when the source's group lives and has nothing to read.
const groupRewrite = 12 * time.Hour

// see takes in what stands on the destination. The side that has moved last has the last word, and the source has it
// if both have. While the group has members here, the source's moves don't count, or it would be set back long
// afterwards.
func (e *entry) see(dst Offset, members bool) {
	moved := e.compared && dst.At != e.dst.At
	e.dst = dst
	e.compared = true
	e.unsure = false
	switch {
	case e.part.bounds.Local:
		// The partition is STOPPED, so [entry.known] goes by what the stop has left here.
	case e.news && !members:
		e.claim(true)
	case moved:
		e.claim(false)
		e.usedHere = true
	}
	e.news = e.news && e.held && !members
	if moved {
		e.skips = 0
	}
}

// untold reports whether nothing is known of the source's offset that may be acted on.
func (e *entry) untold() bool {
	switch {
	case !e.told:
		return true // The source has not responded for it yet.
	case e.outdated:
		return true // Its response dates from before the partition's last failover, and the group may have moved since.
	}
	return e.held && e.src.At == -1 // Its first commit still waits at the gate, so the -1 in src is no deletion.
}

// known is what the rule needs to know of an offset.
func (e *entry) known(members bool, order Order) *Known {
	k := &Known{Untold: e.untold(), Members: members, Order: order}
	switch {
	case !e.part.bounds.Local && e.follows:
		k.Claim = Sources
	case !e.part.bounds.Local:
		k.Claim = Clients
	case e.skips > 0:
		k.Claim = Skipping
	case e.ours && e.dst.At == e.last.dst.At:
		k.Claim = Sources
		k.Left = &e.last.dst
	case e.ours:
		k.Claim = Clients
		k.Left = &e.last.dst
	}
	return k
}

// settled reports whether the destination has exactly the source's offset, so that only the periodic [Sync.recheck] has to compare it.
func (e *entry) settled() bool {
	switch {
	case e.reason != Synced || !e.ours:
		return false // The last comparison has not left the two offsets matching.
	case e.last.src != e.src:
		return false // The gate has released a newer offset since.
	case e.dst.At != e.src.At || e.text != nil:
		return false // The destination has another offset, such as the log's end, or may still lack the metadata.
	case e.looked < e.part.began:
		return false // It has not been compared since the partition began to be mirrored, or began again.
	}
	// After a cut of the log since the last comparison, the offset may stand on records that are gone.
	return e.part.Cut(e.looked, e.dst) < 0
}

var metaSeed = maphash.MakeSeed()

func metaHash(s *string) uint64 {
	if s == nil || *s == "" {
		return 0
	}
	return maphash.String(metaSeed, *s)
}

func (g *group) search(p *Part) (int, bool) {
	i := sort.Search(len(g.entries), func(i int) bool { return g.entries[i].part.id >= p.id })
	return i, i < len(g.entries) && g.entries[i].part == p
}

func (g *group) entry(p *Part) *entry {
	if i, ok := g.search(p); ok {
		return &g.entries[i]
	}
	return nil
}

func newEntry(p *Part, cycle int32, now time.Time) entry {
	return entry{part: p, read: commit{Offset: noOffset}, src: noOffset, dst: noOffset, looked: cycle - 1, since: now.Unix()}
}

// add returns a partition's entry, which it makes if there is none.
func (g *group) add(p *Part, cycle int32, now time.Time) *entry {
	i, ok := g.search(p)
	if !ok {
		g.entries = slices.Insert(g.entries, i, newEntry(p, cycle, now))
	}
	return &g.entries[i]
}

// echo reports whether the source's offset only repeats the one here, because a failback copies it there. It would make a
// group that skips records look as if it were in step, so the offset that the failover has found counts instead.
func (e *entry) echo() bool {
	mirroredBack := e.part.local() && e.part.echoes // The partition is STOPPED here, and the source mirrors it from here.
	// A failback can only copy an offset that exists here. One that could not be read on the source (unread) is read again, because
	// nothing is known that could count instead.
	return mirroredBack && e.dst.At >= 0 && e.unread == 0
}

// take notes what the source answered, and reports whether that is news. swept says
// that all groups have been read for the partition before, so that a first offset is a move.
func (e *entry) take(a *kmsg.OffsetFetchResponseGroupTopicPartition, swept bool) bool {
	if e.echo() {
		return false
	}
	e.unread = 0
	if a.ErrorCode != 0 {
		e.unread = sourceReason(kerr.ErrorForCode(a.ErrorCode))
		return false
	}
	c := commit{Offset: Offset{a.Offset, a.LeaderEpoch}, meta: metaHash(a.Metadata)}
	if c.At != e.read.At {
		e.news = c.At >= 0 && (e.told || swept)
	}
	known := c.same(e.read) && !e.outdated
	e.told = true
	e.outdated = false
	e.absent = false
	if known {
		return false
	}
	if c.meta != 0 {
		c.text = a.Metadata
	}
	e.read = c
	e.held = true
	return true
}

// merge takes in the source's offsets of the partitions in scope, and reports
// whether a known one has changed. An offset that the source no longer has
// becomes -1, and is dropped after the destination has followed. swept is the
// cycle in which the newest finished sweep began.
func (g *group) merge(
	ts []kmsg.OffsetFetchResponseGroupTopic,
	find func(topic string, p int32) *Part,
	scope func(*Part) bool,
	cycle, swept int32,
	now time.Time,
) (changed bool) {
	var added []entry
	answered := make([]bool, len(g.entries))
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			p := find(ts[i].Topic, a.Partition)
			if p == nil || !scope(p) {
				continue
			}
			if at, ok := g.search(p); ok {
				answered[at] = true
				changed = g.entries[at].take(a, p.began <= swept) || changed
			} else {
				added = append(added, newEntry(p, cycle, now))
				added[len(added)-1].take(a, p.began <= swept)
			}
		}
	}
	for i, ok := range answered {
		if e := &g.entries[i]; !ok && scope(e.part) && !e.owed {
			e.take(&kmsg.OffsetFetchResponseGroupTopicPartition{Offset: -1, LeaderEpoch: -1}, false)
			e.absent = true
		}
	}
	if len(added) > 0 {
		all := slices.Concat(g.entries, added)
		slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(a.part.id, b.part.id) })
		g.entries = slices.CompactFunc(all, func(a, b entry) bool { return a.part == b.part })
	}
	return changed
}

// due reports whether the group has to be compared with the destination now, and
// whether it may have to be later without another commit on the source. A group
// with members on the destination is left alone.
func (g *group) due(now time.Time, active bool) (due, waits bool) {
	for i := range g.entries {
		e := &g.entries[i]
		switch p := e.part; {
		case p.stopped:
			// The source's commits no longer count.
		case p.reason != 0:
			waits = true // The partition is not mirrored now.
		case active:
			waits = true
			e.mark(Active, now)
		case e.settled():
			// The offset is in step, and nothing has changed since.
		case g.touched, e.reason == Synced && e.last.src != e.src:
			due = true
		case e.reason == Moved, e.reason == Null && e.src.At == -1, e.reason == Garbled, e.reason == Synced && e.dst.At >= e.src.At:
			// Nothing is left to write until one of the two offsets changes.
		case e.reason == Synced, e.reason == EpochUnknown, e.reason == EndBehind:
			// The offset waits for the log here to reach it, so a comparison is of use only after the log has changed.
			due = due || p.moved > e.looked
			waits = true
		case e.reason == Refused, e.reason == DeniedHere, e.reason == Share:
			// These errors seldom end by themselves, so the tries are rarer.
			due = due || now.Sub(g.tried) >= 10*retryPause
			waits = true
		default:
			due = due || now.Sub(g.tried) >= retryPause
			waits = true
		}
	}
	g.touched = false
	if due {
		g.tried = now
	}
	return due, waits
}

// sourceReason sorts an error of the source.
func sourceReason(err error) Reason {
	if errors.Is(err, kerr.GroupAuthorizationFailed) || errors.Is(err, kerr.TopicAuthorizationFailed) {
		return Denied
	}
	if errors.Is(err, errNoShareAPI) || errors.Is(err, kerr.InvalidRequest) { // the latter from an earlier release in front of the source
		return Share
	}
	return NoAnswer
}

// commitReason sorts an error of the destination.
func commitReason(err error) Reason {
	switch {
	case errors.Is(err, errNoShareAPI):
		return Share
	case errors.Is(err, errNotPlaced):
		return NotReady
	}
	var ke *kerr.Error
	if !errors.As(err, &ke) {
		return NoAnswerHere
	}
	switch {
	case errors.Is(err, kerr.UnknownMemberID), errors.Is(err, kerr.IllegalGeneration), errors.Is(err, kerr.RebalanceInProgress),
		errors.Is(err, kerr.FencedMemberEpoch), errors.Is(err, kerr.StaleMemberEpoch), errors.Is(err, kerr.NonEmptyGroup):
		return Active
	case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TopicAuthorizationFailed):
		return DeniedHere
	case ke.Retriable, errors.Is(err, kerr.CoordinatorNotAvailable), errors.Is(err, kerr.NotCoordinator):
		return NoAnswerHere
	}
	return Refused
}
