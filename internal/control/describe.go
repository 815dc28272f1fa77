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

// Partition describes a mirror partition. Unknown numbers are -1. Only the partition's owner knows the source's current
// end.
type Partition struct {
	Mirror    string       `json:"mirror"`
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	State     ledger.State `json:"state"`
	Desired   ledger.State `json:"desired,omitempty"`
	Error     string       `json:"error,omitempty"`
	Retries   int          `json:"retries"`
	// Refused is the reason why the latest start of a STOPPED partition was refused.
	Refused string `json:"refused,omitempty"`
	// Unselected says that topics.include no longer matches the topic. No instance then mirrors the partition,
	// regardless of State, and the source's end is unknown.
	Unselected bool `json:"unselected,omitempty"`
	// Detach says how far a STOPPED topic is on its way out of Lockstep.
	Detach ledger.DetachStep `json:"detach,omitempty"`
	// Pending is the verb of a command that the owner has not handled yet.
	Pending string `json:"pending,omitempty"`
	// CatchingUp reports that the pending stop mirrors up to the source's end first.
	CatchingUp bool `json:"catching_up,omitempty"`
	// Filling reports that same_offsets has yet to advance the log, before any record is mirrored.
	Filling bool `json:"filling,omitempty"`
	// WaitingFor lists the instances that must still acknowledge the partition's newest record.
	WaitingFor []string `json:"waiting_for,omitempty"`

	SourceOffset      int64 `json:"source_offset"`      // the source's end
	DestinationOffset int64 `json:"destination_offset"` // the position; the local end from STOPPED until a start's cut
	Lag               int64 `json:"lag"`
	// LagUnknown reports that this instance should know the lag, but has no
	// current end of the source. Lag is -1 then, and SourceOffset the last one heard.
	LagUnknown bool `json:"lag_unknown,omitempty"`
	// Late counts what the source of a STOPPED partition has that is not here.
	Late *latenote.Count `json:"late,omitempty"`

	LME int32 `json:"lme"` // of the pair with the source
	LMO int64 `json:"lmo"`

	SourceEpoch      int32 `json:"source_epoch"`      // the source's leader epoch
	DestinationEpoch int32 `json:"destination_epoch"` // the destination's own, physical
	ShownEpoch       int32 `json:"shown_epoch"`       // the epoch that clients see
	Generation       int16 `json:"generation"`
	Bump             int32 `json:"bump"`
	Spans            int   `json:"spans"`

	Instance string       `json:"instance,omitempty"` // the owner, if that is the answering instance
	Left     *ledger.Left `json:"left,omitempty"`     // the result of the latest stop
	// Lacks says that the latest stop rebuilt a compacted log without the source. Some values may be missing until the
	// mirror is started again.
	Lacks bool               `json:"lacks,omitempty"`
	Held  *ledger.TxnStall   `json:"held,omitempty"` // a transaction open on the source holds it back
	Cut   *ledger.Truncation `json:"cut,omitempty"`  // the latest start's cut, while MIRRORING; nil if an older release made it
}

// stateUnselected is the state under which a mirror counts its unselected partitions.
const stateUnselected ledger.State = "UNSELECTED"

