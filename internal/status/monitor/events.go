package monitor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Event is an entry in the list of recent events that operators see on the status page, such as a mirror's failover or an instance that has
// joined.
type Event struct {
	At         time.Time `json:"at"`
	Kind       string    `json:"kind"`
	Mirror     string    `json:"mirror,omitempty"`
	Text       string    `json:"text"`
	Partitions int       `json:"partitions,omitempty"`
	Topics     []string  `json:"topics,omitempty"` // the first few affected topics

	// the partitions counted so far; nil once the event is too old to merge further partitions into it
	counted map[*ledger.LocalState]bool
}

const (
	maxEvents = 50
	// eventPeriod is the time within which the same change in several partitions is merged into one event.
	eventPeriod = 30 * time.Second
	// failurePeriod is how long a partition must go without a failure before a new failure becomes an event. The limit keeps the retries of
	// a FAILED partition from pushing all other events out of the list.
	failurePeriod = 10 * time.Minute
	// failbackPeriod is how long after a failback command a new partition in the ledger is logged as a failback event. On the original
	// source, a partition gets its first ledger entry when it is failed back. An import of the ledger adds new entries too, but their
	// commands are older.
	failbackPeriod = 5 * time.Minute

	sourceUnreachable = "The source became unreachable"
)

// eventLog is the list of recent events that operators see, such as failovers and pauses. It detects events by comparing each snapshot of
// the ledger and the verdict with the previous snapshot. All instances read the same ledger, so they keep the same list.
type eventLog struct {
	events  []Event // newest first
	version int

	snapshots  int
	partitions map[*ledger.LocalState]*partitionMemo
	mirrors    map[string]*mirrorMemo
	live       []string
}

// partitionMemo is the state that a partition had when the status was last computed. The list of recent events compares the memo with the
// partition's current state in the ledger, to detect events such as a failover.
type partitionMemo struct {
	snapshot   int
	state      *ledger.PartitionState
	lastFailed time.Time // when the partition was last seen to fail
}

// mirrorMemo is the state that a mirror had when the status was last computed: its instances, whether its source was unreachable, and its
// latest switch and drill. The list of recent events compares the memo with the current state, to detect new events.
type mirrorMemo struct {
	owners     [ledger.Partitions]string
	sourceGone bool
	sw         epoch.Switch // the state in which the last switch ended
	drill      string
}

func (m *Monitor) events() (events []Event, version int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]Event{}, m.eventLog.events...), m.eventLog.version
}

// repeats reports whether e and o describe the same event, and were only detected separately.
func (e Event) repeats(o Event) bool {
	return o.Text == e.Text && o.Mirror == e.Mirror && o.At.Sub(e.At).Abs() < timing.ReportTTL
}

// add adds an event to the list. p is the partition that the event concerns, or nil if there is none.
func (j *eventLog) add(e Event, p *ledger.Partition) {
	if e.Kind == "instance" && slices.ContainsFunc(j.events, e.repeats) {
		return
	}
	j.version++
	i := slices.IndexFunc(j.events, func(o Event) bool {
		if p == nil || o.counted == nil {
			// Merging adds the new event's partition to the partitions listed for the earlier event o. That is impossible if the new event
			// concerns no partition, or if o is so old that its list was dropped.
			return false
		}
		// Events with the same text, in the same mirror and at about the same time are merged. Otherwise many partitions would flood the
		// list.
		return o.Text == e.Text && o.Mirror == e.Mirror && e.At.Sub(o.At).Abs() < eventPeriod
	})
	if i < 0 {
		for i = 0; i < len(j.events) && j.events[i].At.After(e.At); {
			i++
		}
		e.counted = map[*ledger.LocalState]bool{}
		j.events = slices.Insert(j.events, i, e)
	}
	if to := &j.events[i]; p != nil && !to.counted[p.Live] {
		to.counted[p.Live] = true
		to.Partitions++
		if len(to.Topics) < 3 && !slices.Contains(to.Topics, p.Topic) {
			to.Topics = append(slices.Clip(to.Topics), p.Topic)
		}
	}
	j.events = j.events[:min(len(j.events), maxEvents)]
}

