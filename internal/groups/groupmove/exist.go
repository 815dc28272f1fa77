package groupmove

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Exist reports for each of some groups, of any type, whether a cluster has the group. A group that could not be checked is missing from
// the result, and the error says why. Only the group's coordinator has to respond. But if Lockstep lacks the right to look up the
// coordinator, all brokers have to respond.
func Exist(ctx context.Context, cl *kgo.Client, groups []string) (_ map[string]bool, failed error) {
	const unknownBroker = -1
	at := map[int32][]string{}
	for _, c := range kadm.NewClient(cl).FindGroupCoordinators(ctx, groups...).Sorted() {
		switch {
		case c.Err == nil:
			at[c.NodeID] = append(at[c.NodeID], c.Name)
		case errors.Is(c.Err, kerr.GroupAuthorizationFailed):
			at[unknownBroker] = append(at[unknownBroker], c.Name)
		default:
			failed = c.Err
		}
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	exist := map[string]bool{}
	for _, broker := range slices.Sorted(maps.Keys(at)) {
		all.Go(func() {
			var listed map[string]bool
			var err error
			if broker == unknownBroker {
				listed, err = listGroups(ctx, cl)
			} else {
				listed, err = listAtCoordinator(ctx, cl.Broker(int(broker)), at[broker])
			}
			mu.Lock()
			defer mu.Unlock()
			failed = cmp.Or(failed, err)
			for _, group := range at[broker] {
				if listed[group] || err == nil {
					exist[group] = listed[group]
				}
			}
		})
	}
	all.Wait()
	return exist, failed
}

// listAtCoordinator lists a broker's groups. Before and after the listing, it checks that the broker is the coordinator of the given
// groups. The reason is that while a partition of the offsets topic moves to another broker, ListGroups omits that partition's groups
// without an error.
func listAtCoordinator(ctx context.Context, broker kmsg.Requestor, groups []string) (map[string]bool, error) {
	if err := checkCoordinator(ctx, broker, groups); err != nil {
		return nil, err
	}
	listed, err := listGroups(ctx, broker)
	return listed, cmp.Or(err, checkCoordinator(ctx, broker, groups))
}

func listGroups(ctx context.Context, to kmsg.Requestor) (map[string]bool, error) {
	r, err := kmsg.NewPtrListGroupsRequest().RequestWith(ctx, to)
	if err != nil {
		return nil, err
	}
	listed := map[string]bool{}
	for _, g := range r.Groups {
		listed[g.Group] = true
	}
	return listed, kerr.ErrorForCode(r.ErrorCode)
}

func checkCoordinator(ctx context.Context, broker kmsg.Requestor, groups []string) error {
	r, err := (&kmsg.DescribeGroupsRequest{Groups: groups}).RequestWith(ctx, broker)
	for i := 0; err == nil && i < len(r.Groups); i++ {
		if code := r.Groups[i].ErrorCode; code != kerr.GroupIDNotFound.Code {
			// GROUP_ID_NOT_FOUND passes the check, because only the group's coordinator returns it. The error doesn't show whether the
			// group exists: DescribeGroups also returns it for an existing group that is not a classic group.
			err = kerr.ErrorForCode(code)
		}
	}
	return err
}