// MirrorStatus summarises a mirror.
type MirrorStatus struct {
	Name     string `json:"name"`
	WaveOf   string `json:"wave_of,omitempty"` // the mirror, if this is one of its waves
	Source   string `json:"source,omitempty"`  // bootstrap addresses; "": not in this instance's configuration
	Cluster  string `json:"cluster,omitempty"` // the source's cluster id
	Declared bool   `json:"declared"`          // this instance's configuration has the mirror
	Deleted  bool   `json:"deleted"`
	// UncleanLeaderElection says whether the support for unclean elections is on.
	UncleanLeaderElection bool `json:"unclean_leader_election"`

	// SourceAway is when the source stopped answering this instance, and SourceError is the reason.
	SourceAway  *time.Time `json:"source_away_since,omitempty"`
	SourceError string     `json:"source_error,omitempty"`

	Topics     int                  `json:"topics"`
	Partitions int                  `json:"partitions"`
	States     map[ledger.State]int `json:"states"` // partitions of unselected topics as UNSELECTED
	Lag        int64                `json:"lag"`    // of the partitions whose lag is known; -1: not known
	// Unmeasured counts the partitions that should have a lag and have none: the
	// source doesn't answer for them, or another instance mirrors them.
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
		if p.Log != nil && openNative(p.Log) != nil {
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
		ends = s.o.Ends(ctx, topics)
	}
	instances := s.o.View.Instances()
	out := make([]Partition, 0, len(found))
	for _, p := range found {
		d := s.one(p, instances)
		if p.Log != nil {
			if sp := openNative(p.Log); sp != nil { // STOPPED, or a start that has cut nothing yet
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

func openNative(l *epoch.Log) *epoch.Span {
	if sp := l.Open(); sp != nil && sp.Kind == epoch.Native {
		return sp
	}
	return nil
}

// one describes a partition from the ledger and from this instance's live status.
func (s *Service) one(p *ledger.Partition, instances []*ledger.Instance) Partition {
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
		d.Left = r.Left
		d.Lacks = r.Lacks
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
		for _, pair := range r.Pairs {
			if pair.Cluster == r.SourceCluster {
				d.LME = pair.LME
				d.LMO = pair.LMO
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
			d.Late = latenote.CountOf(s.o.View, r)
			if d.Late != nil {
				d.SourceOffset = d.Late.SourceEnd
			}
		case epoch.StateMirroring:
			d.Cut = r.Cut
		}
	}
	if p.Live == nil { // the ledger does not know it yet
		return d
	}
	if t := p.Live.Tail(); t.Known {
		d.DestinationOffset = t.Position
		d.DestinationEpoch = max(t.PEpoch, d.DestinationEpoch)
		d.Instance = s.o.ID
	}
	st, ok := p.Live.Status()
	if ok && d.Pending == string(Start) {
		d.Error = st.Error // the reason why the start waits
	}
	if ok && d.State != epoch.StateStopped {
		d.SourceOffset = st.SourceEnd
		d.SourceEpoch = st.SourceEpoch
		if d.State == epoch.StateMirroring {
			d.Held = st.Held
		}
		if d.Error == "" {
			d.Error = st.Error
		}
	}
	if p.Record != nil && s.o.Unselected(p.Record) {
		d.Unselected = true
		d.SourceOffset = -1
		d.SourceEpoch = -1
		d.Held = nil
		d.Instance = ""
	}
	s.measure(&d, p.Record)
	if p.Log != nil && d.DestinationEpoch >= 0 {
		d.ShownEpoch = max(p.Log.Shown(d.DestinationEpoch), p.Log.Chain.Newest())
	}
	return d
}

// WaitingFor returns the instances that must acknowledge a partition's record before it can go on.
func (s *Service) WaitingFor(p *ledger.Partition, instances []*ledger.Instance) []string {
	if r := p.Record; r.State == epoch.StateLogAlignment || r.State == epoch.StateULERecovery {
		return ledger.MissingAcks(instances, p, s.o.UncleanElections(r.Mirror, r.Topic), s.o.Now())
	}
	return nil
}

// measure fills in the lag if it is known.
func (s *Service) measure(d *Partition, r *ledger.PartitionState) {
	if r == nil || d.Unselected || d.State == epoch.StateStopped {
		return
	}
	current, here := true, false
	if s.o.SourceEnd != nil {
		d.SourceOffset, current, here = s.o.SourceEnd(r)
	}
	if current && d.SourceOffset >= 0 && d.DestinationOffset >= 0 {
		d.Lag = max(d.SourceOffset-d.DestinationOffset, 0)
	}
	d.LagUnknown = here && d.Lag < 0
}

// Lag returns the source's last known end and a partition's lag, each -1 if it
// is not known.
func (s *Service) Lag(p *ledger.Partition) (sourceEnd, lag int64) {
	d := s.one(p, nil)
	return d.SourceOffset, d.Lag
}

// WaveOf returns the mirror that a wave is cut out of, by the configuration or else by the ledger. It is empty for any other name.
func WaveOf(v *ledger.View, declared []Mirror, name string) string {
	whole := wavenote.MirrorOf(v, name)
	if i := slices.IndexFunc(declared, func(m Mirror) bool { return m.Name == name }); i >= 0 {
		whole = declared[i].Whole
	}
	if whole == name {
		return ""
	}
	return whole
}

// Mirrors returns the mirrors that are declared here or have partitions, sorted by name.
func (s *Service) Mirrors(ctx context.Context) ([]MirrorStatus, error) {
	parts, err := s.Partitions(ctx, Selection{})
	if err != nil {
		return nil, err
	}
	by := map[string]*MirrorStatus{}
	declared := s.Declared()
	get := func(name string) *MirrorStatus {
		if by[name] == nil {
			name = wavenote.DisplayName(s.o.View, name)
		}
		if by[name] == nil {
			by[name] = &MirrorStatus{Name: name, WaveOf: WaveOf(s.o.View, declared, name), States: map[ledger.State]int{}, Lag: -1}
		}
		return by[name]
	}
	for _, m := range declared {
		x := get(m.Name)
		x.Declared = true
		x.Source = m.Source
		x.ConfiguredDifferently = s.differing(m)
		if s.o.SourceAway != nil {
			if since, why := s.o.SourceAway(m.Name); !since.IsZero() {
				x.SourceAway = &since
				x.SourceError = why
			}
		}
	}
	topics := map[[2]string]bool{}
	doubt := map[*MirrorStatus]bool{}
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
		doubt[x] = doubt[x] || p.LagUnknown
		if v := s.o.View.Partition(p.Topic, p.Partition); x.Cluster == "" && v != nil && v.Record != nil {
			x.Cluster = v.Record.SourceCluster
		}
	}
	out := make([]MirrorStatus, 0, len(by))
	for _, m := range by {
		if doubt[m] && m.Lag == 0 {
			m.Lag = -1
		}
		m.UncleanLeaderElection = s.o.UncleanElections(m.Name, "")
		m.Deleted = wavenote.Deleted(s.o.View, m.Name)
		out = append(out, *m)
	}
	slices.SortFunc(out, func(a, b MirrorStatus) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}
