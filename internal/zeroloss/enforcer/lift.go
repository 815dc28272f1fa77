package enforcer

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// This file carries out `lockstep lift`. The command stores the same ledger entry as a front's automatic lift, and this entry only suspends
// the hold. Unlike `switch --lost`, it doesn't change which cluster the clients use.

// timedLiftNote holds the earliest time at which a lift may end. Without this note, a lift can end as soon as the other cluster is
// reachable again.
var timedLiftNote = ledger.Declare[timedLift]("zero-loss-lasting", ledger.PerMirror, "14f2fcff")

// timedLift is the ledger entry of a `lockstep lift --for`. It keeps the hold suspended until a given time, even if the other cluster has
// caught up before then.
type timedLift struct {
	Lift  int64     `json:"lift"` // the lift's number in liftNote
	Until time.Time `json:"until"`
	By    string    `json:"by,omitempty"`
}

// activeTimedLift returns the ledger entry of a `lockstep lift --for` whose time has not run out, or nil.
//
// That command writes two entries to the same ledger partition: first this one, and then the lift itself (liftNote). So a caller that has
// read the lift has also read how long it lasts.
func (k *Enforcer) activeTimedLift() *timedLift {
	// A note that can't be decoded is ignored, so that it can't keep the hold lifted.
	l, _ := timedLiftNote.Shared(k.o.Source, k.o.Mirror)
	switch p := k.ledgerSettings(); {
	case l == nil:
		return nil // No operator has ordered a lift with a duration.
	case !time.Now().Before(l.Until):
		return nil // The lift's duration is over.
	case p != nil && p.EndedLifts.Auto >= l.Lift:
		return nil // This lift has already ended. Lifts have rising numbers, and p has the highest number that has ended.
	}
	return l
}

// PathLift is the path at which the admin API accepts a [LiftRequest] by POST. The response is a [LiftReport].
const PathLift = "/v1/lift"

const (
	// MaxLiftDuration is the upper limit for [LiftRequest].ForMillis.
	MaxLiftDuration = 30 * 24 * time.Hour
	// liftTimeout limits how long it may take to store a lift in one cluster's ledger.
	liftTimeout = 8 * time.Second
)

// LiftRequest is the admin API's request for `lockstep lift`. It suspends the hold, so that clients of protected topics can continue
// without the other cluster until that cluster has caught up.
type LiftRequest struct {
	// ForMillis makes the lift last for at least this many milliseconds.
	ForMillis int64 `json:"for_ms,omitempty"`
	// End cancels the minimum duration of an earlier lift. The hold then resumes once the copies have caught up. A request with End starts
	// no new lift.
	End bool   `json:"end,omitempty"`
	By  string `json:"by,omitempty"`
}

// LiftReport is the admin API's response to `lockstep lift`. It has the result for each cluster that has clients. Both clusters have
// clients while only some waves have been switched.
type LiftReport struct {
	Clusters []LiftedCluster `json:"clusters"`
	// Failed has an error message for each cluster at which the request has failed, or may have failed.
	Failed []string `json:"failed,omitempty"`
}

// LiftedCluster is the result of `lockstep lift` for one cluster. It says whether and until when the hold is lifted for that cluster's
// clients, and whether the other cluster responds.
type LiftedCluster struct {
	Name   string    `json:"name"`
	Lifted bool      `json:"lifted"`
	Until  time.Time `json:"until,omitzero"` // the lift doesn't end before this time
	// Other is the name of the cluster that holds the copy. If that cluster doesn't respond, somebody may have failed over to it.
	Other         string `json:"other"`
	OtherResponds bool   `json:"other_answers"`
}

// Lift lifts the hold on each cluster that has clients, or ends a timed lift if r.End is set. Each [Enforcer] is responsible for one
// cluster. Lift returns an error only if it has succeeded on no cluster.
func Lift(ctx context.Context, enforcers []*Enforcer, r LiftRequest) (*LiftReport, error) {
	switch {
	case r.ForMillis < 0 || r.ForMillis > MaxLiftDuration.Milliseconds():
		return nil, &control.Error{
			Kind:   control.BadRequest,
			Cause:  "--for is out of range",
			Remedy: "choose at most " + MaxLiftDuration.String(),
		}
	case r.End && r.ForMillis > 0:
		return nil, &control.Error{Kind: control.BadRequest, Cause: "--end takes back what --for asks for", Remedy: "give only one of them"}
	case !slices.ContainsFunc(enforcers, (*Enforcer).Active):
		return nil, control.Error{Kind: control.Refused, Cause: "there is no hold, because the mirror has no zero_loss"}.Advise(
			"%s says why clients wait", problem.Run("status"))
	}
	enforcers = slices.DeleteFunc(slices.Clone(enforcers), func(k *Enforcer) bool {
		leaving, _ := k.clientsLeaving()
		return leaving
	})
	errs := make([]error, len(enforcers))
	var wg sync.WaitGroup
	for i, k := range enforcers { // The lifts are stored concurrently, so that an unreachable cluster doesn't delay the other one.
		wg.Go(func() { errs[i] = k.storeLift(ctx, r) })
	}
	wg.Wait()
	report := &LiftReport{}
	for i, k := range enforcers {
		if errs[i] != nil {
			report.Failed = append(report.Failed, errs[i].Error())
		} else {
			report.Clusters = append(report.Clusters, k.liftStatus())
		}
	}
	if len(report.Clusters) == 0 {
		moving := &control.Error{
			Kind:   control.Unavailable,
			Cause:  "a failover is moving the clients",
			Remedy: "wait for its end, which lifts the hold too",
		}
		return nil, cmp.Or(append(errs, moving)...)
	}
	return report, nil
}

