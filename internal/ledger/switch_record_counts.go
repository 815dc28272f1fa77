package ledger

import (
	"net/url"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

var (
	// passedQueryNote holds an instance's query for the number of records that the other instances have forwarded. Its subject is
	// passed-asked.INSTANCE.
	passedQueryNote = Declare[PassedQuery]("passed-asked.*", PerInstance, "94692f31")
	// passedReportNote holds how many records an instance has forwarded for each topic. Its subject is passed.INSTANCE.
	passedReportNote = Declare[PassedReport]("passed.*", PerInstance, "94692f31")
)

// Passed counts, by topic, the records that one instance's fronts have forwarded from clients to a cluster. Comparing the counts with the
// growth of the logs shows whether producers are bypassing the fronts.
type Passed struct {
	// Run changes whenever the counts begin again at 0.
	Run    string                    `json:"run"`
	Topics map[TopicHash]RecordCount `json:"topics,omitempty"`
	// Unsettled lists the topics with records that are already counted, but that the brokers may not have handled yet.
	Unsettled Touched `json:"unsettled,omitzero"`
}

// RecordCount is the number of records that fronts have forwarded to one topic. It is compared with the growth of the topic's logs, to
// detect producers that bypass the fronts.
type RecordCount struct {
	// Offsets is how far the forwarded writes may have advanced the topic's logs. It counts each record, plus one transaction marker for
	// each transactional batch.
	Offsets int64 `json:"n,omitempty"`
	// Uncounted is the number of writes in a message format from before Kafka 0.11, which doesn't state its number of records.
	Uncounted int64 `json:"uncounted,omitempty"`
}

// Plus returns the sum of two counts.
func (c RecordCount) Plus(o RecordCount) RecordCount {
	return RecordCount{Offsets: c.Offsets + o.Offsets, Uncounted: c.Uncounted + o.Uncounted}
}

// QueryID identifies one query in which a process asks the other instances how many records their fronts have forwarded. Later queries of
// the same process have higher numbers.
type QueryID struct {
	Process string `json:"process"`
	Number  int64  `json:"number"`
}

// Covers reports whether q is the query o or a later query of the same process. A response to q is then also a valid response to o.
func (q QueryID) Covers(o QueryID) bool { return q.Process == o.Process && q.Number >= o.Number }

// PassedQuery is the ledger note with which an instance asks all other instances how many records their fronts have forwarded to a cluster
// ([Passed]).
type PassedQuery struct {
	Instance string  `json:"instance"`
	Query    QueryID `json:"question"`
}

// PassedReport is the ledger entry in which an instance reports how many records its fronts have forwarded to a cluster. The counts help to
// detect producers that bypass the fronts. Other instances request the report with a [PassedQuery], and one report responds to all of them.
type PassedReport struct {
	Queries map[string]QueryID `json:"to"`               // the queries that the report responds to, by querying instance
	Passed  *Passed            `json:"passed,omitempty"` // nil if the instance can't give its counts
}

// Note returns a ledger entry that asks the other instances how many records their fronts have forwarded to a cluster. side selects the
// cluster.
func (a PassedQuery) Note(side epoch.Side) *Note {
	return passedQueryNote.With(url.PathEscape(a.Instance)).New(side.String(), a)
}

// Note returns the report as an instance's ledger note. The counts are omitted if they don't fit into a note.
func (a PassedReport) Note(side epoch.Side, instance string) *Note {
	subject := passedReportNote.With(url.PathEscape(instance))
	n := subject.New(side.String(), a)
	if len(n.Value) > MaxNoteBytes {
		return subject.New(side.String(), PassedReport{Queries: a.Queries})
	}
	return n
}

// PassedQueries returns the queries in which instances ask each other how many records their fronts have forwarded (passed) to one cluster.
// The map has the newest query of each querying instance.
func (v *View) PassedQueries(side epoch.Side) map[string]QueryID {
	all := map[string]QueryID{}
	for _, n := range passedQueryNote.All(v) {
		query, _ := passedQueryNote.Read(n) // An unreadable query gets no response, and the querying instance reports that.
		if query != nil && n.ID == side.String() {
			all[query.Instance] = query.Query
		}
	}
	return all
}

// PassedReport returns an instance's newest report of record counts. The caller must not change it.
func (v *View) PassedReport(side epoch.Side, instance string) PassedReport {
	report, _ := passedReportNote.With(url.PathEscape(instance)).Shared(v, side.String()) // An unreadable report is treated as no report.
	if report == nil {
		return PassedReport{}
	}
	return *report
}

// FrontDeregisteredAt returns when this instance last read from the ledger that a front of the mirror had deregistered.
func (v *View) FrontDeregisteredAt(mirror string) time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.switches.frontDeregisteredAt[mirror]
}

func isPassedSubject(subject string) bool {
	_, isQuery := matchWildcard(passedQueryNote.name, subject)
	_, isReport := matchWildcard(passedReportNote.name, subject)
	return isQuery || isReport
}

// passedTombstones returns tombstones for the entries in which an instance has asked, or has reported, how many records the fronts have
// forwarded.
func (v *View) passedTombstones(instance string) (es []entry) {
	part := url.PathEscape(instance)
	for _, side := range []epoch.Side{epoch.SideSource, epoch.SideDestination} {
		for _, n := range []*Note{passedQueryNote.With(part).Find(v, side.String()), passedReportNote.With(part).Find(v, side.String())} {
			if n != nil {
				es = append(es, entry{key: n.Key()})
			}
		}
	}
	return es
}
