package groups

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
)

// SharedClients holds the Kafka clients for the source and the destination that a mirror and its waves share to copy group offsets. It also
// runs their one consumer of the source's __consumer_offsets topic.
type SharedClients struct {
	source   []kgo.Opt
	src, dst *groupClient
	// urgentSrc and urgentDst are separate clients for a switch's last sync, and are nil without waves. A client has only one connection to
	// each broker, on which the last sync would queue behind the other waves' reads of all groups. These clients close their connections
	// while they are unused.
	urgentSrc, urgentDst *groupClient
	syncs                []*Sync
}

// NewSharedClients creates the clients without connecting them. waves must be set if several syncs will use the clients.
func NewSharedClients(source, destination []kgo.Opt, waves bool) (_ *SharedClients, err error) {
	c := &SharedClients{source: source}
	clusters := []**groupClient{&c.src, &c.dst}
	if waves {
		clusters = append(clusters, &c.urgentSrc, &c.urgentDst)
	}
	for i, to := range clusters {
		*to, err = newGroupClient([][]kgo.Opt{source, destination}[i%2])
		if err != nil {
			c.Close()
			return nil, err
		}
	}
	if waves {
		for _, side := range []*groupClient{c.src, c.dst} {
			side.fetches = &coalesce.Batcher[int32, *smallFetch]{Linger: fetchLinger}
		}
		c.urgentSrc.coordinatorCache = c.src.coordinatorCache
		c.urgentDst.coordinatorCache = c.dst.coordinatorCache
	}
	return c, nil
}

// DialAhead opens the connections that a switch's last sync will use, so that applications don't have to wait for those connections during
// the switch.
func (c *SharedClients) DialAhead(ctx context.Context) {
	if c.urgentSrc == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, side := range []*groupClient{c.urgentSrc, c.urgentDst} {
		// ListGroups connects to every broker. An error is ignored, because the sync will report it.
		wg.Go(func() { _, _, _ = side.list(ctx, requestTimeout) })
	}
}

// Close closes the clients. Call it after c.Run and the Run methods of all syncs have returned.
func (c *SharedClients) Close() {
	for _, side := range slices.DeleteFunc([]*groupClient{c.src, c.dst, c.urgentSrc, c.urgentDst}, func(x *groupClient) bool { return x == nil }) {
		side.close()
	}
}

// fetchLinger is how long a small OffsetFetch waits for the requests of other waves, whose sync cycles have begun at the same time.
const fetchLinger = 2 * time.Millisecond

// smallFetch is one wave's request for the offsets of a few groups, too few to fill an OffsetFetch request. Such requests of several waves
// are merged into one OffsetFetch.
type smallFetch struct {
	groups  []string
	results map[string]fetchResult // shared with the other waves and includes their groups, so it must not be changed
}

// fetchResult is one group's part of an OffsetFetch response: its offsets or its error. Several waves can share one OffsetFetch request,
// and each wave then picks the results of its own groups.
type fetchResult struct {
	topics []kmsg.OffsetFetchResponseGroupTopic
	err    error
}

// fetchTogether is like [groupClient.fetchChunk], but merges the request with those of other waves. It returns false if the caller must
// send its own request instead.
func (c *groupClient) fetchTogether(
	ctx context.Context,
	broker int32,
	groups []string,
	deliver func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) bool {
	own := &smallFetch{groups: groups}
	err := c.fetches.Do(ctx, broker, own, func(ctx context.Context, all ...*smallFetch) error {
		var names []string
		results := map[string]fetchResult{}
		for _, x := range all {
			names = append(names, x.groups...)
			x.results = results
		}
		slices.Sort(names)
		for chunk := range slices.Chunk(slices.Compact(names), groupsPerFetch) {
			c.fetchChunk(ctx, broker, chunk, true, func(group string, topics []kmsg.OffsetFetchResponseGroupTopic, err error) {
				results[group] = fetchResult{topics, err}
			})
		}
		return ctx.Err() // After a timeout, the other waves send their own requests, because they have their own deadlines.
	})
	if err != nil {
		return false
	}
	for _, group := range groups {
		a := own.results[group]
		topics := slices.Clone(a.topics)
		for i := range topics {
			topics[i].Partitions = slices.Clone(topics[i].Partitions)
		}
		deliver(group, topics, a.err)
	}
	return true
}

// cycleSkew returns how far the start of a sync cycle lies from the nearest multiple of cycleInterval. All waves align their cycles to
// those multiples, so that they can share requests.
func (c *SharedClients) cycleSkew(began time.Time) time.Duration {
	if len(c.syncs) == 1 {
		return 0
	}
	return began.Sub(began.Round(cycleInterval))
}
