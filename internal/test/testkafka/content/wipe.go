package content

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// Wipe deletes a cluster's groups, and all topics except Kafka's internal topics. If a group still has members that died without leaving,
// Wipe waits until they time out. Transactional ids, ACLs and the brokers' configs are not deleted.
func Wipe(ctx context.Context, bootstrap string) error {
	return await.Poll{Every: 100 * time.Millisecond, Limit: 20 * time.Second}.For(ctx, func(ctx context.Context) error {
		adm, err := kadm.NewOptClient(kgo.SeedBrokers(seeds(bootstrap)...)) // a new client has no cached metadata
		if err != nil {
			return await.Permanent(err)
		}
		defer adm.Close()
		listed, topicsErr := adm.ListTopics(ctx)
		groups, groupsErr := adm.ListGroups(ctx)
		topics := listed.Names()
		if err := errors.Join(topicsErr, groupsErr); err != nil || len(topics)+len(groups) == 0 {
			return err
		}
		_, topicsErr = adm.DeleteTopics(ctx, topics...)
		_, groupsErr = adm.DeleteGroups(ctx, groups.Groups()...)
		return errors.Join(fmt.Errorf("content: these are left: %v", slices.Concat(topics, groups.Groups())), topicsErr, groupsErr)
	})
}
