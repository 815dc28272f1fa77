package monitor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves"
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
	// noteLifetime is how long the ledger keeps the status notes of an instance that is gone. They stay longer if they are still shown.
	noteLifetime = 10 * time.Minute
	// reportLifetime is that time for its report. It is as short as soleReportInterval allows. Whenever no newer report covers a partition,
	// as during a restart, the verdict blames the instance whose old report does.
	reportLifetime = 2*soleReportInterval + 10*time.Second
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
// and the refused clients. Only [Monitor.Run] uses it.
type publisher struct {
	m        *Monitor
	report   *ledger.Publisher[verdict.Report]
	details  *ledger.Publisher[tableDetails]
	refusals *ledger.Publisher[[]waves.Refusal]

	mirrors       []verdict.Mirror // the mirrors of the latest full snapshot
	fingerprint   string           // the fingerprint of the latest snapshot
	eventsDue     time.Time        // when the events may be written again
	eventsVersion int              // the version of the event list that was last written
}

func newPublisher(m *Monitor) *publisher {
	o := &publisher{m: m}
	o.report = ledger.NewPublisher(reportNote, ledger.PublisherOptions[verdict.Report]{
		ID:       m.o.ID,
		View:     m.o.View,
		Writer:   m.o.Writer,
		Pace:     ledger.Pace{Unchanged: soleReportInterval},
		Lifetime: reportLifetime,
		Keep:     o.ownsPartitions,
	})
	o.details = statusPublisher(m, detailsNote, ledger.Pace{Unchanged: detailsInterval, BytesPerSecond: detailsBudget}, o.ownsPartitions)
	o.refusals = statusPublisher(m, refusedNote, ledger.Pace{Unchanged: detailsInterval}, m.hasRecentRefusals)
	return o
}

func statusPublisher[T any](m *Monitor, s ledger.Subject[T], pace ledger.Pace, keep func(instance string) bool) *ledger.Publisher[T] {
	return ledger.NewPublisher(s, ledger.PublisherOptions[T]{
		ID:       m.o.ID,
		View:     m.o.View,
		Writer:   m.o.Writer,
		Pace:     pace,
		Lifetime: noteLifetime,
		Keep:     keep,
	})
}

// ownsPartitions reports whether the verdict still takes the figures of some partitions from an instance's notes. That is the case until
// another instance has taken those partitions over.
func (o *publisher) ownsPartitions(instance string) bool {
	for _, m := range o.mirrors {
		for _, owner := range m.Owners {
			if owner == instance {
				return true
			}
		}
	}
	return false
}

func (o *publisher) publish(ctx context.Context, l *snapshot, othersRunning bool) {
	if !l.partial {
		// A partial snapshot may lack the owners of the partitions that it has skipped.
		o.mirrors = l.Mirrors
	}
	ctx, cancel := context.WithTimeout(ctx, timing.ReportTTL/2)
	defer cancel()
	err := errors.Join(
		o.publishReport(ctx, l, othersRunning),
		o.publishDetails(ctx, l, othersRunning),
		o.publishRefusals(ctx),
		o.publishEvents(ctx, l),
	)
	if errors.Is(err, ledger.ErrNoteDoesNotFit) {
		o.m.o.Logger.Warn("a note for the other instances is too large, so they show its figures as unknown", "err", err)
	} else if err != nil {
		o.m.o.Logger.Debug("this instance's report is not stored", "err", err)
	}
}

// publishReport writes this instance's measurements of its mirrors (samples), and the instance's own troubles (Findings).
func (o *publisher) publishReport(ctx context.Context, l *snapshot, othersRunning bool) error {
	// The other instances need every report for their own verdicts. An instance that runs alone writes reports only for the instance that
	// will replace it, and so only if a mirror's verdict or set of partitions has changed.
	fingerprint := fingerprintOf(l)
	change := ledger.Unchanged
	if othersRunning || fingerprint != o.fingerprint {
		change = ledger.UrgentChange
	}
	o.fingerprint = fingerprint
	_, err := o.report.Publish(ctx, change, func(time.Time) *ledger.Note {
		if len(l.samples)+len(l.own.Findings) == 0 {
			return nil
		}
		return reportNote.New(o.m.o.ID, *l.own)
	})
	return err
}

// publishDetails writes the figures of each partition. Only other running instances need them, for their status tables.
func (o *publisher) publishDetails(ctx context.Context, l *snapshot, othersRunning bool) error {
	_, err := o.details.Publish(ctx, ledger.Unchanged, func(time.Time) *ledger.Note {
		if len(l.samples) == 0 || !othersRunning {
			return nil
		}
		if l.partial {
			// The partitions that the snapshot has skipped would show as "not measured".
			return nil
		}
		return detailsNote.New(o.m.o.ID, *o.m.ownDetails(l))
	})
	return err
}

func (o *publisher) publishRefusals(ctx context.Context) error {
	_, err := o.refusals.Publish(ctx, ledger.Unchanged, o.m.refusalsNote)
	return err
}

// publishEvents writes the list of recent events. All instances share one such note, so only the first running instance writes it.
func (o *publisher) publishEvents(ctx context.Context, l *snapshot) error {
	live := liveIDs(l.instances, l.now)
	if len(live) == 0 || live[0] != o.m.o.ID {
		return nil
	}
	events, version := o.m.events()
	if version == o.eventsVersion || !l.now.After(o.eventsDue) {
		return nil
	}
	o.eventsDue = l.now.Add(detailsInterval)
	if err := o.m.o.Writer.PutNotes(ctx, eventsNote.New(eventsID, events)); err != nil {
		return err
	}
	o.eventsVersion = version
	return nil
}

// fingerprintOf returns a string that summarises each mirror's verdict and partitions. When the string changes, this instance must write a
// new status report to the ledger. If this instance died, its successor would otherwise take outdated figures from the old report.
func fingerprintOf(l *snapshot) (s string) {
	for _, m := range l.Mirrors {
		s += fmt.Sprint(m.Name, m.State, l.own.Shares[m.Name].Homes, m.Coverage.Uncopied)
	}
	return s
}
