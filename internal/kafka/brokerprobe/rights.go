package brokerprobe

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

// Group checks that the user has Read on a group, which joining and committing require. It sends a heartbeat for an unknown member, which
// requires the same right.
func Group(ctx context.Context, cl kmsg.Requestor, group string) error {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = group
	req.MemberID = "lockstep-check"
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	return probeError(err, "offsets.topic.replication.factor")
}

// Transaction checks that the user has a transactional producer's rights for a transactional id. It sends EndTxn for a transaction that
// doesn't exist. The id must not be in use by any producer.
func Transaction(ctx context.Context, cl kmsg.Requestor, id string) error {
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = id
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	return probeError(err, "transaction.state.log.replication.factor")
}

// probeError interprets the error of a request that was sent only to test a right. The request names a group member or a transaction that
// doesn't exist, so it always fails. Most error codes show that the request has passed the authorisation, and probeError returns nil for
// them.
func probeError(err error, factor string) error {
	var kafkaErr *kerr.Error
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return err
	case errors.Is(err, kerr.CoordinatorNotAvailable), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no broker coordinates it: is %s at most the number of brokers that are up? %w", factor, err)
	case errors.As(err, &kafkaErr):
		return nil
	}
	return err
}

// MissingRights lists the wanted operations that the user may not perform on a topic. The caller must have requested the topic's authorised
// operations, with ask.MetadataQuery.Rights or kadm.WithAuthorizedOps. If the broker has not reported them, the result is "".
func MissingRights(t kadm.TopicDetail, want ...kadm.ACLOperation) string {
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
