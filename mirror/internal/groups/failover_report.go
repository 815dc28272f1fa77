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

// report is the in-memory form of a partition's report on group offsets, which lists the offsets that a failover or an operator's sync
// could not copy. The instance that mirrors the partition updates it, and stores it in the ledger.
type report struct {
	groupreport.Report
	unsaved bool
	// complete is true if this process carried out the failover. Only then does the process know all unsynced offsets, because the list in
	// the ledger may have been shortened to fit.
	complete bool
}

// These constants limit the size of the ledger's lists of group offsets that were not copied. Partitions that are handled together share
// reportsBytes equally. But each partition's list gets at least minListBytes and at most maxListBytes.
const (
	reportsBytes = 16 << 20
	minListBytes = 16 << 10
	maxListBytes = ledger.MaxNoteBytes / 2
)

// summarize adds information about whole topics to the partitions' reports on group offsets. For each topic, one partition in parts gets
// the names of the topic's groups, and the warnings about groups that are not fully synced. A group is included if it has an offset in a
// partition for which scope returns true. scope must select only topics that occur in parts.
func (s *Sync) summarize(parts partSet, scope func(*Partition) bool) {
	names := map[string]groupreport.Set{}
	first := map[string]*Partition{}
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
		g.each(scope, func(e *offsetEntry) {
			if e.read.At != -1 && e.part.Topic != topic {
				topic = e.part.Topic
				names[topic].Add(name)
			}
		})
	}
	coverage, _ := s.coverageWarnings(s.exemptBehind())
	warnings := causesOf(coverage)
	for topic, p := range first {
		p.report.Names = names[topic].Names()
		p.report.Warnings = warnings
	}
}

// listBehind fills each partition's report with the offsets that are not in sync with the source.
func (s *Sync) listBehind(parts partSet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	lists := map[*Partition][]groupreport.UnsyncedOffset{}
	for _, g := range s.groups {
		g.each(parts.has, func(e *offsetEntry) {
			row, behind := s.reportRow(g, e)
			e.pending = row.Pending
			if behind {
				lists[e.part] = append(lists[e.part], row)
			}
		})
	}
	for p := range parts {
		p.markActive()
		list, r := lists[p], p.report
		slices.SortFunc(list, func(a, b groupreport.UnsyncedOffset) int {
			return cmp.Or(cmp.Compare(boolToInt(b.Pending), boolToInt(a.Pending)),
				cmp.Compare(boolToInt(b.Error != ""), boolToInt(a.Error != "")), cmp.Compare(a.Group, b.Group))
		})
		n := 0
		room := min(max(reportsBytes/len(parts), minListBytes), maxListBytes)
		for ; n < len(list); n++ {
			encoded, _ := json.Marshal(&list[n]) // Encoding can't fail, because a row holds only strings and numbers.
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
		r.Waiting = r.Waiting && slices.ContainsFunc(list, func(o groupreport.UnsyncedOffset) bool { return o.Blocked != nil })
	}
}

// reportRow returns the row that describes an offset in a report, and reports whether the offset is out of sync.
func (s *Sync) reportRow(g *groupState, e *offsetEntry) (groupreport.UnsyncedOffset, bool) {
	row := groupreport.UnsyncedOffset{
		Group: g.name, Share: g.share, Destination: e.dst.At, Source: groupreport.Commit{Offset: e.src.At, Epoch: e.src.Epoch},
	}
	if !e.compared || e.dstReadFailed {
		row.Destination = groupreport.Unknown
	}

	d := s.decideEntry(g, e, syncPass{})
	reason := d.Reason
	switch {
	case d.Commit && d.To.At != e.dst.At, e.dstReadFailed && (d.Commit || reason == Synced):
		// The destination lacks the offset, or could not be read and may lack it. So the offset is marked to be written later. A negative
		// target would mean deleting the offset. It is not marked, because nothing is deleted after a failover.
		row.Pending = d.To.At >= 0
		row.Error = g.err
		row.Source = groupreport.Commit{Offset: d.To.At, Epoch: d.To.Epoch, Metadata: e.text}
		reason = e.reason
		if reason == Synced || reason == NoSourceOffset || reason == 0 {
			reason = DestinationUnavailable
		}
	case d.Commit: // only the leader epoch differs
		reason = Synced
	case reason == ClientCommitted && e.skips > 0:
		row.Skips = e.skips
		row.Error = groupreport.WouldSkip(e.skips)
	}

	if e.blocked && e.read.At >= 0 {
		if v, _ := e.part.bounds.validateEpoch(e.read.Offset); e.part.bounds.clamp(v).At != e.dst.At {
			row.Blocked = &groupreport.Commit{Offset: e.read.At, Epoch: e.read.Epoch, Metadata: e.read.text}
		}
	}

	// Nothing is left to write now. But the group may still be behind the source: a newer commit may be waiting, the source may not have
	// been readable, or the copy may lack the group's next records.
	if reason == Synced || reason == NoSourceOffset {
		switch {
		case row.Blocked != nil:
			reason = OutputBehind
		case g.reason == SourceDenied || g.reason == ShareUnsupported:
			reason = g.reason
			row.Stale = true
		case e.unreadReason != 0:
			reason = e.unreadReason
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

// restoreFromReport rebuilds the in-memory state of a STOPPED partition's group offsets from the report of its failover. The report lists
// the offsets that were not copied. It may come from another instance that mirrored the partition earlier.
func (s *Sync) restoreFromReport(p *Partition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from := func(c *groupreport.Commit) sourceCommit {
		return sourceCommit{Offset{c.Offset, c.Epoch}, metaHash(c.Metadata), c.Metadata}
	}
	for i := range p.report.Behind {
		row := &p.report.Behind[i]
		g := s.group(row.Group)
		g.share = row.Share
		e := g.add(p, s.cycles, s.now())
		e.read = from(&row.Source)
		e.release(e.read)
		if row.Blocked != nil {
			e.read = from(row.Blocked)
			e.blocked = true
		}
		e.setReason(Reason(max(slices.Index(reasonNames[:], row.State), 0)), s.now())
		e.dst = Offset{max(row.Destination, -1), -1}
		e.compared = row.Destination != groupreport.Unknown
		e.skips = row.Skips

		// If wasSynced is set, Lockstep may overwrite the destination's offset as long as no client changes it. So it is set only if that
		// offset is known and could have come from Lockstep. The offset can't have come from Lockstep if nothing from the source was ready
		// to be copied, and the offset is above the group's newest commit on the source.
		mayBeCopy := row.Pending || e.src.At >= 0 || e.dst.At <= e.read.At
		e.wasSynced = e.compared && mayBeCopy
		e.last.dst = e.dst
		e.pending = row.Pending
		switch e.reason {
		case ClientCommitted:
			// A client has committed the destination's offset, so Lockstep must not overwrite it. Unknown differs from every real offset,
			// so the offset always counts as changed by a client.
			e.last.dst.At = groupreport.Unknown
		case SourceDenied, ShareUnsupported, SourceUnavailable:
			e.unreadReason = e.reason
		}
	}
}

// saveReports stores the partitions' changed reports in the ledger. A report lists the group offsets that were not copied.
func (s *Sync) saveReports(ctx context.Context) error {
	var notes []*ledger.Note
	var saved []*report
	for _, p := range s.activeParts() {
		if p.report == nil || !p.report.unsaved || !s.stillOwns(p) {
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

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
