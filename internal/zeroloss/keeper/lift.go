package keeper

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

// An operator's lift is stored as that of a front is, so it says nothing about where the clients belong.

// lastingNote holds until when a lift goes on although the other cluster follows.
var lastingNote = ledger.Declare[lasting]("zero-loss-lasting", ledger.PerMirror, "14f2fcff")

type lasting struct {
	Lift  int64     `json:"lift"` // its number in liftNote
	Until time.Time `json:"until"`
	By    string    `json:"by,omitempty"`
}

// lasts returns the ledger entry of a `lockstep lift --for` that must not end yet, or nil. The entry is written before its lift, and into
// the same partition. So a caller that has read the lifts first can't miss it.
func (k *Keeper) lasts() *lasting {
	l, _ := lastingNote.Shared(k.o.Source, k.o.Mirror) // one that can't be read lets the protection return
	switch p := k.promise(); {
	case l == nil:
		return nil // No operator has asked for a lift that lasts.
	case !time.Now().Before(l.Until):
		return nil // The time for which the operator has asked is over.
	case p != nil && p.Ended.Auto >= l.Lift:
		return nil // Lifts have rising numbers, and p, from the source's ledger, has the highest that has ended. So this one is over.
	}
	return l
}

// PathLift is where the admin API takes a [LiftRequest] by POST. It answers with a [LiftReport].
const PathLift = "/v1/lift"

const (
	// LongestLift bounds [LiftRequest].ForMillis.
	LongestLift = 30 * 24 * time.Hour
	// liftLimit is how long a cluster gets to store a lift.
	liftLimit = 8 * time.Second
)

// LiftRequest lets the clients of protected topics go on without the other cluster, until that has caught up.
type LiftRequest struct {
	// ForMillis makes the lift last at least that long.
	ForMillis int64 `json:"for_ms,omitempty"`
	// End takes that time back, and lifts nothing.
	End bool   `json:"end,omitempty"`
	By  string `json:"by,omitempty"`
}

// LiftReport is about the clusters that have clients. Both do while waves are apart.
type LiftReport struct {
	Clusters []LiftedCluster `json:"clusters"`
	// Failed has the problems of a cluster at which nothing is known to have changed.
	Failed []string `json:"failed,omitempty"`
}

// LiftedCluster says how the hold stands for the clients of one cluster.
type LiftedCluster struct {
	Name   string    `json:"name"`
	Lifted bool      `json:"lifted"`
	Until  time.Time `json:"until,omitzero"` // before which the lift doesn't end
	// Other names the cluster that they do without. If it doesn't answer, it may have been put in use.
	Other        string `json:"other"`
	OtherAnswers bool   `json:"other_answers"`
}

