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

// side is one of an attempt's two clusters.
type side struct {
	part
	is     epoch.Side // to the leader's mirror
	client *kgo.Client
}

// part is what a cluster does in an attempt. The one that clients leave holds, and the one that they go to does the rest.
type part interface {
	prepare(context.Context, *attempt) error                       // while ARMED
	arrive(context.Context, *attempt, *finalEnds) (arrived, error) // while FENCED
	hold(ctx context.Context, a *attempt, taken []string) error    // stores HELD; the other cluster has taken some topics over
	conclude(context.Context, *attempt)                            // after the decision
}

// otherSide is the cluster whose ledger does not lead an attempt. Lockstep stands in front of it in this process ([otherHalf]), in
// another one that is reached over HTTP ([peer]), or not at all ([absent]).
type otherSide interface {
	part
	// ask gives an order to its ledger, and tellDecision repeats a decision that this ledger may have missed.
	ask(context.Context, *switchover.Mirror, order) (answer, error)
	tellDecision(ctx context.Context, mirror string, st ledger.Switch)
	// obstacle says what keeps the ledgers from beginning a planned attempt, or is nil. gates then examines the clusters.
	obstacle(mirror string) *switchover.Gate
	gates(context.Context, request, *plan) []switchover.Gate
	// lostGate judges the word that this cluster is lost, and claims says whether a mirror or a wave needs an attempt then.
	lostGate(p *plan, answers bool) switchover.Gate
	claims(mirror string) bool
	// arm gives an attempt its first state.
	arm(context.Context, *attempt, *plan) error
	// leaving returns the book with the stay that an attempt ends, and that stay's side in it.
	leaving(*attempt) (txnnote.Book, epoch.Side)
	// raise returns the least that the decision must add to the leader epochs (W11).
	raise(context.Context, *attempt) int32
	// watch says in a report what happens to the cluster that the clients have left.
	watch(*attempt) problem.Text
}

// own is the part of the leader's cluster.
type own struct{}

func (own) prepare(ctx context.Context, a *attempt) error {
	err := a.s.prepare(ctx, a.m, a.st, a.orders.Without)
	if err == nil && a.survey != nil {
		a.survey = a.s.surveyArrival(ctx, a.m, a.st, a.survey.ends)
	}
	return err
}

func (own) arrive(ctx context.Context, a *attempt, final *finalEnds) (_ arrived, err error) {
	a.arrival, err = a.s.arrive(ctx, a.m, a.st, a.orders, final, &a.progress)
	return a.arrival.told(err), err
}

func (own) hold(ctx context.Context, a *attempt, taken []string) error {
	if err := a.s.leave(ctx, a.m, a.st.Seq, taken); err != nil {
		return err
	}
	return a.advance(ctx)
}

func (own) conclude(ctx context.Context, a *attempt) {
	if a.arrival != nil && (!a.req.Lost || a.arrival.stopsLater()) {
		_ = a.step(ctx, "open", func(ctx context.Context) error {
			a.arrival.conclude(ctx)
			return nil
		})
		a.sumUp(a.arrival.told(nil), true)
	}
}

// ordered is the part of the other side, whose ledger does on an order what [own] does by itself.
type ordered struct{}

func (ordered) prepare(ctx context.Context, a *attempt) error {
	_, err := a.tell(ctx, order{Arrive: true, Without: a.orders.Without})
	return err
}

func (ordered) arrive(ctx context.Context, a *attempt, _ *finalEnds) (_ arrived, err error) {
	a.note(func(r *switchover.Report) { r.Doing = "catch up" })
	a.there, err = a.orderArrival(ctx, a.orders)
	return a.there, err
}

func (ordered) hold(ctx context.Context, a *attempt, taken []string) (err error) {
	err = a.advance(ctx)
	if err == nil {
		_, err = a.tell(ctx, order{Topics: taken})
	}
	return err
}

// concludeTries bounds the orders that it takes to reach one of a peer's instances through their balancer.
const concludeTries = 40

func (ordered) conclude(ctx context.Context, a *attempt) {
	ctx, cancel := context.WithTimeout(ctx, longestPause)
	defer cancel()
	var got arrived
	_ = a.step(ctx, "open", func(ctx context.Context) (err error) { // finish tells the decision again, and names an error
		for n, o := 1, (order{Instance: a.there.Instance}); ; n++ {
			if n == concludeTries { // any instance can wait for the stops
				o.Instance = ""
			}
			got, err = a.orderArrival(ctx, o)
			if err != nil || got.Instance == o.Instance || o.Instance == "" {
				return err
			}
		}
	})
	if got.Data == "" {
		got = a.there
		if got.Instance != "" {
			got.Warnings = append(got.Warnings,
				got.Commands.Sprintf("it is not known whether every copy is whole, "+
					"because instance %s did not compare the clusters after the decision: %s names records that have stayed behind",
					got.Instance, problem.Run("status")))
		}
	}
	a.sumUp(got, true)
}

// orderArrival has the other side do its part of the arrival in the present state.
func (a *attempt) orderArrival(ctx context.Context, o order) (arrived, error) {
	o.Arrive = true
	answer, err := a.tell(ctx, o)
	a.note(func(r *switchover.Report) { r.Steps = append(r.Steps, answer.Steps...) })
	return answer.Arrived, err
}

// tell hands the state to the other side, unless that is lost.
func (a *attempt) tell(ctx context.Context, o order) (answer, error) {
	if a.req.Lost {
		return answer{}, nil
	}
	o.State = &a.st.Switch
	o.By = a.req.By
	return a.other.ask(ctx, a.m, o)
}
