package control

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Partition is the admin API's description of one mirrored partition: its state, offsets, lag and leader epochs. Unknown numbers are -1.
// Only the instance that mirrors the partition knows the source's current end offset.
type Partition struct {
	Mirror    string       `json:"mirror"`
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	State     ledger.State `json:"state"`
	Desired   ledger.State `json:"desired,omitempty"`
	Error     string       `json:"error,omitempty"`
	Retries   int          `json:"retries"`
	// Refused is the reason why the latest failback of a STOPPED partition was refused.
	Refused string `json:"refused,omitempty"`
	// Unselected is true if topics.include no longer matches the topic. No instance then mirrors the partition, regardless of State, and
	// the source's end offset is unknown.
	Unselected bool `json:"unselected,omitempty"`
	// Detach is the step that the detaching of a STOPPED topic has reached.
	Detach ledger.DetachStep `json:"detach,omitempty"`
	// Pending is the verb of a command that is stored in the ledger and has not been handled yet.
	Pending string `json:"pending,omitempty"`
	// CatchingUp is true if the pending failover first copies the records up to the source's end.
	CatchingUp bool `json:"catching_up,omitempty"`
	// Filling is true while the fill for same_offsets still has to advance the log, before any record is mirrored.
	Filling bool `json:"filling,omitempty"`
	// WaitingFor lists the instances that must still acknowledge the partition's newest state in the ledger.
	WaitingFor []string `json:"waiting_for,omitempty"`

	SourceOffset int64 `json:"source_offset"` // the source's end offset
	// DestinationOffset is the next offset to mirror. After a failover, it is the destination's end offset instead, until a failback
	// truncates the log.
	DestinationOffset int64 `json:"destination_offset"`
	Lag               int64 `json:"lag"`
	// LagUnknown is true if this instance is responsible for measuring the lag, but has no current end offset of the source. Lag is then
	// -1, and SourceOffset is the last end offset that the source reported.
	LagUnknown bool `json:"lag_unknown,omitempty"`
	// Diverged counts the records of a STOPPED partition that only the source has.
	Diverged *latenote.Count `json:"late,omitempty"`

	// LME is the last leader epoch that was mirrored from the source, and LMO is the first offset that was not mirrored.
	LME int32 `json:"lme"`
	LMO int64 `json:"lmo"`

	SourceEpoch      int32 `json:"source_epoch"`      // the source's leader epoch
	DestinationEpoch int32 `json:"destination_epoch"` // the leader epoch that the destination's brokers use
	ShownEpoch       int32 `json:"shown_epoch"`       // the epoch that clients see
	Generation       int16 `json:"generation"`
	Bump             int32 `json:"bump"`
	Spans            int   `json:"spans"`

	Instance     string       `json:"instance,omitempty"` // this instance's id, if this instance mirrors the partition
	LastFailover *ledger.Left `json:"left,omitempty"`     // how far the partition was mirrored at its latest failover
	// MayLackValues is true if this copy of a compacted topic may lack values that the source still has. That can happen if a failover had
	// to rewrite the log from the destination's records alone, after the log cleaner had removed some of them. The values may be missing
	// until the next failback.
	MayLackValues bool             `json:"lacks,omitempty"`
	TxnStall      *ledger.TxnStall `json:"held,omitempty"` // set if an open transaction on the source blocks the mirroring
	// Truncation is the range of offsets that the latest failback has truncated. It is set only while the partition is MIRRORING, and is
	// nil if an older release did the failback.
	Truncation *ledger.Truncation `json:"cut,omitempty"`
}

// stateUnselected is the state under which [MirrorStatus] counts the partitions whose topic no longer matches topics.include.
const stateUnselected ledger.State = "UNSELECTED"

// MirrorStatus is the admin API's summary of one mirror or wave: its source, its total lag, and how many of its partitions are in each
// state.
type MirrorStatus struct {
	Name   string `json:"name"`
	WaveOf string `json:"wave_of,omitempty"` // for a wave, the name of its mirror
	// Source has the source's bootstrap addresses. It is "" if the mirror is not in this instance's configuration.
	Source   string `json:"source,omitempty"`
	Cluster  string `json:"cluster,omitempty"` // the source's cluster id
	Declared bool   `json:"declared"`          // this instance's configuration has the mirror
	Deleted  bool   `json:"deleted"`
	// UncleanLeaderElection says whether the support for unclean elections is on.
	UncleanLeaderElection bool `json:"unclean_leader_election"`

	// SourceUnreachableSince is when the source stopped responding to this instance, and SourceError is the reason.
	SourceUnreachableSince *time.Time `json:"source_away_since,omitempty"`
	SourceError            string     `json:"source_error,omitempty"`

	Topics     int `json:"topics"`
	Partitions int `json:"partitions"`
	// States has the number of partitions in each state. Partitions whose topic no longer matches topics.include are counted as UNSELECTED.
	States map[ledger.State]int `json:"states"`
	Lag    int64                `json:"lag"` // the sum over the partitions whose lag is known; -1 if unknown
	// Unmeasured counts the partitions that are not STOPPED and whose lag is unknown. Either the source doesn't respond for these
	// partitions, or another instance mirrors them.
	Unmeasured int `json:"unmeasured,omitempty"`

	// ConfiguredDifferently maps other instances to the keys in which their configuration of this mirror differs.
	ConfiguredDifferently map[string][]string `json:"configured_differently,omitempty"`
}

