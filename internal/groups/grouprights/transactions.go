package grouprights

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// HidesTransactions reports whether the user might lack the right to describe some transactional ids. ListTransactions silently omits such
// ids.
func HidesTransactions(ctx context.Context, cl *kgo.Client) bool {
	hidden, err := ProbeTransactions(ctx, cl)
	return hidden || err != nil
}

// ProbeTransactions is like [HidesTransactions], but returns an error if no broker gives a usable response.
func ProbeTransactions(ctx context.Context, cl *kgo.Client) (hidden bool, err error) {
	brokers := cl.DiscoveredBrokers()
	if len(brokers) == 0 {
		brokers = cl.SeedBrokers()
	}
	// The request can go to any broker, because a broker checks the Describe permission before it checks whether it is the coordinator.
	// FindCoordinator is avoided, because it would create the transaction state topic.
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{"lockstep-probe"}
	for _, b := range brokers {
		var resp *kmsg.DescribeTransactionsResponse
		resp, err = req.RequestWith(ctx, b)
		if err == nil && len(resp.TransactionStates) == 1 {
			return errors.Is(kerr.ErrorForCode(resp.TransactionStates[0].ErrorCode), kerr.TransactionalIDAuthorizationFailed), nil
		}
	}
	return false, cmp.Or(err, errors.New("no broker describes a transactional id"))
}
