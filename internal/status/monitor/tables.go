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
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// tableDetails holds one instance's figures for each partition and consumer group. Instances exchange these figures through the ledger, for
// the status page's tables. The verdict doesn't use the figures, so they may be older than the instance's report for the verdict.
type tableDetails struct {
	At time.Time `json:"at"`
	// Partitions holds four figures for each topic and partition: the loss in seconds, the missing records, the bytes per second, and the
	// partition's problem. The problem is given as a position in Troubles, counted from 1. Earlier releases neither write nor read the
	// fourth figure.
	Partitions map[string]map[int32][4]float64 `json:"partitions"`
	Troubles   []RowTrouble                    `json:"troubles,omitempty"`
	Groups     map[string][]verdict.Group      `json:"groups"` // by mirror
}

func (m *Monitor) ownDetails(l *snapshot) *tableDetails {
	d := &tableDetails{At: l.now, Partitions: map[string]map[int32][4]float64{}, Groups: map[string][]verdict.Group{}}
	for _, s := range l.samples {
		troubles := rowTroubles{}
		troubles.add(l.own.Shares[s.Mirror].Findings)
		for i := range s.Partitions {
			r := &s.Partitions[i]
			if d.Partitions[r.Entry.Topic] == nil {
				d.Partitions[r.Entry.Topic] = map[int32][4]float64{}
			}
			d.Partitions[r.Entry.Topic][r.Entry.Partition] = [4]float64{
				verdict.Age(r.Safe, l.now), float64(r.Records), math.Round(r.Rate), float64(d.troubleNumber(troubles.of(r.Entry))),
			}
		}
		if mirrors := m.o.Mirrors(); mirrors != nil {
			d.Groups[s.Mirror] = mirrors.GroupSums(s.Mirror)
		}
	}
	return d
}

// troubleNumber returns the position of row in d.Troubles, counted from 1, and appends row if it is new. It returns 0 for an empty trouble.
func (d *tableDetails) troubleNumber(row RowTrouble) int {
	if row.Title == "" {
		return 0
	}
	if !slices.Contains(d.Troubles, row) {
		d.Troubles = append(d.Troubles, row)
	}
	return slices.Index(d.Troubles, row) + 1
}

// RowTrouble is the short form of a problem that the status page shows in a partition's table row. It points out what the partition's state
// doesn't show, such as a MIRRORING partition that is behind.
//
// RowTrouble is only the form in the admin API's JSON and in the ledger, and rowTroubleOf builds it from a problem. A row can also have a
// mere label, such as "not measured", which has no cause or remedy.
type RowTrouble struct {
	Title  string `json:"title"`
	Blocks bool   `json:"blocks"`
}

func rowTroubleOf(p problem.Problem) RowTrouble { return RowTrouble{Title: p.Title, Blocks: p.Blocks} }

// worse returns the more serious of two troubles, because a row has room for only one. A warning must not hide a trouble that blocks a
// failover. An empty Title means that there is no trouble.
func (t RowTrouble) worse(other RowTrouble) RowTrouble {
	onlyOtherBlocks := other.Blocks && !t.Blocks
	if t.Title == "" || onlyOtherBlocks {
		return other
	}
	return t
}

// rowTroubles maps each partition or topic to its most serious problem. The status page uses it so that a table row never looks healthy
// while the verdict lists a problem for it. A key consists of the word "partition" or "topic", and the name.
type rowTroubles map[[2]string]RowTrouble

func (m rowTroubles) add(findings verdict.Findings) {
	for _, f := range findings {
		for _, name := range f.Names() {
			key := [2]string{f.Noun, name}
			m[key] = m[key].worse(rowTroubleOf(f.Trouble))
		}
	}
}

func (m rowTroubles) of(p *ledger.Partition) RowTrouble {
	if len(m) == 0 {
		return RowTrouble{}
	}
	return m[[2]string{"partition", partkey.Of(p.Topic, p.Partition).String()}].worse(m[[2]string{"topic", p.Topic}])
}

// Tables is the admin API's response for the status page's tables. It lists the partitions and consumer groups of all instances. Unknown
// numbers are -1.
type Tables struct {
	Partitions []PartitionRow `json:"partitions"`
	Groups     []GroupRow     `json:"groups"`
	// AgeSeconds is the age of the oldest numbers in the rows. Other instances' numbers arrive through the ledger with a delay. AgeSeconds
	// is 0 if all numbers are this instance's own.
	AgeSeconds float64 `json:"age_seconds"`
}

