package twin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Clusters holds the addresses of the three clusters that a test run needs: the mirror's source, its destination, and a plain cluster
// without Lockstep as the reference. Each cluster must have one broker, the same defaults, and no topics or groups.
type Clusters struct {
	// Old is the mirror's source, and New its destination. Plain has no Lockstep.
	Old, New, Plain string
	// Broker is the id of the only broker, which is the same in all three clusters.
	Broker int

	real bool // The brokers are real, so some requests take effect only after their response.
}

// startFakes starts three kfake clusters in this process. They are closed when the test ends.
func startFakes(t testing.TB) (c Clusters) {
	t.Helper()
	for id, address := range map[string]*string{"old": &c.Old, "new": &c.New, "plain": &c.Plain} {
		f, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID(id))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(f.Close)
		*address = f.ListenAddrs()[0]
	}
	return c
}

// wipe deletes all topics and groups, the ledgers too, so that the next history can use the same clusters.
func (c Clusters) wipe(ctx context.Context) error {
	for _, address := range []string{c.Old, c.New, c.Plain} {
		cl, err := kgo.NewClient(kgo.SeedBrokers(address))
		if err != nil {
			return err
		}
		err = poll(ctx, func() error { return wipe(ctx, cl, address) })
		cl.Close()
		if err != nil {
			return fmt.Errorf("wipe %s: %w", address, err)
		}
	}
	return nil
}

// wipe deletes one cluster's topics and groups. It returns nil only if it found nothing to delete, so the caller must repeat the call.
func wipe(ctx context.Context, cl *kgo.Client, address string) error {
	adm, raw := kadm.NewClient(cl), &client{address: address}
	defer raw.close()
	all, err := raw.topics(ctx) // kadm would return cached metadata.
	if err != nil {
		return err
	}
	var topics []string
	for name, t := range all {
		if !t.IsInternal {
			topics = append(topics, name)
		}
	}
	groups, err := adm.DescribeGroups(ctx)
	if err != nil {
		return err
	}
	for name, g := range groups {
		// A killed instance is a static member, and would keep its ledger partitions until its session timeout.
		for _, m := range g.Members {
			if m.InstanceID != nil {
				if _, err := adm.LeaveGroup(ctx, kadm.LeaveGroup(name).InstanceIDs(*m.InstanceID)); err != nil && !errors.Is(err, kerr.UnknownMemberID) {
					return err
				}
			}
		}
	}
	if _, err := adm.DeleteGroups(ctx, groups.Names()...); err != nil {
		return err
	}
	if _, err := adm.DeleteTopics(ctx, topics...); err != nil {
		return err
	}
	if left := slices.Concat(topics, groups.Names()); len(left) > 0 {
		return fmt.Errorf("it still has %s", strings.Join(left, ", "))
	}
	return nil
}