// observe compares a snapshot with the previous one, and adds an event for each change. live lists the running instances, and startedAt is
// when this instance started.
func (j *eventLog) observe(l *snapshot, view *ledger.View, live []string, startedAt time.Time) {
	j.snapshots++
	if j.snapshots == 1 {
		j.partitions = map[*ledger.LocalState]*partitionMemo{}
		j.mirrors = map[string]*mirrorMemo{}
		j.live = live
		j.events, _ = eventsNote.Value(view, eventsID) // if the stored events are unreadable, the list starts empty
		j.add(Event{At: startedAt.UTC(), Kind: "instance", Text: "Instance " + l.own.Instance + " joined"}, nil)
	}
	for _, id := range slices.Concat(live, j.live) {
		if !slices.Contains(j.live, id) {
			j.add(Event{At: l.At, Kind: "instance", Text: "Instance " + id + " joined"}, nil)
		} else if !slices.Contains(live, id) {
			j.add(Event{At: l.At, Kind: "instance", Text: "Instance " + id + " left"}, nil)
		}
	}
	j.live = live
	takeovers := map[string]map[int32]string{}
	for i := range l.Mirrors {
		takeovers[l.Mirrors[i].Name] = j.observeMirror(l, &l.Mirrors[i], view)
	}
	for _, p := range l.entries {
		if p.Record == nil || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if text := takeovers[p.Record.Mirror][p.LedgerPartition]; text != "" {
			j.add(Event{At: l.At, Kind: "take-over", Mirror: p.Record.Mirror, Text: text}, p)
		}
		s := j.partitions[p.Live]
		if s == nil {
			s = &partitionMemo{state: p.Record}
			if j.snapshots > 1 && hasRecentFailback(p, l.At) {
				// on the original source, a partition has no ledger entry before its first failback
				s.state = &ledger.PartitionState{State: epoch.StateStopped}
			}
			j.partitions[p.Live] = s
		}
		if s.state != p.Record {
			j.observePartition(s, p, l.At)
		}
		s.snapshot = j.snapshots
		s.state = p.Record
	}
	maps.DeleteFunc(j.partitions, func(_ *ledger.LocalState, s *partitionMemo) bool { return s.snapshot != j.snapshots })
	for i := range j.events {
		if e := &j.events[i]; l.At.Sub(e.At) > 2*eventPeriod {
			e.counted = nil
		}
	}
}

func hasRecentFailback(p *ledger.Partition, now time.Time) bool {
	c := p.Command
	return c != nil && c.By.Verb == string(control.Failback) && now.Sub(c.At) < failbackPeriod
}

// lastLoggedUnreachable reports whether the newest event about a mirror's source says that the source became unreachable.
func (j *eventLog) lastLoggedUnreachable(mirror string) bool {
	i := slices.IndexFunc(j.events, func(e Event) bool { return e.Kind == "source" && e.Mirror == mirror })
	return i >= 0 && j.events[i].Text == sourceUnreachable
}

// switchText returns the event's text for a switch that has ended in the state sw. The argument was is the state in which the previous
// switch ended. The text is empty if the change needs no event.
func switchText(was epoch.Switch, sw ledger.Switch) string {
	copied := sw.Leader != "" // The switch was decided in the other cluster's ledger, and this ledger only has a copy of the state.
	moved := sw.Side != was.Side
	switch {
	case sw.Attempt == 0:
		return ""
	case sw.AbortReason != "":
		return fmt.Sprintf("A switch was given up: %.200s", sw.AbortReason)
	case sw.Claim > was.Claim && !moved:
		return "The other cluster was declared lost, and the clients stay on the " + sw.Side.String()
	case sw.Claim > was.Claim:
		return "Clients were failed over to the destination, and the source was declared lost"
	case copied && !moved:
		// The copied state leaves the clients on the same cluster, so "Clients were switched" would be false.
		return ""
	case copied && sw.Unfenced && sw.Side == epoch.SideSource:
		// This ledger's cluster was declared lost, and a switch with --lost moved the clients away. Now the cluster is back, and its ledger
		// has learnt of the switch from the other ledger. The switch already has an event in the other cluster's ledger, so it needs no
		// second event.
		return ""
	}
	return "Clients were switched to the " + sw.Side.String()
}

