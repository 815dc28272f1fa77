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
	groupsPerFetch    = 100  // groups in one OffsetFetch
	groupsPerLookup   = 1000 // groups in one FindCoordinator
	parallelFetches   = 4    // concurrent OffsetFetch requests to one broker
	parallelCommits   = 16   // concurrent OffsetCommit requests
	groupRetryTimeout = 10 * time.Second
)

// groupClient is a Kafka client that lists the groups of one cluster, and reads and commits their offsets. It routes requests to the
// coordinators itself, because kgo's sharding would retry a whole batch of groups when only one group fails.
type groupClient struct {
	cl      *kgo.Client
	leaders *ask.MetadataCache
	*coordinatorCache

	// These fields cache recent responses, which the waves of a mirror share.
	clusterID coalesce.ResponseCache[clusterIDResult]
	groups    coalesce.ResponseCache[listResult]
	feedEnds  coalesce.ResponseCache[map[int32]int64]
	fetches   *coalesce.Batcher[int32, *smallFetch] // merges the waves' small OffsetFetch requests for each broker; nil without waves
}

// coordinatorCache remembers which broker coordinates each group of a cluster, and which group APIs each broker supports. All clients for
// that cluster share it, to avoid repeated lookups.
type coordinatorCache struct {
	mu     sync.Mutex
	coords map[string]int32     // the id of the coordinating broker, by group name
	apis   map[int32]brokerAPIs // by broker id
}

// brokerAPIs says which optional group APIs one broker supports, according to its ApiVersions response. It decides how group offsets are
// read from and written to that broker.
type brokerAPIs struct {
	batches bool // the broker accepts several groups in one OffsetFetch
	share   bool // the broker can describe and alter share groups' offsets
}

func newGroupClient(opts []kgo.Opt) (*groupClient, error) {
	v := kconn.ClientVersions()
	// From v10 on, these requests identify topics only by id. All ids would have to be looked up, even those of topics that are not
	// mirrored.
	v.SetMaxKeyVersion(int16(kmsg.OffsetFetch), 9)
	v.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 9)
	opts = append(append([]kgo.Opt{}, opts...), kgo.MaxVersions(v), kgo.RequestRetries(3), kgo.RetryTimeout(groupRetryTimeout))
	cl, err := transit.NewClient(opts...)
	if err != nil {
		return nil, err
	}
	return &groupClient{
		cl:               cl,
		leaders:          ask.NewMetadataCache(cl),
		coordinatorCache: &coordinatorCache{coords: map[string]int32{}, apis: map[int32]brokerAPIs{}},
	}, nil
}

func (c *groupClient) close() { c.cl.Close() }

// listedGroup is what a ListGroups response says about one group: whether the group has members, and whether it is a share group.
type listedGroup struct {
	active bool // the group has members
	share  bool
}

// list returns the groups of all brokers that respond to ListGroups. It sets missing if some broker did not respond, and err if no broker
// responded.
func (c *groupClient) list(ctx context.Context, limit time.Duration) (groups map[string]listedGroup, missing, err error) {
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
		return nil, missing, fmt.Errorf("no broker lists its groups: %w", kconn.ExplainClientError(c.cl, missing))
	}
	return groups, missing, nil
}

// findCoordinators returns the groups sorted by their coordinator's broker id, and an error for each group whose coordinator could not be
// found.
func (c *groupClient) findCoordinators(ctx context.Context, groups []string) (at map[int32][]string, failed map[string]error) {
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
		n := min(groupsPerLookup, len(unknown))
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

// forgetCoordinator removes a group's coordinator from the cache if err shows that the coordinator has moved or can't be reached.
func (c *groupClient) forgetCoordinator(group string, err error) {
	var ke *kerr.Error
	switch {
	case errors.Is(err, context.Canceled):
		return // Lockstep has cancelled the request, which says nothing about the coordinator.
	case errors.As(err, &ke) && !errors.Is(err, kerr.NotCoordinator) && !errors.Is(err, kerr.CoordinatorNotAvailable):
		return // The broker has responded with some other error, so it is still the group's coordinator.
	}
	c.mu.Lock()
	delete(c.coords, group)
	c.mu.Unlock()
}

// forgetVersions clears the cache of the brokers' supported APIs, because brokers may have been replaced.
func (c *groupClient) forgetVersions() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.apis)
}

// supportedAPIs returns which group APIs a broker supports. It caches the result.
func (c *groupClient) supportedAPIs(ctx context.Context, broker int32) (brokerAPIs, error) {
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
		case kmsg.AlterShareGroupOffsets: // Kafka added this API together with DescribeShareGroupOffsets.
			b.share = true
		}
	}
	c.mu.Lock()
	c.apis[broker] = b
	c.mu.Unlock()
	return b, nil
}

