package ledger

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// primeTimeout bounds how long a broker that hangs can delay the first Acquire.
const primeTimeout = 500 * time.Millisecond

// Prepare does ahead what the first [Writer.Acquire] would have to do. It writes nothing.
func (w *Writer) Prepare(ctx context.Context) { w.primed.Do(ctx, func() { w.prime(ctx) }) }

// prime looks up the leaders and coordinators of all ledger partitions in two
// requests. A starting instance acquires all partitions at once, and mirrors
// nothing while a broker answers a hundred single look-ups one by one. Whatever
// fails here is looked up again when it is needed.
func (w *Writer) prime(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, primeTimeout)
	defer cancel()
	_, _ = w.leader(ctx, 0)
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorType = 1
	partitions := make(map[string]int32, Partitions)
	for n := range int32(Partitions) {
		partitions[txnID(n)] = n
		req.CoordinatorKeys = append(req.CoordinatorKeys, txnID(n))
	}
	resp, err := req.RequestWith(ctx, w.cl) // kgo splits it for brokers before 3.0
	if err != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range resp.Coordinators {
		if n, ok := partitions[c.Key]; ok && c.ErrorCode == 0 {
			w.coordinators[n] = w.lanes.to(c.Host, c.Port)
		}
	}
}