// Partitions describes the selected partitions, sorted by topic and number.
func (s *Service) Partitions(ctx context.Context, sel Selection) ([]Partition, error) {
	found, err := s.find(sel, false, nil)
	if err != nil {
		return nil, err
	}
	return s.describe(ctx, found), nil
}

func (s *Service) describe(ctx context.Context, found []*ledger.Partition) []Partition {
	native := map[string]bool{}
	for _, p := range found {
		if p.Log != nil && openNativeSpan(p.Log) != nil {
			native[p.Topic] = true
		}
	}
	var ends map[string]map[int32]int64
	if len(native) > 0 {
		topics := make([]string, 0, len(native))
		for t := range native {
			topics = append(topics, t)
		}
		slices.Sort(topics)
		ends = s.o.HighWatermarks(ctx, topics)
	}
	instances := s.o.View.Instances()
	out := make([]Partition, 0, len(found))
	for _, p := range found {
		d := s.describePartition(p, instances)
		if p.Log != nil {
			if sp := openNativeSpan(p.Log); sp != nil {
				// The log ends with records that clients wrote after a failover, so its end must be computed from the brokers' high
				// watermark. That holds until a failback truncates the log.
				if end, ok := ends[p.Topic][p.Partition]; ok {
					d.DestinationOffset = sp.VStart + max(end-sp.PStart, 0)
					d.Lag = -1
				}
			}
		}
		out = append(out, d)
	}
	return out
}

// openNativeSpan returns the newest range (span) of the partition's log if clients write to that range, as they do after a failover. It
// returns nil if the log has no open span, or if the open span is being mirrored.
func openNativeSpan(l *epoch.Log) *epoch.Span {
	if sp := l.Open(); sp != nil && sp.Kind == epoch.Native {
		return sp
	}
	return nil
}

// describePartition describes a partition from its ledger entries and from this instance's in-memory status.
func (s *Service) describePartition(p *ledger.Partition, instances []*ledger.Instance) Partition {
	d := Partition{
		Mirror: mirrorOf(p), Topic: p.Topic, Partition: p.Partition, State: stateOf(p),
		SourceOffset: -1, DestinationOffset: -1, Lag: -1, LME: -1, LMO: -1,
		SourceEpoch: -1, DestinationEpoch: -1, ShownEpoch: -1, Generation: -1,
	}
	if p.Err != nil {
		d.Error = p.Err.Error()
	}
	if c := p.Checkpoint; c != nil {
		d.DestinationOffset = c.Position
	}
	if r := p.Record; r != nil {
		d.Desired = r.Desired
		d.Error = r.Error
		d.Retries = r.Retries
		d.Bump = r.Log.Bump
		d.Spans = len(r.Log.Spans)
		d.LastFailover = r.Left
		d.MayLackValues = r.Lacks
		if r.State == epoch.StateStopped {
			d.Error = ""
			d.Refused = r.Error
			d.Detach = s.o.View.Detachment(p.Topic).Step
		}
		if sp := r.Log.Open(); sp != nil {
			d.DestinationEpoch = sp.PEpoch
			if sp.Kind == epoch.Mirrored {
				d.Generation = sp.Gen
			} else {
				d.DestinationEpoch = max(r.Log.NativeEpoch(), r.Checked)
			}
		}
		for _, last := range r.Pairs {
			if last.Cluster == r.SourceCluster {
				d.LME = last.LME
				d.LMO = last.LMO
			}
		}
		c := p.Command
		if p.Pending() {
			d.Pending = c.By.Verb
			d.CatchingUp = c.CatchUp
		}
		d.WaitingFor = s.WaitingFor(p, instances)
		d.Filling = s.o.View.ActiveFill(p) != nil
		switch r.State {
		case epoch.StateStopped:
			if r.Left != nil {
				d.SourceOffset = r.Left.SourceEnd
			}
			d.Diverged = latenote.CountOf(s.o.View, r)
			if d.Diverged != nil {
				d.SourceOffset = d.Diverged.SourceEnd
			}
		case epoch.StateMirroring:
			d.Truncation = r.Cut
		}
	}
	if p.Live == nil { // The partition is not in the ledger yet.
		return d
	}
	if t := p.Live.Tail(); t.Known {
		d.DestinationOffset = t.Position
		d.DestinationEpoch = max(t.PEpoch, d.DestinationEpoch)
		d.Instance = s.o.ID
	}
	st, ok := p.Live.Status()
	if ok && d.Pending == string(Failback) {
		d.Error = st.Error // the reason why the failback is waiting
	}
	if ok && d.State != epoch.StateStopped {
		d.SourceOffset = st.SourceEnd
		d.SourceEpoch = st.SourceEpoch
		if d.State == epoch.StateMirroring {
			d.TxnStall = st.Held
		}
		if d.Error == "" {
			d.Error = st.Error
		}
	}
	if p.Record != nil && s.o.Unselected(p.Record) {
		d.Unselected = true
		d.SourceOffset = -1
		d.SourceEpoch = -1
		d.TxnStall = nil
		d.Instance = ""
	}
	s.setLag(&d, p.Record)
	if p.Log != nil && d.DestinationEpoch >= 0 {
		d.ShownEpoch = max(p.Log.Shown(d.DestinationEpoch), p.Log.Chain.Newest())
	}
	return d
}

