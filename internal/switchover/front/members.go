package front

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// lastMemberReport remembers when a front last reported its clients' group members to a switch, so that the next report can be limited to
// the changes. The switch needs the members to create their seats on the other cluster.
//
// The front reports all members when the other cluster's ledger shows ARMED. At FENCED it reports only the changes, because clients are
// waiting then.
type lastMemberReport struct {
	report  ledger.MemberReport // the last report, without its members
	version int64               // the version of the member table at the last report
}

// memberReport returns the list of group members that the front must now store in cluster c's ledger, or nil. The switch needs the members
// to create their seats.
//
// The caller stores the list together with its acknowledgement of a switch state, and acked is that state's sequence number. The argument
// last describes the previous report. Once the list is stored, the caller passes the returned lastMemberReport instead.
func (d *driver) memberReport(last lastMemberReport, c sites.Cluster, acked int64) (*ledger.Note, lastMemberReport) {
	if d.front == nil {
		return nil, last
	}
	var due ledger.MemberReport
	own := d.Stored(d.mirror, c)
	leading := d.Stored(d.mirror, c.Other())
	// A switch stores each state first in the ledger of the cluster that the clients move to, and then repeats it in the other ledger. The
	// field Leader is empty in the original state, and set in the repeated one. LeaderSeq is then the original's sequence number. States
	// that come from another Lockstep installation (IsForeign) are ignored here.
	fencedByOther := own.Step == epoch.SwitchFenced && own.Leader != "" && !d.Halves[c].IsForeign(own)
	armedByOther := leading.Step == epoch.SwitchArmed && leading.Leader == "" && !leading.Lost
	switch {
	case fencedByOther && acked == own.Seq:
		// The front now makes requests wait (FENCED) for the switch away from c, so it must report the last changes of the members.
		due = ledger.MemberReport{Attempt: own.Attempt, Seq: own.LeaderSeq}
	case own.Settled() && armedByOther:
		// A planned switch away from c has begun, but c's ledger doesn't show it yet. The switch needs the members before it copies ARMED
		// to c's ledger.
		due = ledger.MemberReport{Attempt: leading.Attempt, Seq: leading.Seq}
	}

	again := due.Attempt == last.report.Attempt
	switch {
	case due.Seq == 0:
		return nil, last // Neither case above applies, so no switch needs the members.
	case again && due.Seq <= last.report.Seq:
		return nil, last // The front has already reported the members for this state.
	}

	if !again || own.Settled() {
		last.version = 0
	}
	changes := d.front.Members(c.Side()).Since(last.version, time.Now())
	return due.Note(d.mirror, d.ID, changes), lastMemberReport{due, changes.Version}
}
