package twin

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// setACL returns an action that gives a user the right to read all topics, or takes it away.
func setACL(user string, allowed bool) action {
	rule := kmsg.CreateACLsRequestCreation{
		ResourceType:        kmsg.ACLResourceTypeTopic,
		ResourceName:        "t",
		ResourcePatternType: kmsg.ACLResourcePatternTypePrefixed,
		Principal:           "User:" + user,
		Host:                "*",
		Operation:           kmsg.ACLOperationRead,
		PermissionType:      kmsg.ACLPermissionTypeAllow,
	}
	return func(ctx context.Context, c *client) error {
		if allowed {
			req := &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{rule}}
			_, err := request(ctx, c, req, 3, func(r *kmsg.CreateACLsResponse) []int16 { return []int16{r.Results[0].ErrorCode} })
			return err
		}
		req := &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{
			ResourceType:        rule.ResourceType,
			ResourcePatternType: rule.ResourcePatternType,
			Principal:           &rule.Principal,
			Operation:           rule.Operation,
			PermissionType:      rule.PermissionType,
		}}}
		_, err := request(ctx, c, req, 3, func(r *kmsg.DeleteACLsResponse) []int16 { return []int16{r.Results[0].ErrorCode} })
		return err
	}
}

// setQuota returns an action that limits a user's writes to some MB/s. With 0, it removes the limit.
func setQuota(user string, megabytes int) action {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
			Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: &user}},
			Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: float64(megabytes) * 1e6, Remove: megabytes == 0}},
		}}}
		_, err := request(ctx, c, req, 1, func(r *kmsg.AlterClientQuotasResponse) []int16 { return []int16{r.Entries[0].ErrorCode} })
		return err
	}
}

// rights returns a line for each ACL and quota of the cluster, in order.
func (c *client) rights(ctx context.Context) (lines []string, _ error) {
	anyRule := &kmsg.DescribeACLsRequest{
		ResourceType:        kmsg.ACLResourceTypeAny,
		ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation:           kmsg.ACLOperationAny,
		PermissionType:      kmsg.ACLPermissionTypeAny,
	}
	rules, err := request(ctx, c, anyRule, 3, func(r *kmsg.DescribeACLsResponse) []int16 { return []int16{r.ErrorCode} })
	if err != nil {
		return nil, err
	}
	for _, r := range rules.Resources {
		for _, a := range r.ACLs {
			lines = append(lines, fmt.Sprint(a.Principal, " may ", a.Operation, " ", r.ResourceName))
		}
	}
	quotas, err := request(ctx, c, &kmsg.DescribeClientQuotasRequest{}, 1, func(r *kmsg.DescribeClientQuotasResponse) []int16 {
		return []int16{r.ErrorCode}
	})
	if err != nil {
		return nil, err
	}
	for _, e := range quotas.Entries {
		for _, v := range e.Values {
			lines = append(lines, fmt.Sprint(*e.Entity[0].Name, " has ", v.Key, "=", v.Value))
		}
	}
	slices.Sort(lines)
	return lines, nil
}
