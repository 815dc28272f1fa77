package attempt

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// attemptCluster is one of a switch's two clusters: the cluster that the clients leave, or the cluster that they move to. It holds the
// Kafka client for that cluster, and the steps that the switch runs for it.
type attemptCluster struct {
	clusterSteps
	side   epoch.Side // whether the cluster is the source or the destination of the switchLeader's mirror
	client *kgo.Client
}

// clusterSteps is the set of steps that a switch runs for one of its two clusters. The switch calls enterHeld for the cluster that the
// clients leave, and the other methods for the cluster that they move to.
type clusterSteps interface {
	prepare(context.Context, *attempt) error                                     // runs in the state ARMED
	completeCopy(context.Context, *attempt, *endsReader) (failoverResult, error) // runs in the state FENCED
	// enterHeld stores the state HELD. The last parameter lists the topics whose records are all on the cluster that the clients move to.
	enterHeld(ctx context.Context, a *attempt, taken []string) error
	conclude(context.Context, *attempt) // runs after the clients have moved
}

// otherCluster represents the cluster that follows a switch. Each state of a switch is first stored in the ledger of one cluster, which
// leads. The following cluster only gets copies of the states.
//
// The interface hides how the copies get there: by a call within this process ([otherSite]), or over HTTP ([peer]). A [readOnlySource] has
// no ledger, and gets none.
type otherCluster interface {
	clusterSteps
	// send sends a request to the Lockstep that serves this cluster's ledger. resendDecision sends a switch's final state again, in case
	// that ledger has missed it.
	send(context.Context, *switchover.Mirror, followRequest) (followResponse, error)
	resendDecision(ctx context.Context, mirror string, st ledger.Switch)
	// stateObstacle returns a refusing gate if the switch states in the ledgers don't allow a planned switch, and nil otherwise. The next
	// method runs the remaining gates, which query the clusters.
	stateObstacle(mirror string) *switchover.Gate
	gates(context.Context, request, *switchPlan) []switchover.Gate
	// lostGate checks the operator's declaration, with --lost, that this cluster is lost. needsLostSwitch reports whether a switch with
	// --lost must be run for the given mirror or wave. For example, a wave that has no switch state of its own simply moves with its
	// mirror.
	lostGate(p *switchPlan, responds bool) switchover.Gate
	needsLostSwitch(mirror string) bool
	// arm sets the attempt's first state.
	arm(context.Context, *attempt, *switchPlan) error
	// sourceTxnStore returns the ledger entries about the transactional ids on the cluster that the clients leave. Either cluster's ledger
	// may hold them, and each ledger calls its own cluster the destination. So the second result says whether to look them up under
	// "source" or "destination".
	sourceTxnStore(*attempt) (txnnote.Store, epoch.Side)
	// epochRaise returns the least that the fronts must add to the leader epochs after the clients have moved (W11).
	epochRaise(context.Context, *attempt) int32
	// afterSwitchText returns the report's text about what happens next to the cluster that the clients have left.
	afterSwitchText(*attempt) problem.Text
}

// leaderSteps implements a switch's steps for the leading cluster, in whose ledger each state of the switch is stored first. The instance
// that runs the switch does this cluster's work itself, while it sends requests for the other cluster's work.
type leaderSteps struct{}

func (leaderSteps) prepare(ctx context.Context, a *attempt) error {
	err := a.s.prepareFailovers(ctx, a.m, a.st, a.copyRequest.Skipped)
	if err == nil && a.preFence != nil {
		a.preFence = a.s.findIdleTopics(ctx, a.m, a.st, a.preFence.ends)
	}
	return err
}

func (leaderSteps) completeCopy(ctx context.Context, a *attempt, final *endsReader) (_ failoverResult, err error) {
	a.failover, err = a.s.completeCopy(ctx, a.m, a.st, a.copyRequest, final, &a.attemptProgress)
	return a.failover.result(err), err
}

