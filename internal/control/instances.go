package control

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Instance is the admin API's description of one Lockstep process that is registered in the ledger. It shows whether the process is alive.
// It also lists the partitions that are blocked until the process acknowledges their new state.
type Instance struct {
	ID      string    `json:"id"`
	Version string    `json:"version,omitempty"`
	Address string    `json:"address,omitempty"`
	Started time.Time `json:"started"`
	Lease   time.Time `json:"lease"`
	Live    bool      `json:"live"`
	Self    bool      `json:"self"`
	// Behind counts the partitions whose state in the ledger the instance has not acknowledged. It is -1 before the instance's first
	// acknowledgement.
	Behind int64 `json:"behind"`
	// Awaited lists up to maxAwaited partitions that wait for the instance's acknowledgement. AwaitedCount counts all such partitions.
	Awaited      []string `json:"awaited,omitempty"`
	AwaitedCount int      `json:"awaited_count"`
}

// maxAwaited limits the length of [Instance.Awaited].
const maxAwaited = 5

// ForgetRequest is an operator's request to remove the ledger's registration of a Lockstep instance that will never run again. Failbacks
// and recoveries then no longer wait for that instance.
type ForgetRequest struct {
	Instance string `json:"instance"`
}

// Instances returns the registered instances, sorted by id. A partition in LOG_ALIGNMENT or ULE_RECOVERY can't go on until the instances
// have acknowledged its new state. So each result also lists the partitions for which that instance's acknowledgement is missing.
func (s *Service) Instances() []Instance {
	all := s.o.View.Instances()
	parts := s.o.View.All()
	out := make([]Instance, 0, len(all))
	for _, i := range all {
		x := Instance{
			ID: i.ID, Version: i.Version, Address: i.Address, Started: i.Started, Lease: i.Lease,
			Live: s.o.Now().Before(i.Lease), Self: i.ID == s.o.ID, Behind: -1,
		}
		if len(i.Applied) == ledger.Partitions {
			x.Behind = 0
		}
		for _, p := range parts {
			if p.Record == nil {
				continue
			}
			if x.Behind >= 0 && i.Applied[ledger.PartitionOf(p.Topic, p.Partition)] <= p.RecordOffset {
				x.Behind++
			}
			if len(s.WaitingFor(p, []*ledger.Instance{i})) == 0 {
				continue
			}
			x.AwaitedCount++
			if len(x.Awaited) < maxAwaited {
				x.Awaited = append(x.Awaited, ledger.PartitionKey(p.Topic, p.Partition))
			}
		}
		out = append(out, x)
	}
	return out
}

// Forget removes an instance's registration from the ledger, so that log alignments and recoveries no longer wait for the instance. Forget
// refuses if the instance may still be serving clients. Such an instance would keep showing records that the other instances have
// truncated.
func (s *Service) Forget(ctx context.Context, r ForgetRequest) (*Instance, error) {
	if r.Instance == "" {
		return nil, Error{Kind: BadRequest, Cause: "no instance is named"}.Advise("%s lists them", problem.Run("instances"))
	}
	if err := s.awaitLedger(ctx); err != nil {
		return nil, err
	}
	for _, i := range s.Instances() {
		if i.ID != r.Instance {
			continue
		}
		if over := i.Lease.Add(timing.LateWrite); s.o.Now().Before(over) {
			return nil, &Error{
				Kind: Refused,
				Cause: fmt.Sprintf("instance %s may still serve clients: its lease and their last writes are over at %s",
					i.ID, over.UTC().Format(time.RFC3339)),
				Remedy: "end its process, then run it again after that time",
			}
		}
		if err := s.o.Writer.DeleteInstance(ctx, i.ID); err != nil {
			return nil, ledgerNotWritten(err)
		}
		return &i, nil
	}
	return nil, Error{
		Kind:  NotFound,
		Cause: fmt.Sprintf("there is no instance %q", r.Instance),
	}.Advise("%s lists them", problem.Run("instances"))
}
