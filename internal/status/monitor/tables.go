package monitor

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// details are an instance's figures for the tables. The verdict doesn't use them, so they may be older than a report.
type details struct {
	At time.Time `json:"at"`
	// Partitions holds the loss in seconds, the missing records, the bytes a second, and the number of its trouble, by
	// topic and partition. Troubles count from 1. An earlier release neither writes nor reads that fourth figure.
	Partitions map[string]map[int32][4]float64 `json:"partitions"`
	Troubles   []RowTrouble                    `json:"troubles,omitempty"`
	Groups     map[string][]verdict.Group      `json:"groups"` // by mirror
}

func (m *Monitor) ownDetails(l *look) *details {
	d := &details{At: l.now, Partitions: map[string]map[int32][4]float64{}, Groups: map[string][]verdict.Group{}}
	for _, s := range l.samples {
		marked := marks{}
		marked.add(l.own.Shares[s.Mirror].Findings)
		for i := range s.Partitions {
			r := &s.Partitions[i]
			if d.Partitions[r.Entry.Topic] == nil {
				d.Partitions[r.Entry.Topic] = map[int32][4]float64{}
			}
			d.Partitions[r.Entry.Topic][r.Entry.Partition] = [4]float64{
				verdict.Age(r.Safe, l.now), float64(r.Records), math.Round(r.Rate), float64(d.number(marked.of(r.Entry))),
			}
		}
		if mirrors := m.o.Mirrors(); mirrors != nil {
			d.Groups[s.Mirror] = mirrors.GroupSums(s.Mirror)
		}
	}
	return d
}

// number returns a trouble's number, or 0 for none.
func (d *details) number(row RowTrouble) int {
	if row.Title == "" {
		return 0
	}
	if !slices.Contains(d.Troubles, row) {
		d.Troubles = append(d.Troubles, row)
	}
	return slices.Index(d.Troubles, row) + 1
}

// RowTrouble says why a partition is not as well as its state sounds.
type RowTrouble struct {
	Title  string `json:"title"`
	Blocks bool   `json:"blocks"`
}

// worse returns the trouble that a row shows, because it has room for only one. A trouble that blocks a failover must not be hidden by a
// warning. An empty Title stands for no trouble.
func (t RowTrouble) worse(other RowTrouble) RowTrouble {
	onlyOtherBlocks := other.Blocks && !t.Blocks
	if t.Title == "" || onlyOtherBlocks {
		return other
	}
	return t
}

// marks holds the worst finding by noun and name, so that no row is green beside an entry about it.
type marks map[[2]string]RowTrouble

func (m marks) add(findings verdict.Findings) {
	for _, f := range findings {
		for _, name := range f.Names() {
			key := [2]string{f.Noun, name}
			m[key] = m[key].worse(RowTrouble{f.Title, f.Blocks})
		}
	}
}

func (m marks) of(p *ledger.Partition) RowTrouble {
	if len(m) == 0 {
		return RowTrouble{}
	}
	return m[[2]string{"partition", partkey.Of(p.Topic, p.Partition).String()}].worse(m[[2]string{"topic", p.Topic}])
}

// Tables lists the partitions and groups of all instances. Unknown numbers are -1.
type Tables struct {
	Partitions []PartitionRow `json:"partitions"`
	Groups     []GroupRow     `json:"groups"`
	// AgeSeconds is the age of the oldest figures, which come from another instance.
	AgeSeconds float64 `json:"age_seconds"`
}

// PartitionRow is one partition.
type PartitionRow struct {
	Mirror         string  `json:"mirror"`
	Topic          string  `json:"topic"`
	Partition      int32   `json:"partition"`
	State          string  `json:"state"`
	Instance       string  `json:"instance"`
	LossSeconds    float64 `json:"loss_seconds"`
	LossRecords    int64   `json:"loss_records"`
	BytesPerSecond float64 `json:"bytes_per_second"`
	// Trouble is absent for a partition that is mirrored well, and where the state tells it.
	Trouble RowTrouble `json:"trouble,omitzero"`
}

// fill gives the row its owner's figures. Without them, nothing shows that the partition is well.
func (row *PartitionRow) fill(d *details) {
	x := [4]float64{}
	measured := false
	if d != nil {
		x, measured = d.Partitions[row.Topic][row.Partition]
	}
	if !measured {
		if row.State == string(epoch.StateMirroring) {
			row.Trouble = RowTrouble{Title: "not measured"}
		}
		return
	}
	row.LossSeconds = x[0]
	row.LossRecords = int64(x[1])
	row.BytesPerSecond = x[2]
	if n := int(x[3]); 0 < n && n <= len(d.Troubles) {
		row.Trouble = d.Troubles[n-1]
	} else if row.State == string(epoch.StateMirroring) && row.LossRecords < 0 {
		row.Trouble = RowTrouble{Title: "not measured"}
	}
}

// GroupRow is one group.
type GroupRow struct {
	Mirror string `json:"mirror"`
	verdict.Group
}

