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

// Instances may be unable to connect to each other, so they exchange status data through these notes in the ledger.
var (
	// reportNote holds an instance's measurements for the verdict.
	reportNote = ledger.Declare[verdict.Report]("status-report", ledger.PerInstance, "9fd705b").Loose()
	// detailsNote holds an instance's figures for the status tables.
	detailsNote = ledger.Declare[tableDetails]("status-details", ledger.PerInstance, "9fd705b").Loose()
	// eventsNote holds the recent events.
	eventsNote = ledger.Declare[[]Event]("status-events", ledger.PerCluster, "9fd705b").Loose()
)

const eventsID = "recent"

const (
	// soleReportInterval is how often an instance that runs alone writes an unchanged report to the ledger. The interval is long because
	// only a later instance, which replaces this one, will need the report. A changed report doesn't wait for this interval.
	soleReportInterval = 30 * time.Second
	// detailsInterval limits how often an instance writes data for the status page to the ledger. It is the minimum time between two writes
	// of the same kind. The three kinds are the figures of partitions and groups, the list of recent events, and the list of clients that
	// fronts have refused.
	detailsInterval = 5 * time.Second
	// detailsBudget limits the bytes per second that an instance writes to the ledger for the status tables.
	detailsBudget = 2000
	// reportRetention is how long the ledger keeps the status notes of an instance that is gone. The instances that take over its
	// partitions need these notes.
	reportRetention = 10 * time.Minute
)

// reportCache holds the decoded status reports of all instances, keyed by the ledger note that contains each report. Each report is decoded
// and corrected for clock skew only once, when it arrives.
type reportCache map[*ledger.Note]*verdict.Report

// refreshed returns a new cache with the status report that each instance currently has in the ledger. A report says how much a failover
// would lose of the instance's partitions. An unreadable report is skipped, so the verdict shows those partitions as "not measured".
func (in reportCache) refreshed(v *ledger.View, now time.Time) reportCache {
	out := reportCache{}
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

// publisher writes this instance's status data to the ledger for the other instances: its report, the figures for the tables, the events
// and the refused clients. It remembers what it last wrote, and when the next writes are due. Only [Monitor.Run] uses it.
type publisher struct {
	m                                 *Monitor
	report, details, events, refusals time.Time // when the next write of each kind is due
	fingerprint                       string
	eventsVersion                     int // the version of the event list that was last written
}

func (o *publisher) publish(ctx context.Context, l *snapshot, othersRunning bool) {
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
	fingerprint := fingerprintOf(l)
	// A report contains this instance's measurements of its mirrors (samples), and the instance's own troubles (Findings).
	hasContent := len(l.samples)+len(l.own.Findings) > 0
	if hasContent && o.reportDue(fingerprint, othersRunning, l.now) {
		add(reportNote.New(m.o.ID, *l.own))
		o.fingerprint = fingerprint
		o.report = l.now.Add(soleReportInterval)
	}
	// Details are the figures of each partition. Only other running instances need them, for their status tables. Details are not written
	// from a partial snapshot, because the partitions that it has skipped would show as "not measured".
	hasDetailsToShare := len(l.samples) > 0 && othersRunning && !l.partial
	if hasDetailsToShare && l.now.After(o.details) {
		size := add(detailsNote.New(m.o.ID, *m.ownDetails(l)))
		o.details = l.now.Add(max(detailsInterval, time.Duration(size)*time.Second/detailsBudget))
	}
	if n := m.refusalsNote(l.now); n != nil && l.now.After(o.refusals) {
		add(n)
		o.refusals = l.now.Add(detailsInterval)
	}
	if live := liveIDs(l.instances, l.now); len(live) > 0 && live[0] == m.o.ID {
		// only one instance stores the events and deletes old notes
		if events, version := m.events(); version != o.eventsVersion && l.now.After(o.events) {
			add(eventsNote.New(eventsID, events))
			o.eventsVersion = version
			o.events = l.now.Add(detailsInterval)
		}
		if !l.partial {
			notes = slices.Concat(notes, staleNoteTombstones(l), m.refusalTombstones(l.now))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timing.ReportTTL/2)
	defer cancel()
	if err := m.o.Writer.PutNotes(ctx, notes...); err != nil {
		m.o.Logger.Debug("this instance's report is not stored", "err", err)
		o.fingerprint = ""
		o.eventsVersion = before.eventsVersion
	}
}

// reportDue reports whether this instance has to write its report to the ledger now.
func (o *publisher) reportDue(fingerprint string, othersRunning bool, now time.Time) bool {
	if othersRunning {
		// The other instances need every report for their own verdicts.
		return true
	}
	// An instance that runs alone writes reports only for the instance that will replace it. It writes a report every soleReportInterval,
	// and whenever a mirror's verdict or set of partitions has changed (fingerprint).
	return fingerprint != o.fingerprint || now.After(o.report)
}

// fingerprintOf returns a string that summarises each mirror's verdict and partitions. When the string changes, this instance must write a
// new status report to the ledger. If this instance died, its successor would otherwise take outdated figures from the old report.
func fingerprintOf(l *snapshot) (s string) {
	for _, m := range l.Mirrors {
		s += fmt.Sprint(m.Name, m.State, l.own.Shares[m.Name].Homes, m.Coverage.Uncopied)
	}
	return s
}

// staleNoteTombstones returns tombstones for the status notes that no instance needs any more. An instance may get a new id at every start,
// so its old notes would otherwise pile up in the ledger.
func staleNoteTombstones(l *snapshot) (notes []*ledger.Note) {
	for _, r := range l.others {
		if l.now.Sub(r.At) > reportRetention && !slices.ContainsFunc(l.Mirrors, func(m verdict.Mirror) bool {
			return slices.Contains(slices.Collect(maps.Values(m.Owners)), r.Instance)
		}) {
			notes = append(notes, reportNote.Tombstone(r.Instance), detailsNote.Tombstone(r.Instance))
		}
	}
	return notes
}
