package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
)

// These peers show what the two parts of a switch cost the clients without Lockstep: new leaders, and a new coordinator that
// knows no member.
const (
	election  = "an election, without Lockstep"
	rebalance = "a rebalance, without Lockstep"
)

// byRebalance leaves the clients on one cluster, and removes all members from their groups.
func (m *moving) byRebalance(ctx context.Context) ([]report.Sample, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(m.l.Source.Seeds()...))
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	at, groups := m.l.Source.Bootstrap(), m.crowd.Groups()
	if err := m.warm(ctx, at); err != nil {
		return nil, err
	}
	for i := range m.times {
		m.crowd.BeginMove()
		members, err := groupmove.RemoveReaders(ctx, cl, func(group string) bool {
			return slices.Contains(groups, group)
		}, func(string) bool { return true })
		if err == nil && members < len(groups) {
			err = fmt.Errorf("only %d members of %d groups were removed", members, len(groups))
		}
		// A consumer reads on until its next heartbeat. Only a new commit shows that it has joined again.
		if err == nil {
			err = m.crowd.AwaitProgress(ctx)
		}
		if err == nil {
			err = m.crowd.AwaitCommits(ctx, at)
		}
		if err != nil {
			return nil, fmt.Errorf("rebalance %d: %w", i+1, err)
		}
		m.l.Logf("rebalance %d of %d: %v", i+1, m.times, m.crowd.LatestMove())
	}
	samples, _, err := m.judge(ctx, at)
	return samples, err
}

// byElection leaves the clients on one cluster, and moves every partition to its other replica.
func (m *moving) byElection(ctx context.Context) ([]report.Sample, error) {
	adm, err := lab.Admin(m.l.Source)
	if err != nil {
		return nil, err
	}
	defer adm.Close()
	adm.SetTimeoutMillis(int32(switchPatience.Milliseconds()))
	at := m.l.Source.Bootstrap()
	if _, err := m.assign(ctx, adm, func(leader, other int32) []int32 { return []int32{leader, other} }); err != nil {
		return nil, err
	}
	if err := m.warm(ctx, at); err != nil {
		return nil, err
	}
	for i := range m.times {
		all, err := m.assign(ctx, adm, func(leader, other int32) []int32 { return []int32{other, leader} })
		if err != nil {
			return nil, err
		}
		m.crowd.BeginMove()
		err = elect(ctx, adm, all)
		if err == nil {
			err = m.crowd.AwaitProgress(ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("election %d: %w", i+1, err)
		}
		m.l.Logf("election %d of %d: %v", i+1, m.times, m.crowd.LatestMove())
	}
	samples, _, err := m.judge(ctx, at)
	return samples, err
}

// assign gives each partition two replicas in some order, which elects nobody, and waits until both are in sync.
func (m *moving) assign(ctx context.Context, adm *kadm.Client, order func(leader, other int32) []int32) (kadm.TopicsSet, error) {
	ctx, cancel := context.WithTimeout(ctx, switchPatience)
	defer cancel()
	for asked := false; ; asked = true {
		meta, err := adm.Metadata(ctx, m.crowd.Topics()...)
		err = errors.Join(err, meta.Topics.Error())
		if err != nil {
			return nil, err
		}
		var req kadm.AlterPartitionAssignmentsReq
		brokers, done := meta.Brokers.NodeIDs(), true
		meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
			other := brokers[(slices.Index(brokers, p.Leader)+1)%len(brokers)]
			if i := slices.IndexFunc(p.Replicas, func(id int32) bool { return id != p.Leader }); i >= 0 {
				other = p.Replicas[i]
			}
			want := order(p.Leader, other)
			req.Assign(p.Topic, p.Partition, want)
			done = done && slices.Equal(p.Replicas, want) && len(p.ISR) == len(want)
		})
		if done {
			return meta.Topics.TopicsSet(), nil
		}
		if !asked {
			got, err := adm.AlterPartitionAssignments(ctx, req)
			err = errors.Join(err, got.Error())
			if err != nil {
				return nil, fmt.Errorf("assign the replicas: %w", err)
			}
		}
		if err := lab.Sleep(ctx, time.Second); err != nil {
			return nil, fmt.Errorf("wait for the replicas: %w", err)
		}
	}
}

func elect(ctx context.Context, adm *kadm.Client, all kadm.TopicsSet) error {
	results, err := adm.ElectLeaders(ctx, kadm.ElectPreferredReplica, all)
	for _, topic := range results {
		for _, p := range topic {
			if p.Err != nil && !errors.Is(p.Err, kerr.ElectionNotNeeded) { // the controller balances leaders by itself too
				return fmt.Errorf("%s-%d: %w", p.Topic, p.Partition, p.Err)
			}
		}
	}
	return err
}
