package groups

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
)

const (
	groupsAFetch      = 100  // groups in one OffsetFetch
	groupsALookup     = 1000 // groups in one FindCoordinator
	groupRequests     = 4    // reads at once
	groupCommits      = 16   // commits at once
	groupRetryTimeout = 10 * time.Second
)

// cluster is one side's groups: it asks coordinators itself, as kgo's own
// sharding would try a whole batch again for the sake of one group.
type cluster struct {
	cl      *kgo.Client
	leaders *ask.Shared
	*coordinators

	// The waves of a mirror share these answers.
	greeting coalesce.Recent[greeting]
	groups   coalesce.Recent[listed]
	feedEnds coalesce.Recent[map[int32]int64]
	fetches  *coalesce.Lines[int32, *smallFetch] // by broker; nil without waves
}

// coordinators is what all clients of a cluster have learned about it.
type coordinators struct {
	mu     sync.Mutex
	coords map[string]int32     // where a group's coordinator is
	apis   map[int32]brokerAPIs // what brokers offer
}

// brokerAPIs are what a broker can do for groups.
type brokerAPIs struct {
	batches bool // takes several groups in one OffsetFetch
	share   bool // tells and sets where share groups are
}

func newCluster(opts []kgo.Opt) (*cluster, error) {
	v := kconn.ClientVersions()
	// From v10 on topics have ids only, which all had to be looked up, also
	// those of topics that are not mirrored.
	v.SetMaxKeyVersion(int16(kmsg.OffsetFetch), 9)
	v.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 9)
	opts = append(append([]kgo.Opt{}, opts...), kgo.MaxVersions(v), kgo.RequestRetries(3), kgo.RetryTimeout(groupRetryTimeout))
	cl, err := transit.NewClient(opts...)
	if err != nil {
		return nil, err
	}
	return &cluster{
		cl:           cl,
		leaders:      ask.Share(cl),
		coordinators: &coordinators{coords: map[string]int32{}, apis: map[int32]brokerAPIs{}},
	}, nil
}

func (c *cluster) close() { c.cl.Close() }

// listedGroup is a group as a cluster lists it.
type listedGroup struct {
	active bool // it has members
	share  bool
}

// list returns the groups of the brokers that answer. It sets missing if some broker
// did not answer, and err if none did.
func (c *cluster) list(ctx context.Context, limit time.Duration) (groups map[string]listedGroup, missing, err error) {
	groups = map[string]listedGroup{}
	ctx, cancel := transit.WithTimeout(ctx, limit, c.cl)
	defer cancel()
	n := 0
	shards := c.cl.RequestSharded(ctx, kmsg.NewPtrListGroupsRequest())
	for _, s := range shards {
		if err := s.Err; err != nil {
			missing = err
			continue
		}
		resp := s.Resp.(*kmsg.ListGroupsResponse)
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			missing = fmt.Errorf("ListGroups of broker %d: %w", s.Meta.NodeID, err)
			continue
		}
		n++
		for i := range resp.Groups {
			g := &resp.Groups[i]
			groups[g.Group] = listedGroup{
				active: g.GroupState != "" && g.GroupState != "Empty" && g.GroupState != "Dead",
				share:  g.GroupType == "share" || g.GroupType == "Share",
			}
		}
	}
	if n == 0 {
		return nil, missing, fmt.Errorf("no broker lists its groups: %w", kconn.OfClient(c.cl, missing))
	}
	return groups, missing, nil
}

// locate finds the coordinators of groups, or why not.
func (c *cluster) locate(ctx context.Context, groups []string) (at map[int32][]string, failed map[string]error) {
	at = map[int32][]string{}
	failed = map[string]error{}
	var unknown []string
	c.mu.Lock()
	for _, g := range groups {
		if b, ok := c.coords[g]; ok {
			at[b] = append(at[b], g)
		} else {
			unknown = append(unknown, g)
		}
	}
	c.mu.Unlock()
	for len(unknown) > 0 {
		n := min(groupsALookup, len(unknown))
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.CoordinatorKeys = unknown[:n]
		r, err := c.cl.Request(ctx, req)
		if err != nil {
			for _, g := range unknown[:n] {
				failed[g] = err
			}
		} else {
			resp := r.(*kmsg.FindCoordinatorResponse)
			for i := range resp.Coordinators {
				f := &resp.Coordinators[i]
				if err := kerr.ErrorForCode(f.ErrorCode); err != nil {
					failed[f.Key] = err
					continue
				}
				at[f.NodeID] = append(at[f.NodeID], f.Key)
				c.mu.Lock()
				c.coords[f.Key] = f.NodeID
				c.mu.Unlock()
			}
		}
		unknown = unknown[n:]
	}
	return at, failed
}

