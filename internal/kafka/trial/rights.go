package trial

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Group sends a heartbeat for an unknown member. That needs Read on the group, as joining and committing do.
func Group(ctx context.Context, cl kmsg.Requestor, group string) error {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = group
	req.MemberID = "lockstep-check"
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	return refusal(err, "offsets.topic.replication.factor")
}

// Transaction ends a transaction that doesn't exist, which needs a transactional producer's rights. No producer may
// use the id.
func Transaction(ctx context.Context, cl kmsg.Requestor, id string) error {
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = id
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	return refusal(err, "transaction.state.log.replication.factor")
}

// refusal filters the error of a request that can't succeed. Most of the broker's errors prove that the request was
// authorised, and become nil.
func refusal(err error, factor string) error {
	var answered *kerr.Error
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return err
	case errors.Is(err, kerr.CoordinatorNotAvailable), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no broker coordinates it: is %s at most the number of brokers that are up? %w", factor, err)
	case errors.As(err, &answered):
		return nil
	}
	return err
}

// Lacking lists the wanted operations that the user may not do on a topic. It returns "" if the broker has not said,
// so the topic must have been looked up with kadm.WithAuthorizedOps.
func Lacking(t kadm.TopicDetail, want ...kadm.ACLOperation) string {
	if len(t.AuthorizedOperations) == 0 {
		return ""
	}
	var out []string
	for _, op := range want {
		if !slices.Contains(t.AuthorizedOperations, op) {
			out = append(out, fmt.Sprint(op))
		}
	}
	return strings.Join(out, ", ")
}