func (k *Enforcer) storeLift(ctx context.Context, r LiftRequest) error {
	ctx, cancel := context.WithTimeout(ctx, liftTimeout)
	defer cancel()
	name := k.o.Direction.From
	// Reading the ledger to its end shows that it is reachable, and brings in the newest lift. The returned SyncedView is needed only by
	// code that acts on a missing entry, which this function doesn't do.
	if _, err := k.o.Source.Sync(ctx, time.Now()); err != nil {
		return control.Error{
			Kind:  control.Unavailable,
			Cause: "cluster " + name + " has clients, and this instance can't read its ledger, so nothing was changed there",
		}.Advise("give the command to an instance at that site. If that cluster is lost, run %s",
			problem.Run("switch --to", k.o.Direction.To, "--lost"))
	}
	notes, err := k.liftNotes(r)
	if err != nil {
		return err
	}
	if err := k.o.Writer.PutNotes(ctx, notes...); err != nil {
		return &control.Error{
			Kind:   control.Unavailable,
			Cause:  "it is not known whether the ledger of cluster " + name + " has stored the command: " + err.Error(),
			Remedy: "run it again",
		}
	}
	if r.End {
		k.o.Logger.Info("an operator has ended the lift, so the topics of zero_loss are protected when they have caught up", "by", r.By)
	} else {
		k.o.Logger.Warn("an operator has lifted the hold, so the topics of zero_loss go on unprotected",
			"by", r.By, "at_least", time.Duration(r.ForMillis)*time.Millisecond)
	}
	return nil
}

// liftNotes returns the ledger notes that carry out r, in the order in which they must be written.
func (k *Enforcer) liftNotes(r LiftRequest) ([]*ledger.Note, error) {
	if r.End {
		return []*ledger.Note{timedLiftNote.Tombstone(k.o.Mirror)}, nil
	}
	if _, err := settingsNote.Shared(k.o.Source, k.o.Mirror); err != nil {
		return nil, control.Error{Kind: control.Refused, Cause: err.Error()}.Advise(
			"give the command to an instance of the newest release; %s shows them", problem.Run("instances"))
	}
	// Each lift has a number, normally the current time in milliseconds. A new lift takes effect only if its number is above all earlier
	// ones, but clocks differ, so look up the highest number so far. The ledger alone is not enough, because of two concurrent lifts it may
	// have kept the lower. So also use the numbers that fronts have reported in the zero-loss journal.
	known := k.storedLifts()
	k.journal.Read(func(s *zeroloss.State) { known = known.Join(s.ReportedLifts).Join(s.EndedLifts) })
	now := time.Now()
	number := max(known.Auto+1, now.UnixMilli())
	if r.ForMillis == 0 {
		return []*ledger.Note{liftNote.New(k.o.Mirror, number)}, nil
	}
	if old := k.instancesWithoutTimedLifts(); len(old) > 0 {
		return nil, control.Error{
			Kind:  control.Refused,
			Cause: "instance " + listNames(old) + " runs an earlier release, which would end the lift as soon as it reaches both clusters",
		}.Advise("upgrade or stop it. Or run %s once the other cluster is away", problem.Run("lift"))
	}
	until := now.Add(time.Duration(r.ForMillis) * time.Millisecond).UTC()
	return []*ledger.Note{timedLiftNote.New(k.o.Mirror, timedLift{number, until, r.By}), liftNote.New(k.o.Mirror, number)}, nil
}

// instancesWithoutTimedLifts returns the ids of the running instances whose release doesn't support `lockstep lift --for`, and would end
// such a lift early.
func (k *Enforcer) instancesWithoutTimedLifts() (ids []string) {
	for _, i := range k.o.Source.Instances() {
		if _, paired := i.Site(); paired && time.Now().Before(i.Lease) && !i.SupportsTimedLifts() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func (k *Enforcer) liftStatus() LiftedCluster {
	c := LiftedCluster{Name: k.o.Direction.From, Other: k.o.Direction.To, OtherResponds: !k.destinationUnreachable()}
	var ended zeroloss.Lift
	if !k.journal.Read(func(s *zeroloss.State) { ended = s.EndedLifts }) && k.ledgerSettings() != nil {
		ended = k.ledgerSettings().EndedLifts
	}
	c.Lifted = k.storedLifts().After(ended)
	if l := k.activeTimedLift(); l != nil {
		c.Until = l.Until
	}
	return c
}

// destinationUnreachable reports whether this instance has been unable to read the destination's ledger for some time, so that it would not
// notice a failover to the destination.
func (k *Enforcer) destinationUnreachable() bool {
	return time.Since(k.o.Destination.FreshAt()) > timing.LedgerSilentAfter
}

// FailoverWarning returns the warning for an operator whose site can't reach the other site: somebody may have failed over to the other
// cluster.
func FailoverWarning(w sites.Direction) string {
	return "Cluster " + w.To +
		" does not answer. If only the link is cut, somebody may have failed over to it, and a failback would then hide " +
		"what clients write to " + w.From + " after a lift."
}