// Lift carries a request out for each keeper whose source has clients. It fails if it has succeeded for none.
func Lift(ctx context.Context, keepers []*Keeper, r LiftRequest) (*LiftReport, error) {
	switch {
	case r.ForMillis < 0 || r.ForMillis > LongestLift.Milliseconds():
		return nil, &control.Error{
			Kind:   control.BadRequest,
			Cause:  "--for is out of range",
			Remedy: "choose at most " + LongestLift.String(),
		}
	case r.End && r.ForMillis > 0:
		return nil, &control.Error{Kind: control.BadRequest, Cause: "--end takes back what --for asks for", Remedy: "give only one of them"}
	case !slices.ContainsFunc(keepers, (*Keeper).Active):
		return nil, control.Error{Kind: control.Refused, Cause: "there is no hold, because the mirror has no zero_loss"}.Advise(
			"%s says why clients wait", problem.Run("status"))
	}
	keepers = slices.DeleteFunc(slices.Clone(keepers), func(k *Keeper) bool {
		leaving, _ := k.leaving()
		return leaving
	})
	errs := make([]error, len(keepers))
	var wg sync.WaitGroup
	for i, k := range keepers { // a cluster that is away must not delay the other
		wg.Go(func() { errs[i] = k.storeLift(ctx, r) })
	}
	wg.Wait()
	report := &LiftReport{}
	for i, k := range keepers {
		if errs[i] != nil {
			report.Failed = append(report.Failed, errs[i].Error())
		} else {
			report.Clusters = append(report.Clusters, k.standing())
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

func (k *Keeper) storeLift(ctx context.Context, r LiftRequest) error {
	ctx, cancel := context.WithTimeout(ctx, liftLimit)
	defer cancel()
	name := k.o.Way.From
	// This shows that the ledger can be read, and waits for the newest lift. No absence decides what is stored or removed.
	if _, err := k.o.Source.Sync(ctx, time.Now()); err != nil {
		return control.Error{
			Kind:  control.Unavailable,
			Cause: "cluster " + name + " has clients, and this instance can't read its ledger, so nothing was changed there",
		}.Advise("give the command to an instance at that site. If that cluster is lost, run %s",
			problem.Run("switch --to", k.o.Way.To, "--lost"))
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

// liftNotes returns what a request stores, in order.
func (k *Keeper) liftNotes(r LiftRequest) ([]*ledger.Note, error) {
	if r.End {
		return []*ledger.Note{lastingNote.Tombstone(k.o.Mirror)}, nil
	}
	if _, err := promiseNote.Shared(k.o.Source, k.o.Mirror); err != nil {
		return nil, control.Error{Kind: control.Refused, Cause: err.Error()}.Advise(
			"give the command to an instance of the newest release; %s shows them", problem.Run("instances"))
	}
	// The ledger may have kept the lower of two lifts, and clocks differ. Only a number above all of them lifts anything.
	known := k.lift()
	k.journal.Read(func(s *zeroloss.State) { known = known.Join(s.Heard).Join(s.Ended) })
	now := time.Now()
	number := max(known.Auto+1, now.UnixMilli())
	if r.ForMillis == 0 {
		return []*ledger.Note{liftNote.New(k.o.Mirror, number)}, nil
	}
	if old := k.endingLifts(); len(old) > 0 {
		return nil, control.Error{
			Kind:  control.Refused,
			Cause: "instance " + some(old) + " runs an earlier release, which would end the lift as soon as it reaches both clusters",
		}.Advise("upgrade or stop it. Or run %s once the other cluster is away", problem.Run("lift"))
	}
	until := now.Add(time.Duration(r.ForMillis) * time.Millisecond).UTC()
	return []*ledger.Note{lastingNote.New(k.o.Mirror, lasting{number, until, r.By}), liftNote.New(k.o.Mirror, number)}, nil
}

// endingLifts returns the living instances that don't know of lifts that last.
func (k *Keeper) endingLifts() (ids []string) {
	for _, i := range k.o.Source.Instances() {
		if _, paired := i.Site(); paired && time.Now().Before(i.Lease) && !i.SupportsTimedLifts() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func (k *Keeper) standing() LiftedCluster {
	c := LiftedCluster{Name: k.o.Way.From, Other: k.o.Way.To, OtherAnswers: !k.cutOff()}
	var ended zeroloss.Lift
	if !k.journal.Read(func(s *zeroloss.State) { ended = s.Ended }) && k.promise() != nil {
		ended = k.promise().Ended
	}
	c.Lifted = k.lift().After(ended)
	if l := k.lasts(); l != nil {
		c.Until = l.Until
	}
	return c
}

// cutOff reports whether this instance would not hear of a failover to the destination.
func (k *Keeper) cutOff() bool { return time.Since(k.o.Destination.FreshAt()) > timing.UnheardAfter }

// MayHaveFailedOver is the warning for the operator of a site that doesn't reach the other one.
func MayHaveFailedOver(w sites.Direction) string {
	return "Cluster " + w.To +
		" does not answer. If only the link is cut, somebody may have failed over to it, and a failback would then cut " +
		"what clients write to " + w.From + " after a lift."
}
