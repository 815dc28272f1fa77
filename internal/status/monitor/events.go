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

// Event is something that has happened to one mirror or instance.
type Event struct {
	At         time.Time `json:"at"`
	Kind       string    `json:"kind"`
	Mirror     string    `json:"mirror,omitempty"`
	Text       string    `json:"text"`
	Partitions int       `json:"partitions,omitempty"`
	Topics     []string  `json:"topics,omitempty"` // the first few

	counted map[*ledger.LocalState]bool // its partitions, while more may join
}

const (
	maxEvents = 50
	// eventPeriod is the time within which the same thing in several partitions is one event.
	eventPeriod = 30 * time.Second
	// failurePeriod keeps the retries of a FAILED partition from pushing all other events out.
	failurePeriod = 10 * time.Minute
	// failbackPeriod is how old the command of a failback may be when it gives a partition its first record. An import of
	// the ledger brings older ones.
	failbackPeriod = 5 * time.Minute

	sourceUnreachable = "The source became unreachable"
)

// journal is the list of recent events that operators see. It finds them by comparing each look, which is a snapshot of the ledger and
// the verdict, with the one before. Every instance sees the same ledger, and so keeps the same journal.
type journal struct {
	events  []Event // newest first
	version int

	looks      int
	partitions map[*ledger.LocalState]*seen
	mirrors    map[string]*seenMirror
	live       []string
}

type seen struct {
	look   int
	record *ledger.PartitionState
	failed time.Time // when it was last seen to fail
}

type seenMirror struct {
	owners [ledger.Partitions]string
	gone   bool
	sw     epoch.Switch // the last settled state
	drill  string
}

func (m *Monitor) events() (events []Event, version int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]Event{}, m.journal.events...), m.journal.version
}

// repeats reports whether two observers have noted the same thing.
func (e Event) repeats(o Event) bool {
	return o.Text == e.Text && o.Mirror == e.Mirror && o.At.Sub(e.At).Abs() < timing.ReportLife
}

