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

// zombie is a transactional producer that has hung until a successor has taken its id. Its client knows nothing of that.
type zombie struct {
	*kgo.Client
	name string
	// fenced is when the successor had the id, and traced when it had committed. That is zero for a silent one.
	fenced, traced time.Time
	startHeir      func() // nil once the successor is at work
}

// commit writes one transaction to both partitions, and gives up when ctx ends. The client can't be used after that.
func (c *crowd) commit(ctx context.Context, cl *kgo.Client, name string) error {
	defer context.AfterFunc(ctx, cl.Close)()
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, c.journal.send(ordersTopic, p, fmt.Sprint(name, ".", p)))
	}
	err := cl.ProduceSync(ctx, records...).FirstErr()
	if err == nil {
		err = cl.EndTransaction(ctx, kgo.TryCommit)
	}
	if err == nil {
		c.journal.tell(acknowledged, records...)
	}
	return err
}

// fence lets a producer commit once, and then gives its transactional id to a successor. A silent one writes nothing before
// the step haunt.
func (r *run) fence(ctx context.Context, s plot.Step) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // a fault may be in the way
	defer cancel()
	c := r.crowd
	name := fmt.Sprint("heir-", r.step)
	protocol := s.Args[0]
	z, heir := &zombie{Client: c.transactional(name, protocol), name: name}, c.transactional(name, protocol)
	r.w.Cleanup(func() { z.Close(); heir.Close() })
	if c.commit(ctx, z.Client, name+"-before") != nil {
		z.Close()
		return errIdle
	}
	defer context.AfterFunc(ctx, heir.Close)()
	if _, _, err := heir.ProducerID(ctx); err != nil {
		return errIdle
	}
	z.fenced = time.Now()
	rnd := rand.New(rand.NewPCG(r.seed, uint64(r.step)))
	z.startHeir = func() { c.producers.Go(func() { c.transact(c.life, name, protocol, heir, rnd) }) }
	if s.Args[1] == "writing" {
		if c.commit(ctx, heir, name+"-after") != nil {
			return errIdle
		}
		z.traced = time.Now()
		z.startHeir()
		z.startHeir = nil
	}
	c.zombies = append(c.zombies, z)
	return nil
}

// staysFenced reports whether a producer must have stayed fenced through a loss. zero_loss promises that with transactions. Without
// them it takes a record of the successor that verdict or report has counted on. But a planned switch hands over what the coordinator
// knows, and an empty one has fenced nobody.
func (r *run) staysFenced(z *zombie, l *loss) bool {
	over := !l.until.IsZero() && l.until.Before(z.fenced)
	if l.served {
		return over || l.left.Before(z.fenced)
	}
	switch {
	case over:
		return true // The loss was over before the producer was fenced.
	case slices.Contains(l.spared, ordersTopic):
		return true // The producer's wave was on the other cluster.
	case r.Has("txn") && r.newAuditor(nil).exactThrough(l):
		return true // zero_loss has promised that transactions are whole.
	}
	// The successor has committed before the time up to which nothing may be missing.
	return !z.traced.IsZero() && z.traced.Before(l.since)
}

// haunt wakes the producers that were fenced. Their successors then go on, which fails if one has lost its id to them.
func (r *run) haunt(ctx context.Context, _ plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	err := errIdle
	for _, z := range r.crowd.zombies {
		if slices.ContainsFunc(r.losses, func(l *loss) bool { return !r.staysFenced(z, l) }) {
			continue
		}
		try, cancel := context.WithTimeout(ctx, 15*time.Second)
		refusal := r.crowd.commit(try, z.Client, z.name+"-fenced")
		// After a failover a living producer must abort once too, so only the next transaction tells the two apart.
		if refusal != nil && z.EndTransaction(try, kgo.TryAbort) == nil {
			refusal = r.crowd.commit(try, z.Client, z.name+"-again")
		}
		cancel()
		if refusal == nil {
			return plot.Faultf("a producer commits although its successor had fenced it", "%s was fenced at %s", z.name, clock(z.fenced))
		}
		z.Close()
		r.Note("the predecessor of %s gets %v", z.name, refusal)
		r.journal.abort(z.name+"-fenced.0", z.name+"-fenced.1", z.name+"-again.0", z.name+"-again.1")
		err = nil
		if z.startHeir != nil {
			z.startHeir()
		}
	}
	r.crowd.zombies = nil
	return err
}

// abort notes that records must never show.
func (j *journal) abort(values ...string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, value := range values {
		if w := j.writes[value]; w != nil {
			w.fate, w.told = aborted, time.Now()
		}
	}
}
