package groups

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// report is a partition's report as its owner keeps it.
type report struct {
	groupreport.Report
	unsaved bool
	// complete reports whether this process made the stop, and so knows the offsets
	// that did not fit into the note.
	complete bool
}

// The listed offsets of one sync take reportsBytes in the ledger, but each
// partition gets between minListBytes and maxListBytes.
const (
	reportsBytes = 16 << 20
	minListBytes = 16 << 10
	maxListBytes = ledger.MaxNoteBytes / 2
)

// summarize stores the groups' names and the warnings in one report of each topic. The names are those with an offset in scope,
// which has no other topics than parts.
func (s *Sync) summarize(parts partSet, scope func(*Part) bool) {
	names := map[string]groupreport.Set{}
	first := map[string]*Part{}
	for p := range parts {
		if first[p.Topic] == nil {
			first[p.Topic] = p
			names[p.Topic] = groupreport.Set{}
		}
		names[p.Topic].Merge(p.report.Names)
		p.report.Names = nil
		p.report.Warnings = nil
	}
	for name, g := range s.groups {
		topic := ""
		g.each(scope, func(e *entry) {
			if e.read.At != -1 && e.part.Topic != topic {
				topic = e.part.Topic
				names[topic].Add(name)
			}
		})
	}
	spots, _ := s.blindSpots()
	warnings := textsOf(spots)
	for topic, p := range first {
		p.report.Names = names[topic].Names()
		p.report.Warnings = warnings
	}
}

// listBehind lists the offsets that are not in step in the partitions' reports.
func (s *Sync) listBehind(parts partSet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	lists := map[*Part][]groupreport.Offset{}
	for _, g := range s.groups {
		g.each(parts.has, func(e *entry) {
			row, behind := s.row(g, e)
			e.owed = row.Owed
			if behind {
				lists[e.part] = append(lists[e.part], row)
			}
		})
	}
	for p := range parts {
		p.unsettle()
		list, r := lists[p], p.report
		slices.SortFunc(list, func(a, b groupreport.Offset) int {
			return cmp.Or(cmp.Compare(count(b.Owed), count(a.Owed)),
				cmp.Compare(count(b.Error != ""), count(a.Error != "")), cmp.Compare(a.Group, b.Group))
		})
		n := 0
		room := min(max(reportsBytes/len(parts), minListBytes), maxListBytes)
		for ; n < len(list); n++ {
			encoded, _ := json.Marshal(&list[n]) // it holds only strings and numbers
			room -= len(encoded) + 1
			if room < 0 {
				break
			}
		}
		unlisted := len(list) - n
		if !r.complete {
			unlisted = max(unlisted, r.Unlisted)
		}
		r.unsaved = r.unsaved || unlisted != r.Unlisted || !reflect.DeepEqual(r.Behind, list[:n])
		r.Behind = slices.Clone(list[:n])
		r.Unlisted = unlisted
		r.Waiting = r.Waiting && slices.ContainsFunc(list, func(o groupreport.Offset) bool { return o.Held != nil })
	}
}

// row describes an offset, and reports whether it is not in step.
func (s *Sync) row(g *group, e *entry) (groupreport.Offset, bool) {
	row := groupreport.Offset{
		Group: g.name, Share: g.share, Here: e.dst.At, Source: groupreport.Commit{Offset: e.src.At, Epoch: e.src.Epoch},
	}
	if !e.compared || e.unsure {
		row.Here = groupreport.Unknown
	}

	d := s.decideEntry(g, e, pass{})
	reason := d.Reason
	switch {
	case d.Commit && d.To.At != e.dst.At, e.unsure && (d.Commit || reason == Synced):
		// The destination lacks the offset, or could not be read and may lack it. A deletion is not owed, because after the stop
		// nothing is deleted.
		row.Owed = d.To.At >= 0
		row.Error = g.err
		row.Source = groupreport.Commit{Offset: d.To.At, Epoch: d.To.Epoch, Metadata: e.text}
		reason = e.reason
		if reason == Synced || reason == Null || reason == 0 {
			reason = NoAnswerHere
		}
	case d.Commit: // only the leader epoch differs
		reason = Synced
	case reason == Moved && e.skips > 0:
		row.Skips = e.skips
		row.Error = groupreport.WouldSkip(e.skips)
	}

	if e.held && e.read.At >= 0 {
		if v, _ := e.part.bounds.valid(e.read.Offset); e.part.bounds.clamp(v).At != e.dst.At {
			row.Held = &groupreport.Commit{Offset: e.read.At, Epoch: e.read.Epoch, Metadata: e.read.text}
		}
	}

	// What the gate has released is in step, but the offset may be behind for another reason.
	if reason == Synced || reason == Null {
		switch {
		case row.Held != nil:
			reason = OutputBehind
		case g.reason == Denied || g.reason == Share:
			reason = g.reason
			row.Stale = true
		case e.unread != 0:
			reason = e.unread
			row.Stale = true
		case e.missed() > 0:
			reason = BeforeBegin
			row.Error = wouldMiss(e.missed())
		default:
			return row, false
		}
	}
	row.State = reason.String()
	return row, true
}

// restore sets the offsets of a STOPPED partition to those that the report of its failover lists as not copied. The report may come
// from an earlier owner. In an entry, dst is the offset here, and read is the source's newest. src is the source's newest that need
// not wait for records to be mirrored. At is -1 for none.
func (s *Sync) restore(p *Part) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from := func(c *groupreport.Commit) commit {
		return commit{Offset{c.Offset, c.Epoch}, metaHash(c.Metadata), c.Metadata}
	}
	for i := range p.report.Behind {
		row := &p.report.Behind[i]
		g := s.group(row.Group)
		g.share = row.Share
		e := g.add(p, s.cycles, s.now())
		e.read = from(&row.Source)
		e.release(e.read)
		if row.Held != nil {
			e.read = from(row.Held)
			e.held = true
		}
		e.mark(Reason(max(slices.Index(reasonWords[:], row.State), 0)), s.now())
		e.dst = Offset{max(row.Here, -1), -1}
		e.compared = row.Here != groupreport.Unknown
		e.skips = row.Skips

		// ours lets the source's offset replace the one here, for as long as no client changes that. So the one here must be known, and
		// may be Lockstep's copy. It is a client's if no offset of the source is due to be written (Owed, src), and it lies above the
		// source's newest.
		mayBeCopy := row.Owed || e.src.At >= 0 || e.dst.At <= e.read.At
		e.ours = e.compared && mayBeCopy
		e.last.dst = e.dst
		e.owed = row.Owed
		switch e.reason {
		case Moved:
			e.last.dst.At = groupreport.Unknown // no offset here counts as untouched
		case Denied, Share, NoAnswer:
			e.unread = e.reason
		}
	}
}

// save writes the reports that have changed.
func (s *Sync) save(ctx context.Context) error {
	var notes []*ledger.Note
	var saved []*report
	for _, p := range s.unsettled() {
		if p.report == nil || !p.report.unsaved || !s.mine(p) {
			continue
		}
		note := groupreport.ReportNote.New(ledger.PartitionKey(p.Topic, p.Partition), p.report.Report)
		notes = append(notes, note)
		saved = append(saved, p.report)
	}
	if len(notes) == 0 {
		return nil
	}
	if err := s.putNotes(ctx, notes...); err != nil {
		return fmt.Errorf("store the report on groups: %w", err)
	}
	for _, r := range saved {
		r.unsaved = false
	}
	return nil
}

func count(b bool) int {
	if b {
		return 1
	}
	return 0
}