func (leaderSteps) enterHeld(ctx context.Context, a *attempt, taken []string) error {
	if err := a.s.prepareFailback(ctx, a.m, a.st.Seq, taken); err != nil {
		return err
	}
	return a.advance(ctx)
}

func (leaderSteps) conclude(ctx context.Context, a *attempt) {
	if a.failover != nil && (!a.req.Lost || a.failover.failsOverLater()) {
		_ = a.runStep(ctx, "open", func(ctx context.Context) error {
			a.failover.conclude(ctx)
			return nil
		})
		a.reportResult(a.failover.result(nil), true)
	}
}

// followerSteps implements a switch's steps for the following cluster, whose ledger only gets copies of the switch's states. Each step
// sends a request to the instance that serves that cluster, which then does the same work as [leaderSteps].
type followerSteps struct{}

func (followerSteps) prepare(ctx context.Context, a *attempt) error {
	_, err := a.sendState(ctx, followRequest{ClientsIncoming: true, Skipped: a.copyRequest.Skipped})
	return err
}

func (followerSteps) completeCopy(ctx context.Context, a *attempt, _ *endsReader) (_ failoverResult, err error) {
	a.updateReport(func(r *switchover.Report) { r.CurrentStep = "catch up" })
	a.peerResult, err = a.requestFailover(ctx, a.copyRequest)
	return a.peerResult, err
}

func (followerSteps) enterHeld(ctx context.Context, a *attempt, taken []string) (err error) {
	err = a.advance(ctx)
	if err == nil {
		_, err = a.sendState(ctx, followRequest{Topics: taken})
	}
	return err
}

// concludeTries limits how often a switch requests its final result from a separate Lockstep installation. Only the instance that completed
// the copy has that result. A load balancer chooses the instance for each request, so several tries may be needed.
const concludeTries = 40

func (followerSteps) conclude(ctx context.Context, a *attempt) {
	ctx, cancel := context.WithTimeout(ctx, longestPause)
	defer cancel()
	var got failoverResult
	_ = a.runStep(ctx, "open", func(ctx context.Context) (err error) {
		// The error is ignored, because [attempt.finish] later sends the same state to the other cluster again, and reports any failure.
		for n, o := 1, (followRequest{Instance: a.peerResult.Instance}); ; n++ {
			if n == concludeTries {
				// Stop looking for the instance that completed the copy. Any other instance can at least wait until the partitions have
				// failed over.
				o.Instance = ""
			}
			got, err = a.requestFailover(ctx, o)
			if err != nil || got.Instance == o.Instance || o.Instance == "" {
				return err
			}
		}
	})
	if got.Data == "" {
		got = a.peerResult
		if got.Instance != "" {
			got.Warnings = append(got.Warnings,
				got.Commands.Sprintf("it is not known whether every copy is whole, "+
					"because instance %s did not compare the clusters after the decision: %s names records that have stayed behind",
					got.Instance, problem.Run("status")))
		}
	}
	a.reportResult(got, true)
}

// requestFailover sends the switch's current state to the other cluster, when the clients move to that cluster. In the state FENCED, the
// cluster then completes its copy. After the clients have moved, it waits until its partitions have failed over.
func (a *attempt) requestFailover(ctx context.Context, o followRequest) (failoverResult, error) {
	o.ClientsIncoming = true
	resp, err := a.sendState(ctx, o)
	a.updateReport(func(r *switchover.Report) { r.Steps = append(r.Steps, resp.Steps...) })
	return resp.Failover, err
}

// sendState sends o with the attempt's current state to the other cluster. It does nothing if that cluster is lost.
func (a *attempt) sendState(ctx context.Context, o followRequest) (followResponse, error) {
	if a.req.Lost {
		return followResponse{}, nil
	}
	o.State = &a.st.Switch
	o.By = a.req.By
	return a.other.send(ctx, a.m, o)
}
