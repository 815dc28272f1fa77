package acls

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// List returns all ACLs of a cluster. unknown is the number of ACLs that were skipped because this release does not know their kind.
func List(ctx context.Context, cl *kgo.Client) (out []ledger.ACL, unknown int, err error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceTypeAny
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation = kmsg.ACLOperationAny
	req.PermissionType = kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = errorWithMessage(resp.ErrorCode, resp.ErrorMessage)
	}
	if err != nil {
		return nil, 0, err
	}
	for _, res := range resp.Resources {
		for _, a := range res.ACLs {
			r := ledger.ACL{
				Resource: res.ResourceType.String(), Name: res.ResourceName, Pattern: res.ResourcePatternType.String(),
				Principal: a.Principal, Host: a.Host, Operation: a.Operation.String(), Permission: a.PermissionType.String(),
			}
			if _, err := parseACL(r); err != nil {
				unknown++
				continue
			}
			out = append(out, r)
		}
	}
	return out, unknown, nil
}

func errorWithMessage(code int16, text *string) error {
	err := kerr.ErrorForCode(code)
	if err != nil && text != nil && *text != "" {
		return fmt.Errorf("%w (%s)", err, problem.Quoted(*text))
	}
	return err
}

// parseACL converts the strings in an ACL, such as its operation, to the protocol's codes.
func parseACL(r ledger.ACL) (c kmsg.CreateACLsRequestCreation, err error) {
	var errs [4]error
	c = kmsg.NewCreateACLsRequestCreation()
	c.ResourceType, errs[0] = kmsg.ParseACLResourceType(r.Resource)
	c.ResourcePatternType, errs[1] = kmsg.ParseACLResourcePatternType(r.Pattern)
	c.Operation, errs[2] = kmsg.ParseACLOperation(r.Operation)
	c.PermissionType, errs[3] = kmsg.ParseACLPermissionType(r.Permission)
	c.ResourceName = r.Name
	c.Principal = r.Principal
	c.Host = r.Host
	for _, v := range []int8{int8(c.ResourceType), int8(c.ResourcePatternType), int8(c.Operation), int8(c.PermissionType)} {
		if v == 0 {
			errs[0] = errors.Join(errs[0], fmt.Errorf("rule %s is of a kind that is not known here", &r))
		}
	}
	return c, errors.Join(errs[:]...)
}

// aclChunk is the maximum number of ACLs in one request. Kafka's controller refuses very large requests.
const aclChunk = 500

// Apply creates the plan's new ACLs, and then removes the obsolete ones. DENYs are created before any ALLOW, and removed after all ALLOWs.
// So a sync that fails halfway never allows a request that both the old and the new ACLs forbid.
func (p *Plan) Apply(ctx context.Context, cl *kgo.Client) error {
	for _, step := range []struct {
		do      func(context.Context, *kgo.Client, []ledger.ACL) error
		rules   []ledger.ACL
		denials bool
	}{{Create, p.Create, true}, {Create, p.Create, false}, {Delete, p.Remove, false}, {Delete, p.Remove, true}} {
		rules := slices.DeleteFunc(slices.Clone(step.rules), func(r ledger.ACL) bool { return isDeny(r) != step.denials })
		if err := step.do(ctx, cl, rules); err != nil {
			return err
		}
	}
	return nil
}

// Create adds ACLs to the destination.
func Create(ctx context.Context, cl *kgo.Client, rules []ledger.ACL) error {
	for part := range slices.Chunk(rules, aclChunk) {
		req := kmsg.NewPtrCreateACLsRequest()
		for _, r := range part {
			c, err := parseACL(r)
			if err != nil {
				return err
			}
			req.Creations = append(req.Creations, c)
		}
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return fmt.Errorf("add ACLs on the destination: %w", err)
		}
		var errs []error
		for i, r := range resp.Results {
			if err := errorWithMessage(r.ErrorCode, r.ErrorMessage); err != nil && len(errs) < 5 && i < len(part) {
				errs = append(errs, fmt.Errorf("add the ACL %s on the destination (needs Alter on the cluster there): %w", &part[i], err))
			}
		}
		if len(errs) > 0 {
			return errors.Join(errs...)
		}
	}
	return nil
}

// Delete removes ACLs from the destination.
func Delete(ctx context.Context, cl *kgo.Client, rules []ledger.ACL) error {
	for part := range slices.Chunk(rules, aclChunk) {
		req := kmsg.NewPtrDeleteACLsRequest()
		for _, r := range part {
			c, err := parseACL(r)
			if err != nil {
				return err
			}
			f := kmsg.NewDeleteACLsRequestFilter()
			f.ResourceType = c.ResourceType
			f.ResourceName = kmsg.StringPtr(r.Name)
			f.ResourcePatternType = c.ResourcePatternType
			f.Principal = kmsg.StringPtr(r.Principal)
			f.Host = kmsg.StringPtr(r.Host)
			f.Operation = c.Operation
			f.PermissionType = c.PermissionType
			req.Filters = append(req.Filters, f)
		}
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return fmt.Errorf("remove ACLs on the destination: %w", err)
		}
		for i, r := range resp.Results {
			if err := errorWithMessage(r.ErrorCode, r.ErrorMessage); err != nil && i < len(part) {
				return fmt.Errorf("remove the ACL %s on the destination (needs Alter on the cluster there): %w", &part[i], err)
			}
		}
	}
	return nil
}
