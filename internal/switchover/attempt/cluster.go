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
	// enterHeld stores the state HELD. taken lists the topics whose records the other cluster has taken over.
	enterHeld(ctx context.Context, a *attempt, taken []string) error
	conclude(context.Context, *attempt) // runs after the clients have moved
}

// otherCluster represents the cluster whose ledger doesn't decide a switch. The interface hides how the switch reaches the Lockstep that
// serves that cluster: in this process ([otherSite]), or over HTTP ([peer]). A [readOnlySource] has no such Lockstep.
type otherCluster interface {
	clusterSteps
	// send sends a request to the Lockstep that serves this cluster's ledger. resendDecision sends a switch's final state again, in case
	// that ledger has missed it.
	send(context.Context, *switchover.Mirror, followRequest) (followResponse, error)
	resendDecision(ctx context.Context, mirror string, st ledger.Switch)
	// stateObstacle returns a gate that explains why the ledgers' states don't allow a planned switch, or nil. If the states allow the
	// switch, the method gates then checks the clusters.
	stateObstacle(mirror string) *switchover.Gate
	gates(context.Context, request, *switchPlan) []switchover.Gate
	// lostGate checks the operator's declaration, with --lost, that this cluster is lost. needsLostSwitch reports whether a mirror or a
	// wave has to be switched in that case.
	lostGate(p *switchPlan, responds bool) switchover.Gate
	needsLostSwitch(mirror string) bool
	// arm sets the attempt's first state.
	arm(context.Context, *attempt, *switchPlan) error
	// sourceTxnStore returns the ledger entries about the transactional ids on the cluster that the clients leave. The second result says
	// whether those entries call that cluster the source or the destination.
	sourceTxnStore(*attempt) (txnnote.Store, epoch.Side)
	// epochRaise returns the least that the fronts must add to the leader epochs after the clients have moved (W11).
	epochRaise(context.Context, *attempt) int32
	// afterSwitchText returns the report's text about what happens next to the cluster that the clients have left.
	afterSwitchText(*attempt) problem.Text
}

// leaderSteps implements a switch's steps for the cluster whose ledger decides the switch. The instance that runs the switch carries these
// steps out directly.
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

// followerSteps implements a switch's steps for the cluster whose ledger doesn't decide the switch. Each step sends a request to the
// Lockstep that serves that cluster, which then does the same work as [leaderSteps].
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

// concludeTries limits how many requests a switch sends to reach one particular instance of a second Lockstep. Several tries may be needed,
// because a load balancer chooses the instance.
const concludeTries = 40

func (followerSteps) conclude(ctx context.Context, a *attempt) {
	ctx, cancel := context.WithTimeout(ctx, longestPause)
	defer cancel()
	var got failoverResult
	_ = a.runStep(ctx, "open", func(ctx context.Context) (err error) { // finish sends the final state again, and reports any error
		for n, o := 1, (followRequest{Instance: a.peerResult.Instance}); ; n++ {
			if n == concludeTries { // on the last try, let any instance wait for the failovers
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

// requestFailover makes the other cluster, to which the clients move, do its work for the switch's current state.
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
