package monitor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Instances need not reach each other, so they exchange these notes.
var (
	// reportNote holds an instance's share of the verdict.
	reportNote = ledger.Declare[verdict.Report]("status-report", ledger.PerInstance, "9fd705b").Loose()
	// detailsNote holds the rows of an instance's tables.
	detailsNote = ledger.Declare[details]("status-details", ledger.PerInstance, "9fd705b").Loose()
	// eventsNote holds the recent events.
	eventsNote = ledger.Declare[[]Event]("status-events", ledger.PerCluster, "9fd705b").Loose()
)

const eventsID = "recent"

const (
	// A single instance reports only for its successor: when something changes, and at this pace.
	loneReports = 30 * time.Second
	// Details, events and refusals are written at most this often.
	detailsPace = 5 * time.Second
	// detailsBudget bounds the bytes a second that an instance's details add to the ledger.
	detailsBudget = 2000
	// keepReports is how long the notes of an instance that is gone stay for the new owners of its partitions.
	keepReports = 10 * time.Minute
)

// inbox holds the instances' reports, each as it was corrected when it arrived.
type inbox map[*ledger.Note]*verdict.Report

// next returns the present reports. It skips a note that it can't read, whose partitions then count as unmeasured.
func (in inbox) next(v *ledger.View, now time.Time) inbox {
	out := inbox{}
	for _, n := range reportNote.All(v) {
		if r := in[n]; r != nil {
			out[n] = r
		} else if r, err := reportNote.Read(n); err == nil {
			r.Arrived(now)
			out[n] = r
		}
	}
	return out
}

// outbox remembers what has been published. It belongs to Run.
type outbox struct {
	m                                 *Monitor
	report, details, events, refusals time.Time // when each is due
	outline                           string
	journal                           int // the version that is stored
}

func (o *outbox) publish(ctx context.Context, l *look, shared bool) {
	m, before := o.m, *o
	var notes []*ledger.Note
	add := func(n *ledger.Note) (size int) {
		if _, err := n.Encode(); err != nil || len(n.Value) > ledger.MaxNoteBytes {
			m.o.Logger.Warn("a note for the other instances is too large, so they show its figures as unknown",
				"note", n.Subject, "err", err)
			notes = append(notes, n.Tombstone())
			return ledger.MaxNoteBytes
		}
		notes = append(notes, n)
		return len(n.Value)
	}
	outline := outlineOf(l)
	// A report holds what this instance has measured of its mirrors (samples), and its own troubles (Findings).
	hasContent := len(l.samples)+len(l.own.Findings) > 0
	if hasContent && o.reportDue(outline, shared, l.now) {
		add(reportNote.New(m.o.ID, *l.own))
		o.outline = outline
		o.report = l.now.Add(loneReports)
	}
	// Details are the figures of each partition, which only other running instances need (shared), for their tables. If l is brief, only
	// some partitions were measured, and the others would show as "not measured".
	hasDetailsToShare := len(l.samples) > 0 && shared && !l.brief
	if hasDetailsToShare && l.now.After(o.details) {
		size := add(detailsNote.New(m.o.ID, *m.ownDetails(l)))
		o.details = l.now.Add(max(detailsPace, time.Duration(size)*time.Second/detailsBudget))
	}
	if n := m.newRefusals(l.now); n != nil && l.now.After(o.refusals) {
		add(n)
		o.refusals = l.now.Add(detailsPace)
	}
	if live := liveIDs(l.instances, l.now); len(live) > 0 && live[0] == m.o.ID { // one instance does the chores
		if events, version := m.events(); version != o.journal && l.now.After(o.events) {
			add(eventsNote.New(eventsID, events))
			o.journal = version
			o.events = l.now.Add(detailsPace)
		}
		if !l.brief {
			notes = slices.Concat(notes, outdated(l), m.oldRefusals(l.now))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timing.ReportLife/2)
	defer cancel()
	if err := m.o.Writer.PutNotes(ctx, notes...); err != nil {
		m.o.Logger.Debug("this instance's report is not stored", "err", err)
		o.outline = ""
		o.journal = before.journal
	}
}

// reportDue reports whether this instance has to write its report now. shared says that other instances are running.
func (o *outbox) reportDue(outline string, shared bool, now time.Time) bool {
	if shared {
		// The other instances need every report for their own verdicts.
		return true
	}
	// A single instance reports only for the one that will replace it. It does so every loneReports, and when the outline has changed,
	// which sums up each mirror's verdict and partitions.
	return outline != o.outline || now.After(o.report)
}

// outlineOf changes whenever a successor would be misled by the report before.
func outlineOf(l *look) (s string) {
	for _, m := range l.Mirrors {
		s += fmt.Sprint(m.Name, m.State, l.own.Shares[m.Name].Homes, m.Coverage.Uncopied)
	}
	return s
}

// outdated returns the deletions of notes that nobody needs. Ids may change with every start, so notes would pile up.
func outdated(l *look) (notes []*ledger.Note) {
	for _, r := range l.others {
		if l.now.Sub(r.At) > keepReports && !slices.ContainsFunc(l.Mirrors, func(m verdict.Mirror) bool {
			return slices.Contains(slices.Collect(maps.Values(m.Owners)), r.Instance)
		}) {
			notes = append(notes, reportNote.Tombstone(r.Instance), detailsNote.Tombstone(r.Instance))
		}
	}
	return notes
}
