package crowd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func (c *Crowd) topic(n int) string { return fmt.Sprintf("%s-%d", c.o.Prefix, n) }

// Topics returns the names of the crowd's topics.
func (c *Crowd) Topics() (names []string) {
	for _, cl := range c.o.Clients {
		names = append(names, c.topic(cl.Topic))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Groups returns the names of the crowd's groups.
func (c *Crowd) Groups() (names []string) {
	for name := range c.history.groups {
		names = append(names, c.o.Prefix+"-"+name)
	}
	return names
}

// Acknowledged returns the number of acknowledged records, as of the last time that the Crowd waited for its clients.
func (c *Crowd) Acknowledged() (n int) {
	for _, p := range c.history.producers {
		n += len(p.acks)
	}
	return n
}

func admin(bootstrap string) (*kadm.Client, error) {
	return kadm.NewOptClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.MetadataMinAge(100*time.Millisecond))
}

// CreateTopics creates the topics with the cluster's default replication factor, and waits until every partition's leader responds.
func (c *Crowd) CreateTopics(ctx context.Context, bootstrap string) error {
	adm, err := admin(bootstrap)
	if err != nil {
		return err
	}
	defer adm.Close()
	adm.SetTimeoutMillis(int32(c.o.WaitLimit.Milliseconds()))
	made, err := adm.CreateTopics(ctx, int32(c.o.Partitions), -1, nil, c.Topics()...)
	err = errors.Join(err, made.Error())
	if err != nil {
		return fmt.Errorf("create the crowd's topics: %w", err)
	}
	return c.awaitStable(ctx, adm)
}

// awaitStable waits until every partition has a leader and no open transaction. The wait is needed because Kafka writes a transaction's
// markers after it has responded to the commit.
func (c *Crowd) awaitStable(ctx context.Context, adm *kadm.Client) error {
	return c.await(ctx, func() (open []string) {
		ends, endsErr := adm.ListEndOffsets(ctx, c.Topics()...)
		stable, stableErr := adm.ListCommittedOffsets(ctx, c.Topics()...)
		if err := errors.Join(endsErr, stableErr, ends.Error(), stable.Error()); err != nil {
			return []string{err.Error()}
		}
		for _, topic := range c.Topics() {
			for p := range int32(c.o.Partitions) {
				if end, ok := ends.Lookup(topic, p); !ok || stable[topic][p].Offset < end.Offset {
					open = append(open, fmt.Sprintf("%s-%d is stable up to %d of %d", topic, p, stable[topic][p].Offset, end.Offset))
				}
			}
		}
		return open
	})
}

// AwaitCommits waits until every group has committed offsets past all records that are acknowledged now. Only consumers that are members of
// their groups can make these commits. From then on, it is a fault if a group gets one of these records again.
func (c *Crowd) AwaitCommits(ctx context.Context, bootstrap string) error {
	adm, err := admin(bootstrap)
	if err != nil {
		return err
	}
	defer adm.Close()
	ends := map[int]map[int32]int64{} // by topic and partition
	for _, p := range c.history.producers {
		if ends[p.Topic] == nil {
			ends[p.Topic] = map[int32]int64{}
		}
		for _, a := range p.acks {
			ends[p.Topic][a.partition] = max(ends[p.Topic][a.partition], a.offset+1)
		}
	}
	err = c.await(ctx, func() (open []string) {
		all := adm.FetchManyOffsets(ctx, c.Groups()...)
		for name, g := range c.history.groups {
			for p, end := range ends[g.topic] {
				if o, _ := all[c.o.Prefix+"-"+name].Fetched.Lookup(c.topic(g.topic), p); o.At < end {
					open = append(open, fmt.Sprintf("%s has committed %d of %d in partition %d", g.name, o.At, end, p))
				}
			}
		}
		return open
	})
	if err != nil {
		return err
	}
	for _, g := range c.history.groups {
		g.committed, g.confirmed = ends[g.topic], time.Now().UnixMilli()
	}
	return nil
}

// Verify pauses the producers, and reads the topics through bootstrap. It gives the consumers time to read the topics too. Then it compares
// the topics' records with all events that the clients have reported.
func (c *Crowd) Verify(ctx context.Context, bootstrap string) (Result, error) {
	if err := c.Pause(ctx); err != nil {
		return Result{}, err
	}
	log, err := c.read(ctx, bootstrap)
	if err != nil {
		return Result{}, err
	}
	err = c.await(ctx, func() []string { return c.history.skipped(log) })
	if err != nil && !errors.Is(err, errStuck) { // the result lists the records that a group skipped
		return Result{}, err
	}
	return c.history.verify(log), nil
}

func (c *Crowd) read(ctx context.Context, bootstrap string) (log []record, err error) {
	adm, err := admin(bootstrap)
	if err != nil {
		return nil, err
	}
	defer adm.Close()
	if err := c.awaitStable(ctx, adm); err != nil {
		return nil, err
	}
	for _, topic := range c.Topics() {
		for p := range int32(c.o.Partitions) {
			recs, err := oracle.Dump(ctx, bootstrap, topic, p, oracle.ReadCommitted)
			if err != nil {
				return nil, err
			}
			for _, rec := range recs {
				r, _, err := c.history.parse(fmt.Sprintf("%s %d %d", rec.Value, p, rec.Offset))
				if err != nil {
					return nil, fmt.Errorf("%s: %w", topic, err)
				}
				log = append(log, r)
			}
		}
	}
	return log, nil
}
