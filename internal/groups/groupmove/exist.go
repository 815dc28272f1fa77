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

// Exist says for some groups of any type whether a cluster has them. Its error is about those that it leaves out. Only a group's
// coordinator must answer, unless Lockstep may not ask which broker that is.
func Exist(ctx context.Context, cl *kgo.Client, groups []string) (_ map[string]bool, failed error) {
	const untold = -1
	at := map[int32][]string{}
	for _, c := range kadm.NewClient(cl).FindGroupCoordinators(ctx, groups...).Sorted() {
		switch {
		case c.Err == nil:
			at[c.NodeID] = append(at[c.NodeID], c.Name)
		case errors.Is(c.Err, kerr.GroupAuthorizationFailed):
			at[untold] = append(at[untold], c.Name)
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
			if broker == untold {
				listed, err = listAt(ctx, cl)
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

// listAtCoordinator asks before and after the list whether the broker has the groups' partitions. While one changes hands, a
// list lacks its groups without any error.
func listAtCoordinator(ctx context.Context, broker kmsg.Requestor, groups []string) (map[string]bool, error) {
	if err := coordinates(ctx, broker, groups); err != nil {
		return nil, err
	}
	listed, err := listAt(ctx, broker)
	return listed, cmp.Or(err, coordinates(ctx, broker, groups))
}

func listAt(ctx context.Context, to kmsg.Requestor) (map[string]bool, error) {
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

func coordinates(ctx context.Context, broker kmsg.Requestor, groups []string) error {
	r, err := (&kmsg.DescribeGroupsRequest{Groups: groups}).RequestWith(ctx, broker)
	for i := 0; err == nil && i < len(r.Groups); i++ {
		if code := r.Groups[i].ErrorCode; code != kerr.GroupIDNotFound.Code { // it says that of a group of a newer type too
			err = kerr.ErrorForCode(code)
		}
	}
	return err
}
