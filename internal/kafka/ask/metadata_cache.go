package ask

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// MetadataCache caches a cluster's topic metadata, for callers that need it often. It has at most one Metadata request in flight, and the
// callers that arrive meanwhile share the next request. The snapshots that it returns contain only topics and brokers, and must not be
// modified.
type MetadataCache struct {
	cl         *kgo.Client
	requesting ctxsync.Lock

	mu      sync.Mutex
	topics  map[string]*cachedTopic
	brokers kadm.BrokerDetails // from the newest response
	next    *sharedRequest     // the request that has not been sent yet
}

// cachedTopic is an entry of the [MetadataCache]: one topic's metadata, with the times at which it was requested and last used.
type cachedTopic struct {
	topic           kadm.TopicDetail
	requested, used time.Time
}

// keptUnused is how long an unused topic stays in the cache.
const keptUnused = 10 * time.Minute

// sharedRequest is one Metadata request that combines the topics of several concurrent callers of the [MetadataCache]. Only the holder of
// the lock MetadataCache.requesting may access its result.
type sharedRequest struct {
	names []string
	p     *Snapshot
	err   error
}

// NewMetadataCache returns an empty cache.
func NewMetadataCache(cl *kgo.Client) *MetadataCache {
	return &MetadataCache{cl: cl, topics: map[string]*cachedTopic{}}
}

// Topics returns the metadata of the named topics. A cached topic is used only if it was requested after the time since. The other topics
// come from a request that is sent during this call. If since is zero, any cached topic is used.
func (s *MetadataCache) Topics(ctx context.Context, since time.Time, names ...string) (*Snapshot, error) {
	p := &Snapshot{Asked: time.Now(), cl: s.cl, Metadata: kadm.Metadata{Topics: make(kadm.TopicDetails, len(names))}}
	names = s.fillFromCache(p, since, names)
	if len(names) == 0 {
		return p, nil
	}
	r := s.join(names)
	err := s.requesting.Acquire(ctx)
	if err == nil {
		defer s.requesting.Release()
		names = s.fillFromCache(p, since, names)
		if len(names) == 0 {
			return p, nil
		}
		err = s.send(ctx, r)
	}
	if err != nil {
		p.fail(names, err)
		return p, err
	}
	p.Brokers = r.p.Brokers
	for _, name := range names {
		p.Topics[name] = r.p.Topic(name)
	}
	return p, nil
}

// fillFromCache copies the cached metadata of the named topics into p, if it is new enough: its Metadata request must have been sent later
// than `since`. It returns the names of the remaining topics.
func (s *MetadataCache) fillFromCache(p *Snapshot, since time.Time, names []string) (lacking []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	p.Brokers = s.brokers
	for _, name := range names {
		m := s.topics[name]
		if m == nil || !m.requested.After(since) {
			// The cached metadata must be strictly newer than `since`, because equal clock readings don't show which event came first.
			lacking = append(lacking, name)
			continue
		}
		p.Topics[name] = m.topic
		m.used = now
		if m.requested.Before(p.Asked) {
			p.Asked = m.requested
		}
	}
	return lacking
}

func (s *MetadataCache) join(names []string) *sharedRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = &sharedRequest{}
	}
	s.next.names = append(s.next.names, names...)
	return s.next
}

// send sends r, unless another caller has already sent it. The caller must hold s.requesting.
func (s *MetadataCache) send(ctx context.Context, r *sharedRequest) error {
	if r.p != nil {
		return r.err
	}
	s.mu.Lock()
	if s.next == r {
		s.next = nil
	}
	s.mu.Unlock()
	p, err := Topics(ctx, s.cl, r.names...)
	if err != nil && ctx.Err() != nil {
		return err // the other callers have their own deadlines, so the next caller sends r again
	}
	r.p = p
	r.err = err
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.brokers = p.Brokers
	maps.DeleteFunc(s.topics, func(_ string, m *cachedTopic) bool { return p.Asked.Sub(m.used) > keptUnused })
	for name, t := range p.Topics {
		s.topics[name] = &cachedTopic{t, p.Asked, p.Asked}
	}
	return nil
}

// Offsets is like [Snapshot.Offsets], for a caller that polls. It keeps using a topic's cached metadata as long as the topic's leaders
// respond without an error. The offsets are always fresh. A partition is reported as [Absent] only on the basis of metadata that arrived
// during this call.
func (s *MetadataCache) Offsets(ctx context.Context, m logread.OffsetSpec, keys []partkey.Key) ListedOffsets {
	s.mu.Lock()
	for _, k := range keys {
		if was := s.topics[k.Topic]; was != nil {
			if x, ok := was.topic.Partitions[k.Partition]; !ok || x.Leader < 0 || was.topic.Err != nil {
				delete(s.topics, k.Topic)
			}
		}
	}
	s.mu.Unlock()
	p, _ := s.Topics(ctx, time.Time{}, topicsOf(keys)...) // the error is also stored in each affected topic
	out := p.Offsets(ctx, m, keys)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range out.Failed() {
		delete(s.topics, k.Topic)
	}
	return out
}