// fetchOffsets fetches the committed offsets of groups, with many groups in each request. It calls take for each group with the offsets or
// an error. The calls of take are never concurrent.
func (c *groupClient) fetchOffsets(ctx context.Context, groups []string, take func(string, []kmsg.OffsetFetchResponseGroupTopic, error)) {
	var mu sync.Mutex
	deliver := func(group string, topics []kmsg.OffsetFetchResponseGroupTopic, err error) {
		switch {
		case errors.Is(err, kerr.GroupIDNotFound): // the group has no offsets
			topics, err = nil, nil
		case err != nil:
			c.forgetCoordinator(group, err)
		}
		mu.Lock()
		defer mu.Unlock()
		take(group, topics, err)
	}
	at, failed := c.findCoordinators(ctx, groups)
	for g, err := range failed {
		deliver(g, nil, err)
	}
	var all errgroup.Group
	for broker, list := range at {
		all.Go(func() error {
			c.fetchFrom(ctx, broker, list, deliver)
			return nil
		})
	}
	_ = all.Wait()
}

func (c *groupClient) fetchFrom(
	ctx context.Context,
	broker int32,
	groups []string,
	deliver func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	can, err := c.supportedAPIs(ctx, broker)
	if err != nil {
		for _, g := range groups {
			deliver(g, nil, err)
		}
		return
	}
	size, many := 1, can.batches
	if many {
		size = groupsPerFetch
	}
	var chunks errgroup.Group
	chunks.SetLimit(parallelFetches)
	for ; len(groups) > 0; groups = groups[min(size, len(groups)):] {
		chunk := groups[:min(size, len(groups))]
		chunks.Go(func() error {
			if c.fetches == nil || len(chunk) == size || !c.fetchTogether(ctx, broker, chunk, deliver) {
				c.fetchChunk(ctx, broker, chunk, many, deliver)
			}
			return nil
		})
	}
	_ = chunks.Wait()
}

func (c *groupClient) fetchChunk(
	ctx context.Context,
	broker int32,
	groups []string,
	many bool,
	deliver func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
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
			deliver(g, nil, err)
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
		deliver(groups[0], ts, kerr.ErrorForCode(resp.ErrorCode))
		return
	}
	responded := map[string]bool{}
	for i := range resp.Groups {
		g := &resp.Groups[i]
		responded[g.Group] = true
		deliver(g.Group, g.Topics, kerr.ErrorForCode(g.ErrorCode))
	}
	for _, g := range groups {
		if !responded[g] {
			deliver(g, nil, fmt.Errorf("OffsetFetch answer of broker %d is without the group: %w", broker, kerr.CoordinatorNotAvailable))
		}
	}
}

// partitionCommit is the offset and metadata to commit for one partition. A list of them makes up one group's commit request to the
// destination.
type partitionCommit struct {
	partkey.Key
	Offset
	meta *string
}

// commit commits a group's offsets, using the member id and the group generation in the parameter as. It returns one error or nil for each
// offset.
func (c *groupClient) commit(ctx context.Context, group string, as seats.Name, list []partitionCommit) []error {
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
	return c.changeOffsets(ctx, group, list, func(broker int32, onResult func(string, int32, error) bool) error {
		r, err := c.cl.Broker(int(broker)).Request(ctx, req)
		if err != nil {
			return err
		}
		for _, t := range r.(*kmsg.OffsetCommitResponse).Topics {
			for _, p := range t.Partitions {
				if err := kerr.ErrorForCode(p.ErrorCode); onResult(t.Topic, p.Partition, err) && err != nil {
					c.forgetCoordinator(group, err)
				}
			}
		}
		return nil
	})
}

// changeOffsets sends a request that changes offsets to a group's coordinator, and returns one error or nil for each offset. send makes the
// request, and passes each partition's result to a callback. The callback reports whether the partition was part of the request. If a
// change fails, a later sync cycle finds out whether it was applied nevertheless.
func (c *groupClient) changeOffsets(
	ctx context.Context,
	group string,
	list []partitionCommit,
	send func(broker int32, onResult func(topic string, partition int32, err error) bool) error,
) []error {
	errs := make([]error, len(list))
	fail := func(err error) []error {
		c.forgetCoordinator(group, err)
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	at, failed := c.findCoordinators(ctx, []string{group})
	if err := failed[group]; err != nil {
		return fail(err)
	}
	indexOf := map[partkey.Key]int{}
	for i := range list {
		indexOf[list[i].Key] = i
		errs[i] = kerr.CoordinatorNotAvailable // This error stays if the response omits the partition.
	}
	for broker := range at {
		err := send(broker, func(topic string, partition int32, err error) bool {
			i, ok := indexOf[partkey.Of(topic, partition)]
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

// errorCode returns the name under which an error appears in metrics and in the log.
func errorCode(err error) string {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Message
	}
	return kconn.Name(err)
}