// PartitionRow is a row in the status page's table of partitions. It shows a partition's state, the instance that mirrors it, its
// throughput, and what a failover would lose.
type PartitionRow struct {
	Mirror         string  `json:"mirror"`
	Topic          string  `json:"topic"`
	Partition      int32   `json:"partition"`
	State          string  `json:"state"`
	Instance       string  `json:"instance"`
	LossSeconds    float64 `json:"loss_seconds"`
	LossRecords    int64   `json:"loss_records"`
	BytesPerSecond float64 `json:"bytes_per_second"`
	// Trouble is absent if the partition is healthy, or if State already shows what is wrong.
	Trouble RowTrouble `json:"trouble,omitzero"`
}

// setFigures copies into the row the figures from the instance that mirrors the partition. A MIRRORING partition without figures is marked
// "not measured", because nothing shows that it is healthy.
func (row *PartitionRow) setFigures(d *tableDetails) {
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

// GroupRow is a row in the status page's table of consumer groups. It shows how well a mirror has copied one group's offsets.
type GroupRow struct {
	Mirror string `json:"mirror"`
	verdict.Group
}

// Tables returns the status page's tables of partitions and groups. At two sites, some waves may have moved their clients to the other
// cluster, so that topics are copied in both directions. Each direction has its own Monitor, and each wave's rows come from the Monitor for
// that wave's direction.
func (m *Monitor) Tables() *Tables {
	t := m.ownTables()
	if m.twoSites == nil {
		return t
	}
	if s := m.twoSites.Sites(); len(s.WavesElsewhere) > 0 && s.InUse == m.o.Direction().From {
		other := m.twoSites.Other.ownTables()
		t.Partitions = MergeRows(s.WavesElsewhere, t.Partitions, other.Partitions, func(p PartitionRow) string { return p.Mirror })
		t.Groups = MergeRows(s.WavesElsewhere, t.Groups, other.Groups, func(g GroupRow) string { return g.Mirror })
		t.AgeSeconds = max(t.AgeSeconds, other.AgeSeconds)
		slices.SortStableFunc(t.Partitions, func(a, b PartitionRow) int { return strings.Compare(a.Topic, b.Topic) })
	}
	return t
}

// MergeRows combines the table rows for the two directions of mirroring. The argument reversed lists the waves that are mirrored in the
// opposite direction. The rows of these waves are taken from the argument other, and all remaining rows from the argument own.
func MergeRows[Row any](reversed []string, own, other []Row, wave func(Row) string) []Row {
	own = slices.DeleteFunc(own, func(r Row) bool { return slices.Contains(reversed, wave(r)) })
	return append(own, slices.DeleteFunc(other, func(r Row) bool { return !slices.Contains(reversed, wave(r)) })...)
}

func (m *Monitor) ownTables() *Tables {
	l := m.takeSnapshot()
	t := &Tables{Partitions: make([]PartitionRow, 0, len(l.entries)), Groups: []GroupRow{}}
	all := map[string]*tableDetails{m.o.ID: m.ownDetails(l)}
	for _, r := range l.others {
		// If an instance's details are missing or unreadable, its figures show as unknown.
		if d, _ := detailsNote.Shared(m.o.View, r.Instance); d != nil && l.now.Sub(r.At) <= timing.ReportTTL {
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
	troubles := rowTroubles{}
	for _, c := range l.ledgerCounts {
		troubles.add(c.Findings)
	}
	for _, p := range l.entries {
		if ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if deletenote.IsHidden(m.o.View, p.Topic) && troubles.of(p).Title == "" {
			continue // A hidden copy is no problem unless the verdict says so, and its row would warn for as long as the copy is kept.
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
			row.State = verdict.StateLabel(r.State, m.o.View.Detachment(p.Topic).Step)
		}
		if mirrors != nil && verdict.NeedsMeasuring(p) && mirrors.Unselected(p.Record) {
			row.State = "UNSELECTED"
		} else if verdict.NeedsMeasuring(p) {
			row.Instance = owners[row.Mirror][p.LedgerPartition]
		}
		row.setFigures(all[row.Instance])
		if verdict.NeedsMeasuring(p) && deletenote.Orphan(m.o.View, p.Topic) != nil {
			row.Trouble = RowTrouble{Title: "deleted on the source"}
		} else if m.o.View.WritesBlocked(p) {
			row.Trouble = RowTrouble{Title: "takes no writes"}
		} else if row.State == string(epoch.StateMirroring) {
			row.Trouble = row.Trouble.worse(troubles.of(p))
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

// uncopiedRows returns a row for each selected source partition that is not in the ledger. Without these rows, the table would look as if
// everything were copied.
func (m *Monitor) uncopiedRows(l *snapshot) (rows []PartitionRow) {
	if !m.o.View.Ready() { // until the ledger has been read, every partition would seem to be missing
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

// groupRows returns a row for each group of a mirror, with the sums of all instances' figures.
func groupRows(m *verdict.Mirror, all map[string]*tableDetails) (rows []GroupRow) {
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
			to.Again = verdict.AddKnown(to.Again, g.Again)
			to.Lag = verdict.AddKnown(to.Lag, g.Lag)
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
