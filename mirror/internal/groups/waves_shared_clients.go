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

// Common is what the syncs of a mirror and its waves share: the clients of both clusters, and the feed.
type Common struct {
	source   []kgo.Opt
	src, dst *cluster
	// A client has one connection to a broker, on which the sync behind a fence would wait for the sweeps of the other waves.
	// So it has clients of its own, which are nil without waves. They close their connections while nothing uses them.
	urgentSrc, urgentDst *cluster
	syncs                []*Sync
}

// NewCommon connects nothing yet. waves says that several syncs will use it.
func NewCommon(source, destination []kgo.Opt, waves bool) (_ *Common, err error) {
	c := &Common{source: source}
	clusters := []**cluster{&c.src, &c.dst}
	if waves {
		clusters = append(clusters, &c.urgentSrc, &c.urgentDst)
	}
	for i, to := range clusters {
		*to, err = newCluster([][]kgo.Opt{source, destination}[i%2])
		if err != nil {
			c.Close()
			return nil, err
		}
	}
	if waves {
		for _, side := range []*cluster{c.src, c.dst} {
			side.fetches = &coalesce.Lines[int32, *smallFetch]{Linger: fetchLinger}
		}
		c.urgentSrc.coordinators = c.src.coordinators
		c.urgentDst.coordinators = c.dst.coordinators
	}
	return c, nil
}

// DialAhead opens the connections that the sync behind a fence will use, so that no client waits for that.
func (c *Common) DialAhead(ctx context.Context) {
	if c.urgentSrc == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, side := range []*cluster{c.urgentSrc, c.urgentDst} {
		wg.Go(func() { _, _, _ = side.list(ctx, askLimit) }) // it asks every broker, and the sync reports any error
	}
}

// Close closes the clients, after its own Run and those of the syncs have returned.
func (c *Common) Close() {
	for _, side := range slices.DeleteFunc([]*cluster{c.src, c.dst, c.urgentSrc, c.urgentDst}, func(x *cluster) bool { return x == nil }) {
		side.close()
	}
}

// fetchLinger lets the cycles that have begun together come to their requests.
const fetchLinger = 2 * time.Millisecond

// smallFetch is a wave's question for fewer groups than a request takes.
type smallFetch struct {
	groups  []string
	answers map[string]fetched // it has other waves' groups too, and nobody may change it
}

type fetched struct {
	topics []kmsg.OffsetFetchResponseGroupTopic
	err    error
}

// fetchTogether is [cluster.fetchChunk] in the same requests as other waves. It returns false if the caller must ask alone.
func (c *cluster) fetchTogether(
	ctx context.Context,
	broker int32,
	groups []string,
	tell func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) bool {
	own := &smallFetch{groups: groups}
	err := c.fetches.Do(ctx, broker, own, func(ctx context.Context, all ...*smallFetch) error {
		var names []string
		answers := map[string]fetched{}
		for _, x := range all {
			names = append(names, x.groups...)
			x.answers = answers
		}
		slices.Sort(names)
		for chunk := range slices.Chunk(slices.Compact(names), groupsAFetch) {
			c.fetchChunk(ctx, broker, chunk, true, func(group string, topics []kmsg.OffsetFetchResponseGroupTopic, err error) {
				answers[group] = fetched{topics, err}
			})
		}
		return ctx.Err() // the others have their own deadlines
	})
	if err != nil {
		return false
	}
	for _, group := range groups {
		a := own.answers[group]
		topics := slices.Clone(a.topics)
		for i := range topics {
			topics[i].Partitions = slices.Clone(topics[i].Partitions)
		}
		tell(group, topics, a.err)
	}
	return true
}

// outOfStep returns how far a cycle has begun from the moment at which those of all waves do, so that they can share requests.
func (c *Common) outOfStep(began time.Time) time.Duration {
	if len(c.syncs) == 1 {
		return 0
	}
	return began.Sub(began.Round(pace))
}
