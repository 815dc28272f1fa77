//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// commitGroups lets groups come into being with an offset each.
func (s *standbyLife) commitGroups(groups []string) lifeStep {
	return func() lifeEvent {
		var offsets kadm.Offsets
		offsets.AddOffset(workloadTopic, 0, 1, -1)
		event := lifeEvent{kind: "groups come", detail: groups[0] + " and more", copied: s.expectOffsets(groups, 1)}
		return s.change(event, func(adm *kadm.Client, _ bool) (err error) {
			for _, group := range groups {
				err = cmp.Or(err, adm.CommitAllOffsets(s.ctx, group, offsets))
			}
			return err
		})
	}
}

func (s *standbyLife) deleteGroups(groups []string) lifeStep {
	return func() lifeEvent {
		event := lifeEvent{kind: "groups deleted", detail: groups[0] + " and more", copied: s.expectOffsets(groups, 0)}
		return s.change(event, func(adm *kadm.Client, throughFront bool) error {
			s.deletions.groups = append(s.deletions.groups, groups...)
			s.noteDeletion(throughFront, "offsets", groups...)
			deleted, err := adm.DeleteGroups(s.ctx, groups...)
			return cmp.Or(err, deleted.Error())
		})
	}
}

// expectOffsets adds and returns the fact that each group has so many committed offsets.
func (s *standbyLife) expectOffsets(groups []string, want int) lifeFact {
	s.facts["groups "+groups[0]] = func(ctx context.Context, cl *kgo.Client) error {
		for group, got := range kadm.NewClient(cl).FetchManyOffsets(ctx, groups...) {
			if n := len(got.Fetched[workloadTopic]); got.Err != nil || n != want {
				return cmp.Or(got.Err, fmt.Errorf("group %s has %d offsets instead of %d", group, n, want))
			}
		}
		return nil
	}
	return s.facts["groups "+groups[0]]
}

// partnerACL lets a user use the group of the same name, which no client of the test does.
func partnerACL(partner string) *kadm.ACLBuilder {
	return kadm.NewACLs().Groups(partner).ResourcePatternType(kadm.ACLPatternLiteral).
		Allow("User:" + partner).AllowHosts("*").Operations(kadm.OpRead)
}

func (s *standbyLife) grant(partner string) lifeStep {
	return func() lifeEvent {
		return s.change(lifeEvent{kind: "ACL added", detail: partner, copied: s.expectACLs(partner, 1)}, func(adm *kadm.Client, _ bool) error {
			created, err := adm.CreateACLs(s.ctx, partnerACL(partner))
			if err != nil {
				return err
			}
			return created[0].Err
		})
	}
}

func (s *standbyLife) revoke(partner string) lifeStep {
	return func() lifeEvent {
		event := lifeEvent{kind: "ACL deleted", detail: partner, copied: s.expectACLs(partner, 0)}
		return s.change(event, func(adm *kadm.Client, throughFront bool) error {
			s.noteDeletion(throughFront, "acl", partner)
			deleted, err := adm.DeleteACLs(s.ctx, partnerACL(partner))
			if err != nil {
				return err
			}
			return deleted[0].Err
		})
	}
}

func (s *standbyLife) expectACLs(partner string, want int) lifeFact {
	s.facts["ACL "+partner] = func(ctx context.Context, cl *kgo.Client) error {
		got, err := kadm.NewClient(cl).DescribeACLs(ctx, partnerACL(partner))
		if err != nil {
			return err
		}
		return cmp.Or(got[0].Err, await.Unless(len(got[0].Described) == want, "%s has %d ACLs", partner, len(got[0].Described)))
	}
	return s.facts["ACL "+partner]
}

func (s *standbyLife) setQuota(partner string) lifeStep {
	return func() lifeEvent {
		return s.change(lifeEvent{kind: "quota set", detail: partner, copied: s.expectQuotas(partner, 1)}, func(adm *kadm.Client, _ bool) error {
			return s.alterQuota(adm, partner, kadm.AlterClientQuotaOp{Key: "producer_byte_rate", Value: 1 << 20})
		})
	}
}

func (s *standbyLife) removeQuota(partner string) lifeStep {
	return func() lifeEvent {
		event := lifeEvent{kind: "quota deleted", detail: partner, copied: s.expectQuotas(partner, 0)}
		return s.change(event, func(adm *kadm.Client, throughFront bool) error {
			s.noteDeletion(throughFront, "quotas", partner)
			return s.alterQuota(adm, partner, kadm.AlterClientQuotaOp{Key: "producer_byte_rate", Remove: true})
		})
	}
}

func (s *standbyLife) alterQuota(adm *kadm.Client, client string, op kadm.AlterClientQuotaOp) error {
	entity := kadm.ClientQuotaEntity{{Type: "client-id", Name: &client}}
	altered, err := adm.AlterClientQuotas(s.ctx, []kadm.AlterClientQuotaEntry{{Entity: entity, Ops: []kadm.AlterClientQuotaOp{op}}})
	if err != nil {
		return err
	}
	return altered[0].Err
}

func (s *standbyLife) expectQuotas(client string, want int) lifeFact {
	s.facts["quota "+client] = func(ctx context.Context, cl *kgo.Client) error {
		got, err := kadm.NewClient(cl).DescribeClientQuotas(ctx, true, []kadm.DescribeClientQuotaComponent{{Type: "client-id", MatchName: &client}})
		return cmp.Or(err, await.Unless(len(got) == want, "%s has %d quotas", client, len(got)))
	}
	return s.facts["quota "+client]
}

// throwAwayClients runs clients with ids that never return. Each writes a record and reads one.
func (s *standbyLife) throwAwayClients() lifeEvent {
	const clients = 40
	var running errgroup.Group
	running.SetLimit(4)
	for range clients {
		id := fmt.Sprintf("cron-%016x", s.random.Uint64())
		cl := s.atFront(kgo.ClientID(id), kgo.ConsumeTopics(purgedTopic))
		running.Go(func() error {
			defer cl.Close()
			err := cl.ProduceSync(s.ctx, &kgo.Record{Topic: purgedTopic, Value: []byte(id)}).FirstErr()
			return cmp.Or(err, cl.PollRecords(s.ctx, 1).Err())
		})
	}
	require.NoError(s, running.Wait())
	return lifeEvent{kind: "throw-away clients", detail: fmt.Sprint(clients), limit: afterFront}
}

// transactions runs a job that aborts one transaction and commits the next.
func (s *standbyLife) transactions() lifeEvent {
	cl := s.atFront(kgo.TransactionalID("nightly"))
	defer cl.Close()
	for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		require.NoError(s, cl.BeginTransaction())
		require.NoError(s, cl.ProduceSync(s.ctx, &kgo.Record{Topic: purgedTopic, Value: []byte("nightly")}).FirstErr())
		require.NoError(s, cl.EndTransaction(s.ctx, end))
	}
	return lifeEvent{kind: "transactions", detail: purgedTopic, limit: afterFront}
}