// forget drops a group's coordinator if an error says that it is another's, or
// can't be reached.
func (c *cluster) forget(group string, err error) {
	var ke *kerr.Error
	switch {
	case errors.Is(err, context.Canceled):
		return // The request was given up here, which says nothing about the coordinator.
	case errors.As(err, &ke) && !errors.Is(err, kerr.NotCoordinator) && !errors.Is(err, kerr.CoordinatorNotAvailable):
		return // The broker has responded with an error that leaves it the coordinator.
	}
	c.mu.Lock()
	delete(c.coords, group)
	c.mu.Unlock()
}

// forgetVersions has offers ask again, because brokers may have been replaced.
func (c *cluster) forgetVersions() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.apis)
}

// offers tells what a broker can do.
func (c *cluster) offers(ctx context.Context, broker int32) (brokerAPIs, error) {
	c.mu.Lock()
	b, ok := c.apis[broker]
	c.mu.Unlock()
	if ok {
		return b, nil
	}
	r, err := c.cl.Broker(int(broker)).RetriableRequest(ctx, ask.Versions())
	if err != nil {
		return b, err
	}
	for _, k := range r.(*kmsg.ApiVersionsResponse).ApiKeys {
		switch kmsg.Key(k.ApiKey) {
		case kmsg.OffsetFetch:
			b.batches = k.MaxVersion >= 8
		case kmsg.AlterShareGroupOffsets: // came together with DescribeShareGroupOffsets
			b.share = true
		}
	}
	c.mu.Lock()
	c.apis[broker] = b
	c.mu.Unlock()
	return b, nil
}

// offsets fetches the committed offsets of groups, many in a request, and hands
// each group's to take, one at a time, or why there are none.
func (c *cluster) offsets(ctx context.Context, groups []string, take func(string, []kmsg.OffsetFetchResponseGroupTopic, error)) {
	var mu sync.Mutex
	tell := func(group string, topics []kmsg.OffsetFetchResponseGroupTopic, err error) {
		switch {
		case errors.Is(err, kerr.GroupIDNotFound): // it has no offsets
			topics, err = nil, nil
		case err != nil:
			c.forget(group, err)
		}
		mu.Lock()
		defer mu.Unlock()
		take(group, topics, err)
	}
	at, failed := c.locate(ctx, groups)
	for g, err := range failed {
		tell(g, nil, err)
	}
	var all errgroup.Group
	for broker, list := range at {
		all.Go(func() error {
			c.fetchFrom(ctx, broker, list, tell)
			return nil
		})
	}
	_ = all.Wait()
}

func (c *cluster) fetchFrom(
	ctx context.Context,
	broker int32,
	groups []string,
	tell func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	can, err := c.offers(ctx, broker)
	if err != nil {
		for _, g := range groups {
			tell(g, nil, err)
		}
		return
	}
	size, many := 1, can.batches
	if many {
		size = groupsAFetch
	}
	var chunks errgroup.Group
	chunks.SetLimit(groupRequests)
	for ; len(groups) > 0; groups = groups[min(size, len(groups)):] {
		chunk := groups[:min(size, len(groups))]
		chunks.Go(func() error {
			if c.fetches == nil || len(chunk) == size || !c.fetchTogether(ctx, broker, chunk, tell) {
				c.fetchChunk(ctx, broker, chunk, many, tell)
			}
			return nil
		})
	}
	_ = chunks.Wait()
}