// Tables returns the tables. While waves are on both clusters, each has the rows of the half that copies its topics.
func (m *Monitor) Tables() *Tables {
	t := m.ownTables()
	if m.pair == nil {
		return t
	}
	if s := m.pair.Sites(); len(s.WavesElsewhere) > 0 && s.InUse == m.o.Way().From {
		other := m.pair.Other.ownTables()
		t.Partitions = Both(s.WavesElsewhere, t.Partitions, other.Partitions, func(p PartitionRow) string { return p.Mirror })
		t.Groups = Both(s.WavesElsewhere, t.Groups, other.Groups, func(g GroupRow) string { return g.Mirror })
		t.AgeSeconds = max(t.AgeSeconds, other.AgeSeconds)
		slices.SortStableFunc(t.Partitions, func(a, b PartitionRow) int { return strings.Compare(a.Topic, b.Topic) })
	}
	return t
}

// Both replaces those of a half's rows that are about the waves in apart with the other half's.
func Both[Row any](apart []string, own, other []Row, wave func(Row) string) []Row {
	own = slices.DeleteFunc(own, func(r Row) bool { return slices.Contains(apart, wave(r)) })
	return append(own, slices.DeleteFunc(other, func(r Row) bool { return !slices.Contains(apart, wave(r)) })...)
}

func (m *Monitor) ownTables() *Tables {
	l := m.look()
	t := &Tables{Partitions: make([]PartitionRow, 0, len(l.entries)), Groups: []GroupRow{}}
	all := map[string]*details{m.o.ID: m.ownDetails(l)}
	for _, r := range l.others {
		// Without details that can be read, an instance's figures show as unknown.
		if d, _ := detailsNote.Shared(m.o.View, r.Instance); d != nil && l.now.Sub(r.At) <= timing.ReportLife {
			all[r.Instance] = d
			t.AgeSeconds = max(t.AgeSeconds, verdict.Age(d.At, l.now))
		}
	}
	owners := map[string]map[int32]string{}
	for i := range l.Mirrors {
		owners[l.Mirrors[i].Name] = l.Mirrors[i].Owners
		t.Groups = append(t.Groups, groupRows(&l.Mirrors[i], all)...)
	}
	mirrors := m.o.Mirrors()
	marked := marks{}
	for _, c := range l.censuses {
		marked.add(c.Findings)
	}
	for _, p := range l.entries {
		if ledger.IsDrillTopic(p.Topic) {
			continue
		}
		row := PartitionRow{
			Topic:          p.Topic,
			Partition:      p.Partition,
			State:          "UNREADABLE",
			LossSeconds:    -1,
			LossRecords:    -1,
			BytesPerSecond: -1,
		}
		if r := p.Record; r != nil {
			row.Mirror = r.Mirror
			row.State = verdict.Label(r.State, m.o.View.Detachment(p.Topic).Step)
		}
		if mirrors != nil && verdict.Measured(p) && mirrors.Unselected(p.Record) {
			row.State = "UNSELECTED"
		} else if verdict.Measured(p) {
			row.Instance = owners[row.Mirror][p.LedgerPartition]
		}
		row.fill(all[row.Instance])
		if verdict.Measured(p) && deletenote.Orphan(m.o.View, p.Topic) != nil {
			row.Trouble = RowTrouble{Title: "deleted on the source"}
		} else if m.o.View.WritesBlocked(p) {
			row.Trouble = RowTrouble{Title: "takes no writes"}
		} else if row.State == string(epoch.StateMirroring) {
			row.Trouble = row.Trouble.worse(marked.of(p))
		}
		t.Partitions = append(t.Partitions, row)
	}
	lacking := m.uncopiedRows(l)
	if len(lacking) > 0 {
		t.Partitions = append(t.Partitions, lacking...)
		slices.SortStableFunc(t.Partitions, func(a, b PartitionRow) int { return strings.Compare(a.Topic, b.Topic) })
	}
	return t
}

// uncopiedRows returns the source's selected partitions that the ledger lacks. Without them, a table of only the others would
// look as if all were well.
func (m *Monitor) uncopiedRows(l *look) (rows []PartitionRow) {
	if !m.o.View.Ready() { // an unread ledger seems to lack everything
		return nil
	}
	for _, s := range l.samples {
		for topic, partitions := range s.Uncopied {
			for p := range partitions {
				if m.o.View.Partition(topic, p) == nil {
					rows = append(rows, PartitionRow{
						Mirror:         s.Mirror,
						Topic:          topic,
						Partition:      p,
						State:          "NOT_COPIED",
						LossSeconds:    -1,
						LossRecords:    -1,
						BytesPerSecond: -1,
					})
				}
			}
		}
	}
	return rows
}

// groupRows adds up what the instances know of each group.
func groupRows(m *verdict.Mirror, all map[string]*details) (rows []GroupRow) {
	partial := m.AtLeast
	for _, owner := range m.Owners {
		partial = partial || all[owner] == nil
	}
	index := map[string]int{}
	for _, d := range all {
		for _, g := range d.Groups[m.Name] {
			if _, ok := index[g.Name]; !ok {
				index[g.Name] = len(rows)
				rows = append(rows, GroupRow{m.Name, verdict.Group{Name: g.Name, State: g.State}})
			}
			to := &rows[index[g.Name]]
			to.Partitions += g.Partitions
			to.Again = verdict.Add(to.Again, g.Again)
			to.Lag = verdict.Add(to.Lag, g.Lag)
			if to.State == control.GroupSynced {
				to.State = g.State
			}
			if partial {
				to.Again = -1
				to.Lag = -1
			}
		}
	}
	slices.SortFunc(rows, func(a, b GroupRow) int { return strings.Compare(a.Name, b.Name) })
	return rows
}