// add notes an event, which concerns one partition unless p is nil.
func (j *journal) add(e Event, p *ledger.Partition) {
	if e.Kind == "instance" && slices.ContainsFunc(j.events, e.repeats) {
		return
	}
	j.version++
	i := slices.IndexFunc(j.events, func(o Event) bool {
		if p == nil || o.counted == nil {
			// The new event concerns no partition, or the earlier one no longer counts partitions, so they can't be merged.
			return false
		}
		// The same thing in the same mirror at about the same time is one event. Otherwise many partitions would flood the list.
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

// observe compares a look with the one before. live are the running instances, and born is when this one has started.
func (j *journal) observe(l *look, view *ledger.View, live []string, born time.Time) {
	j.looks++
	if j.looks == 1 {
		j.partitions = map[*ledger.LocalState]*seen{}
		j.mirrors = map[string]*seenMirror{}
		j.live = live
		j.events, _ = eventsNote.Value(view, eventsID) // the journal then begins anew
		j.add(Event{At: born.UTC(), Kind: "instance", Text: "Instance " + l.own.Instance + " joined"}, nil)
	}
	for _, id := range slices.Concat(live, j.live) {
		if !slices.Contains(j.live, id) {
			j.add(Event{At: l.At, Kind: "instance", Text: "Instance " + id + " joined"}, nil)
		} else if !slices.Contains(live, id) {
			j.add(Event{At: l.At, Kind: "instance", Text: "Instance " + id + " left"}, nil)
		}
	}
	j.live = live
	takers := map[string]map[int32]string{}
	for i := range l.Mirrors {
		takers[l.Mirrors[i].Name] = j.observeMirror(l, &l.Mirrors[i], view)
	}
	for _, p := range l.entries {
		if p.Record == nil || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if text := takers[p.Record.Mirror][p.LedgerPartition]; text != "" {
			j.add(Event{At: l.At, Kind: "take-over", Mirror: p.Record.Mirror, Text: text}, p)
		}
		s := j.partitions[p.Live]
		if s == nil {
			s = &seen{record: p.Record}
			if j.looks > 1 && failsBack(p, l.At) { // the cluster that had the clients first has no record until then
				s.record = &ledger.PartitionState{State: epoch.StateStopped}
			}
			j.partitions[p.Live] = s
		}
		if s.record != p.Record {
			j.changed(s, p, l.At)
		}
		s.look = j.looks
		s.record = p.Record
	}
	maps.DeleteFunc(j.partitions, func(_ *ledger.LocalState, s *seen) bool { return s.look != j.looks })
	for i := range j.events {
		if e := &j.events[i]; l.At.Sub(e.At) > 2*eventPeriod {
			e.counted = nil
		}
	}
}

func failsBack(p *ledger.Partition, now time.Time) bool {
	c := p.Command
	return c != nil && c.By.Verb == string(control.Start) && now.Sub(c.At) < failbackPeriod
}

// leftUnreachable reports whether the last word about a mirror's source is that it was lost.
func (j *journal) leftUnreachable(mirror string) bool {
	i := slices.IndexFunc(j.events, func(e Event) bool { return e.Kind == "source" && e.Mirror == mirror })
	return i >= 0 && j.events[i].Text == sourceUnreachable
}

// switchText words the state in which a switch has ended. was is the state in which the one before ended. The text is empty for a state
// that is no news.
func switchText(was epoch.Switch, sw ledger.Switch) string {
	copied := sw.Leader != "" // The other cluster's ledger has led the switch, and this ledger only has a copy of its state.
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
		// The copy leaves the clients where they were, so "Clients were switched" would be false.
		return ""
	case copied && sw.Unfenced && sw.Side == epoch.SideSource:
		// This ledger's cluster is back, and only now learns that a switch with --lost has taken its clients (Unfenced). That happened
		// earlier, and is an event of the other ledger.
		return ""
	}
	return "Clients were switched to the " + sw.Side.String()
}

// observeMirror returns the words for the ledger partitions that have changed hands.
func (j *journal) observeMirror(l *look, m *verdict.Mirror, view *ledger.View) map[int32]string {
	now := l.At
	s, known := j.mirrors[m.Name]
	if !known {
		s = &seenMirror{gone: j.leftUnreachable(m.Name)}
		j.mirrors[m.Name] = s
	}
	add := func(at time.Time, kind, text string) {
		if known {
			j.add(Event{At: at, Kind: kind, Mirror: m.Name, Text: text}, nil)
		}
	}
	unheard := time.Duration(m.UnheardSeconds * float64(time.Second))
	gone := m.State == verdict.SourceGone
	justHeard := unheard >= 0 && unheard < 2*time.Second // a negative duration means "unknown"
	// After a failover, no mirror asks the source. Then only the reading of its ledger (otherAnswers) shows that it is back.
	responds := !gone && (l.otherAnswers || justHeard)
	if gone && !s.gone {
		s.gone = true
		add(now.Add(-max(unheard, 0)), "source", sourceUnreachable)
	} else if s.gone && responds && known {
		// The source was noted as unreachable, and is back. The first look at a mirror adds no events, so it leaves this to the next.
		s.gone = false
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
	for home, owner := range m.Owners {
		if was := s.owners[home]; was != "" && was != owner {
			taken[home] = fmt.Sprintf("Instance %s took over from %s", owner, was)
		}
		s.owners[home] = owner
	}
	return taken
}

func (j *journal) changed(s *seen, p *ledger.Partition, now time.Time) {
	was, r := s.record, p.Record
	add := func(at time.Time, kind, text string) {
		j.add(Event{At: at, Kind: kind, Mirror: r.Mirror, Text: text}, p)
	}
	by := " by " + p.Command.Requester()
	stopped := r.Left != nil && (was.Left == nil || !r.Left.At.Equal(was.Left.At))
	bySwitch := p.Command != nil && p.Command.By.Verb == ledger.VerbSwitch
	switch {
	case stopped && bySwitch: // its own event says whether it was planned
		add(r.Left.At, "switch", "A switch opened the copy on the destination for writes")
	case stopped:
		add(r.Left.At, "failover", "Failed over"+by)
	}
	// stopped says that a failover has happened since the last look, and started that a failback has. Both can lie between two looks, so
	// the partition need not have been seen STOPPED.
	wasStopped := stopped || was.State == epoch.StateStopped
	started := wasStopped && r.State != epoch.StateStopped && r.State != epoch.StateStopping
	switch {
	case started && bySwitch:
		add(now, "start", "The destination follows the source again after a switch")
	case started:
		add(now, "start", "Mirroring began again after a failback"+by)
	case r.State == epoch.StateFailed:
		if now.Sub(s.failed) > failurePeriod {
			add(now, "failure", "Mirroring failed")
		}
		s.failed = now
	case r.State == epoch.StatePaused && was.State != epoch.StatePaused:
		add(now, "pause", "Paused"+by)
	case r.State == epoch.StateMirroring && was.State == epoch.StatePaused:
		add(now, "resume", "Resumed"+by)
	}
	if c := r.Cut; c != nil && c.End > max(c.From, c.Same) {
		// The latest failback has cut the offsets [From, End), of which the source has those below Same. So it has cut some that the
		// source lacks. That is news only if the last look has not seen this cut.
		if was.Cut == nil || *was.Cut != *c {
			add(now, "cut", "Records that the source lacks were cut")
		}
	}
	// a and b describe the newest stretch of the log, or span, at the two looks. They are nil while the log has none.
	a := was.Log.Open()
	b := r.Log.Open()
	// The remaining events compare the log at two looks, which tells something only if it was being mirrored all the while.
	switch {
	case started:
		// The changes of the log belong to the failback, which has its own event.
		return
	case a == nil || b == nil:
		// The log had not begun at one of the looks.
		return
	case a.Kind != epoch.Mirrored || b.Kind != epoch.Mirrored:
		// At one of the looks, the end of the log was written by clients, and not by the mirror.
		return
	case was.State == epoch.StateLogAlignment:
		// LOG_ALIGNMENT cuts the log and opens a new span, which would pass for an election.
		return
	}
	if r.CutAt > was.CutAt {
		add(now, "cut", "The log was cut back to follow the source")
	}
	if n := was.Log.Chain.Newest(); n >= 0 && r.Log.Chain.Newest() > n {
		add(now, "election", "Records of a new leader of the source arrived")
	}
	if b.PEpoch > a.PEpoch {
		add(now, "election", "The destination elected a new leader")
	}
}