// WaitingFor returns the instances that have not yet acknowledged reading the partition's newest state in the ledger. A partition in
// LOG_ALIGNMENT or ULE_RECOVERY waits for these acknowledgements. In any other state, the result is nil.
func (s *Service) WaitingFor(p *ledger.Partition, instances []*ledger.Instance) []string {
	if r := p.Record; r.State == epoch.StateLogAlignment || r.State == epoch.StateULERecovery {
		return ledger.MissingAcks(instances, p, s.o.UncleanElections(r.Mirror, r.Topic), s.o.Now())
	}
	return nil
}

// setLag sets d.Lag, if the lag is known.
func (s *Service) setLag(d *Partition, r *ledger.PartitionState) {
	if r == nil || d.Unselected || d.State == epoch.StateStopped {
		return
	}
	current, responsible := true, false
	if s.o.SourceEnd != nil {
		d.SourceOffset, current, responsible = s.o.SourceEnd(r)
	}
	if current && d.SourceOffset >= 0 && d.DestinationOffset >= 0 {
		d.Lag = max(d.SourceOffset-d.DestinationOffset, 0)
	}
	d.LagUnknown = responsible && d.Lag < 0
}

// Lag returns a partition's last known end offset on the source, and its lag. Each is -1 if it is unknown.
func (s *Service) Lag(p *ledger.Partition) (sourceEnd, lag int64) {
	d := s.describePartition(p, nil)
	return d.SourceOffset, d.Lag
}

// ParentMirror returns the name of the mirror that a wave is part of, according to the configuration or else the ledger. It returns "" if
// name is not a wave.
func ParentMirror(v *ledger.View, declared []Mirror, name string) string {
	parent := wavenote.MirrorOf(v, name)
	if i := slices.IndexFunc(declared, func(m Mirror) bool { return m.Name == name }); i >= 0 {
		parent = declared[i].Parent
	}
	if parent == name {
		return ""
	}
	return parent
}

// Mirrors returns the mirrors that are in this instance's configuration or that have partitions in the ledger, sorted by name.
func (s *Service) Mirrors(ctx context.Context) ([]MirrorStatus, error) {
	parts, err := s.Partitions(ctx, Selection{})
	if err != nil {
		return nil, err
	}
	by := map[string]*MirrorStatus{}
	declared := s.DeclaredMirrors()
	get := func(name string) *MirrorStatus {
		if by[name] == nil {
			name = wavenote.DisplayName(s.o.View, name)
		}
		if by[name] == nil {
			by[name] = &MirrorStatus{Name: name, WaveOf: ParentMirror(s.o.View, declared, name), States: map[ledger.State]int{}, Lag: -1}
		}
		return by[name]
	}
	for _, m := range declared {
		x := get(m.Name)
		x.Declared = true
		x.Source = m.Source
		x.ConfiguredDifferently = s.differingInstances(m)
		if s.o.SourceUnreachable != nil {
			if since, why := s.o.SourceUnreachable(m.Name); !since.IsZero() {
				x.SourceUnreachableSince = &since
				x.SourceError = why
			}
		}
	}
	topics := map[[2]string]bool{}
	lagUnknown := map[*MirrorStatus]bool{}
	for _, p := range parts {
		x := get(p.Mirror)
		x.Partitions++
		if p.Unselected {
			x.States[stateUnselected]++
		} else {
			x.States[p.State]++
		}
		if !topics[[2]string{p.Mirror, p.Topic}] {
			topics[[2]string{p.Mirror, p.Topic}] = true
			x.Topics++
		}
		if p.Lag >= 0 {
			x.Lag = max(x.Lag, 0) + p.Lag
		} else if p.State != epoch.StateStopped {
			x.Unmeasured++
		}
		lagUnknown[x] = lagUnknown[x] || p.LagUnknown
		if v := s.o.View.Partition(p.Topic, p.Partition); x.Cluster == "" && v != nil && v.Record != nil {
			x.Cluster = v.Record.SourceCluster
		}
	}
	out := make([]MirrorStatus, 0, len(by))
	for _, m := range by {
		if lagUnknown[m] && m.Lag == 0 {
			m.Lag = -1
		}
		m.UncleanLeaderElection = s.o.UncleanElections(m.Name, "")
		m.Deleted = wavenote.Deleted(s.o.View, m.Name)
		out = append(out, *m)
	}
	slices.SortFunc(out, func(a, b MirrorStatus) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}