// observeMirror adds an event to the log if a mirror's source has become unreachable or is back, or if a switch or a drill has ended.
//
// It also detects work that one instance has taken over from another. Work is assigned by partition of the ledger topic, so the result maps
// each reassigned ledger partition to an event's text. The caller adds that event for the affected mirrored partitions.
func (j *eventLog) observeMirror(l *snapshot, m *verdict.Mirror, view *ledger.View) map[int32]string {
	now := l.At
	s, known := j.mirrors[m.Name]
	if !known {
		s = &mirrorMemo{sourceGone: j.lastLoggedUnreachable(m.Name)}
		j.mirrors[m.Name] = s
	}
	add := func(at time.Time, kind, text string) {
		if known {
			j.add(Event{At: at, Kind: kind, Mirror: m.Name, Text: text}, nil)
		}
	}
	silence := time.Duration(m.SourceSilentSeconds * float64(time.Second))
	gone := m.State == verdict.SourceGone
	justResponded := silence >= 0 && silence < 2*time.Second // a negative duration means "unknown"
	// After a failover, no mirror sends requests to the source. Then the only sign that the source is back is that its ledger can be read
	// (otherResponds).
	responds := !gone && (l.otherResponds || justResponded)
	if gone && !s.sourceGone {
		s.sourceGone = true
		add(now.Add(-max(silence, 0)), "source", sourceUnreachable)
	} else if s.sourceGone && responds && known {
		// The newest event about the source says "unreachable", but the source responds now. That event may date from before this process
		// started. The first call for a mirror can't add events (known is false), so the second call then adds this event.
		s.sourceGone = false
		add(now, "source", "The source answers again")
	}
	sw := view.Switch(m.Name)
	if sw.Seq != s.sw.Seq && sw.Settled() {
		text := switchText(s.sw, sw)
		if text != "" {
			add(sw.At, "switch", text)
		}
		s.sw = sw.Switch
	}
	if d := view.LastDrill(m.Name); d != nil && d.ID != s.drill {
		s.drill = d.ID
		add(d.At, "drill", fmt.Sprintf("%.200s", d.Text))
	}
	taken := map[int32]string{}
	for ledgerPartition, owner := range m.Owners {
		if was := s.owners[ledgerPartition]; was != "" && was != owner {
			taken[ledgerPartition] = fmt.Sprintf("Instance %s took over from %s", owner, was)
		}
		s.owners[ledgerPartition] = owner
	}
	return taken
}

func (j *eventLog) observePartition(s *partitionMemo, p *ledger.Partition, now time.Time) {
	was, r := s.state, p.Record
	add := func(at time.Time, kind, text string) {
		j.add(Event{At: at, Kind: kind, Mirror: r.Mirror, Text: text}, p)
	}
	by := " by " + p.Command.Requester()
	failedOver := r.Left != nil && (was.Left == nil || !r.Left.At.Equal(was.Left.At))
	bySwitch := p.Command != nil && p.Command.By.Verb == ledger.VerbSwitch
	switch {
	case failedOver && bySwitch: // the switch has a separate event, which says whether it was planned
		add(r.Left.At, "switch", "A switch opened the copy on the destination for writes")
	case failedOver:
		add(r.Left.At, "failover", "Failed over"+by)
	}
	// failedOver means that a failover has happened since the previous snapshot, and failedBack means that a failback has happened. Both
	// can happen between two snapshots, so a failback is possible even if no snapshot showed STOPPED.
	wasStopped := failedOver || was.State == epoch.StateStopped
	failedBack := wasStopped && r.State != epoch.StateStopped && r.State != epoch.StateStopping
	switch {
	case failedBack && bySwitch:
		add(now, "start", "The destination follows the source again after a switch")
	case failedBack:
		add(now, "start", "Mirroring began again after a failback"+by)
	case r.State == epoch.StateFailed:
		if now.Sub(s.lastFailed) > failurePeriod {
			add(now, "failure", "Mirroring failed")
		}
		s.lastFailed = now
	case r.State == epoch.StatePaused && was.State != epoch.StatePaused:
		add(now, "pause", "Paused"+by)
	case r.State == epoch.StateMirroring && was.State == epoch.StatePaused:
		add(now, "resume", "Resumed"+by)
	}
	if c := r.Cut; c != nil && c.End > max(c.From, c.Same) {
		// The latest failback has hidden the offsets [From, End). Below the offset Same, the two clusters' logs agreed. So the hidden range
		// includes diverged records. Add an event, unless the ledger already showed this truncation at the previous comparison.
		if was.Cut == nil || *was.Cut != *c {
			add(now, "cut", "Diverged records were hidden")
		}
	}
	// A log consists of ranges (spans), each of which was either mirrored or written by clients. The variable a is the newest range in the
	// previous snapshot, and b the newest range in the current snapshot. Each is nil if the log had no range yet.
	a := was.Log.Open()
	b := r.Log.Open()
	// The remaining events come from comparing the log in the two snapshots. The comparison is valid only if the partition was mirrored the
	// whole time.
	switch {
	case failedBack:
		// The changes of the log belong to the failback, which has its own event.
		return
	case a == nil || b == nil:
		// The log had not begun in one of the snapshots.
		return
	case a.Kind != epoch.Mirrored || b.Kind != epoch.Mirrored:
		// In one of the snapshots, the end of the log was written by clients, and not by the mirror.
		return
	case was.State == epoch.StateLogAlignment:
		// LOG_ALIGNMENT truncates the log and begins the copy afresh. That can raise the leader epochs which are compared below, and would
		// be reported as a leader election.
		return
	}
	if r.CutAt > was.CutAt {
		add(now, "cut", "The log was truncated to follow the source")
	}
	if n := was.Log.Chain.Newest(); n >= 0 && r.Log.Chain.Newest() > n {
		add(now, "election", "Records of a new leader of the source arrived")
	}
	if b.PEpoch > a.PEpoch {
		add(now, "election", "The destination elected a new leader")
	}
}