func (c *cluster) fetchChunk(
	ctx context.Context,
	broker int32,
	groups []string,
	many bool,
	tell func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = groups[0]
	if many {
		for _, g := range groups {
			rg := kmsg.NewOffsetFetchRequestGroup()
			rg.Group = g
			req.Groups = append(req.Groups, rg)
		}
	}
	r, err := c.cl.Broker(int(broker)).RetriableRequest(ctx, req)
	if err != nil {
		for _, g := range groups {
			tell(g, nil, err)
		}
		return
	}
	resp := r.(*kmsg.OffsetFetchResponse)
	if !many {
		var ts []kmsg.OffsetFetchResponseGroupTopic
		for i := range resp.Topics {
			t := kmsg.OffsetFetchResponseGroupTopic{Topic: resp.Topics[i].Topic}
			for _, p := range resp.Topics[i].Partitions {
				t.Partitions = append(t.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition{
					Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata, ErrorCode: p.ErrorCode,
				})
			}
			ts = append(ts, t)
		}
		tell(groups[0], ts, kerr.ErrorForCode(resp.ErrorCode))
		return
	}
	answered := map[string]bool{}
	for i := range resp.Groups {
		g := &resp.Groups[i]
		answered[g.Group] = true
		tell(g.Group, g.Topics, kerr.ErrorForCode(g.ErrorCode))
	}
	for _, g := range groups {
		if !answered[g] {
			tell(g, nil, fmt.Errorf("OffsetFetch answer of broker %d is without the group: %w", broker, kerr.CoordinatorNotAvailable))
		}
	}
}

// groupCommit is one partition of a commit.
type groupCommit struct {
	partkey.Key
	Offset
	meta *string
}

// commit commits offsets in a member's name. It returns one error or nil for each offset.
func (c *cluster) commit(ctx context.Context, group string, as seats.Name, list []groupCommit) []error {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group
	req.MemberID = as.ID
	req.Generation = as.Generation
	topics := map[string]int{}
	for i := range list {
		x := &list[i]
		ti, ok := topics[x.Topic]
		if !ok {
			ti = len(req.Topics)
			topics[x.Topic] = ti
			req.Topics = append(req.Topics, kmsg.OffsetCommitRequestTopic{Topic: x.Topic})
		}
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition = x.Partition
		p.Offset = x.At
		p.LeaderEpoch = x.Epoch
		p.Metadata = x.meta
		req.Topics[ti].Partitions = append(req.Topics[ti].Partitions, p)
	}
	return c.change(ctx, group, list, func(broker int32, tell func(string, int32, error) bool) error {
		r, err := c.cl.Broker(int(broker)).Request(ctx, req)
		if err != nil {
			return err
		}
		for _, t := range r.(*kmsg.OffsetCommitResponse).Topics {
			for _, p := range t.Partitions {
				if err := kerr.ErrorForCode(p.ErrorCode); tell(t.Topic, p.Partition, err) && err != nil {
					c.forget(group, err)
				}
			}
		}
		return nil
	})
}

// change has a group's coordinator change offsets, and returns one error or nil for
// each. send makes the request and passes each partition's outcome to tell, which
// reports whether it was asked for. A later cycle sees whether a failed one landed.
func (c *cluster) change(
	ctx context.Context,
	group string,
	list []groupCommit,
	send func(broker int32, tell func(topic string, partition int32, err error) bool) error,
) []error {
	errs := make([]error, len(list))
	fail := func(err error) []error {
		c.forget(group, err)
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	at, failed := c.locate(ctx, []string{group})
	if err := failed[group]; err != nil {
		return fail(err)
	}
	place := map[partkey.Key]int{}
	for i := range list {
		place[list[i].Key] = i
		errs[i] = kerr.CoordinatorNotAvailable // until it is answered
	}
	for broker := range at {
		err := send(broker, func(topic string, partition int32, err error) bool {
			i, ok := place[partkey.Of(topic, partition)]
			if ok {
				errs[i] = err
			}
			return ok
		})
		if err != nil {
			return fail(err)
		}
	}
	return errs
}

// errorCode is an error's name in metrics and in the log.
func errorCode(err error) string {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Message
	}
	return kconn.Name(err)
}
