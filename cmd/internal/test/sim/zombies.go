package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// zombie is a simulated transactional producer that hung while a successor took over its transactional id. Its client doesn't know that it
// is fenced. It tests that fencing survives a switch or a failover.
type zombie struct {
	*kgo.Client
	name string
	// fenced is when the successor took over the id. successorCommitted is when the successor first committed, or zero if the successor is
	// silent.
	fenced, successorCommitted time.Time
	startSuccessor             func() // nil once the successor is running
}

// commit writes one transaction to both partitions. If ctx ends first, commit closes the client, which can't be used afterwards.
func (c *workload) commit(ctx context.Context, cl *kgo.Client, name string) error {
	defer context.AfterFunc(ctx, cl.Close)()
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, c.observed.newRecord(ordersTopic, p, fmt.Sprint(name, ".", p)))
	}
	err := cl.ProduceSync(ctx, records...).FirstErr()
	if err == nil {
		err = cl.EndTransaction(ctx, kgo.TryCommit)
	}
	if err == nil {
		c.observed.setOutcome(acknowledged, records...)
	}
	return err
}

// fence lets a producer commit once, and then gives its transactional id to a successor. With the argument "silent", the successor writes
// nothing before the step "haunt".
func (r *run) fence(ctx context.Context, s plot.Step) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // a fault may block the requests
	defer cancel()
	c := r.workload
	name := fmt.Sprint("heir-", r.step)
	protocol := s.Args[0]
	z, successor := &zombie{Client: c.transactional(name, protocol), name: name}, c.transactional(name, protocol)
	r.w.Cleanup(func() { z.Close(); successor.Close() })
	if c.commit(ctx, z.Client, name+"-before") != nil {
		z.Close()
		return errNothingToDo
	}
	defer context.AfterFunc(ctx, successor.Close)()
	if _, _, err := successor.ProducerID(ctx); err != nil {
		return errNothingToDo
	}
	z.fenced = time.Now()
	rnd := rand.New(rand.NewPCG(r.seed, uint64(r.step)))
	z.startSuccessor = func() { c.producers.Go(func() { c.transact(c.lifetime, name, protocol, successor, rnd) }) }
	if s.Args[1] == "writing" {
		if c.commit(ctx, successor, name+"-after") != nil {
			return errNothingToDo
		}
		z.successorCommitted = time.Now()
		z.startSuccessor()
		z.startSuccessor = nil
	}
	c.zombies = append(c.zombies, z)
	return nil
}

// staysFenced reports whether the producer z must still be fenced after the loss l. zero_loss guarantees that if it protects transactions.
// Otherwise the successor must have committed a record that the verdict or the report has guaranteed to be copied.
//
// A cluster that came back empty and was left by a planned switch is an exception. The switch transfers the coordinator's state, and an
// empty coordinator has fenced nobody.
func (r *run) staysFenced(z *zombie, l *loss) bool {
	over := !l.closedAt.IsZero() && l.closedAt.Before(z.fenced)
	if l.servedEmpty {
		return over || l.movedAt.Before(z.fenced)
	}
	switch {
	case over:
		return true // The loss was over before the producer was fenced.
	case slices.Contains(l.unaffected, ordersTopic):
		return true // The producer's wave was on the other cluster.
	case r.Has("txn") && r.newAuditor(nil).txnsGuaranteed(l):
		return true // zero_loss has guaranteed that transactions are whole.
	}
	// The successor must have committed before the time up to which no record may be missing.
	return !z.successorCommitted.IsZero() && z.successorCommitted.Before(l.safeUntil)
}

// haunt wakes the fenced producers, and checks that they can't commit. Their successors then continue, and fail if a fenced producer has
// taken its transactional id back.
func (r *run) haunt(ctx context.Context, _ plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	err := errNothingToDo
	for _, z := range r.workload.zombies {
		if slices.ContainsFunc(r.losses, func(l *loss) bool { return !r.staysFenced(z, l) }) {
			continue
		}
		try, cancel := context.WithTimeout(ctx, 15*time.Second)
		refusal := r.workload.commit(try, z.Client, z.name+"-fenced")
		// After a failover, a producer that is not fenced must also abort once. So only the next transaction shows whether this producer is
		// fenced.
		if refusal != nil && z.EndTransaction(try, kgo.TryAbort) == nil {
			refusal = r.workload.commit(try, z.Client, z.name+"-again")
		}
		cancel()
		if refusal == nil {
			return plot.Faultf("a producer commits although its successor had fenced it",
				"%s was fenced at %s", z.name, formatTime(z.fenced))
		}
		z.Close()
		r.Logf("the predecessor of %s gets %v", z.name, refusal)
		r.observed.abort(z.name+"-fenced.0", z.name+"-fenced.1", z.name+"-again.0", z.name+"-again.1")
		err = nil
		if z.startSuccessor != nil {
			z.startSuccessor()
		}
	}
	r.workload.zombies = nil
	return err
}

// abort marks the writes with the given values as aborted, so that the audit fails if they are visible.
func (j *observations) abort(values ...string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, value := range values {
		if w := j.writes[value]; w != nil {
			w.outcome, w.outcomeAt = aborted, time.Now()
		}
	}
}
