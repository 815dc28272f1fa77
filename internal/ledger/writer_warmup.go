package ledger

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// warmUpTimeout bounds how long a broker that hangs can delay the first Acquire.
const warmUpTimeout = 500 * time.Millisecond

// WarmUp looks up the ledger's leaders and coordinators in advance, which the first [Writer.Acquire] would otherwise do. It writes nothing.
func (w *Writer) WarmUp(ctx context.Context) { w.warmUpOnce.Do(ctx, func() { w.lookUpBrokers(ctx) }) }

// lookUpBrokers looks up the leaders and coordinators of all ledger partitions in two requests. A starting instance acquires all partitions
// at once. It would otherwise mirror nothing until a broker had responded to a hundred single look-ups, one by one. A look-up that fails
// here is repeated when its result is needed.
func (w *Writer) lookUpBrokers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, warmUpTimeout)
	defer cancel()
	_, _ = w.leader(ctx, 0)
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorType = 1
	partitions := make(map[string]int32, Partitions)
	for n := range int32(Partitions) {
		partitions[txnID(n)] = n
		req.CoordinatorKeys = append(req.CoordinatorKeys, txnID(n))
	}
	resp, err := req.RequestWith(ctx, w.cl) // kgo splits the request for brokers before 3.0
	if err != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range resp.Coordinators {
		if n, ok := partitions[c.Key]; ok && c.ErrorCode == 0 {
			w.coordinators[n] = w.conns.poolFor(c.Host, c.Port)
		}
	}
}
