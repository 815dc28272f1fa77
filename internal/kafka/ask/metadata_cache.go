package ask

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Shared remembers what a cluster has said about topics. It has one request in flight, and those who ask meanwhile share
// the next one. Its pictures hold only topics and brokers, which nobody may change.
type Shared struct {
	cl     *kgo.Client
	asking turn.Turn

	mu      sync.Mutex
	known   map[string]*memory
	brokers kadm.BrokerDetails // of the newest answer
	next    *round             // not sent yet
}

type memory struct {
	topic       kadm.TopicDetail
	asked, used time.Time
}

// keptUnused bounds the memory of topics that nobody asks for any more.
const keptUnused = 10 * time.Minute

// round is one request. Its result belongs to whoever has the turn.
type round struct {
	names []string
	p     *Picture
	err   error
}

// Share returns a Shared that knows nothing yet.
func Share(cl *kgo.Client) *Shared { return &Shared{cl: cl, known: map[string]*memory{}} }

// Topics returns topics as the cluster has shown them to a request that was sent after since, or after this call began.
// The zero time accepts any earlier answer.
func (s *Shared) Topics(ctx context.Context, since time.Time, names ...string) (*Picture, error) {
	p := &Picture{Asked: time.Now(), cl: s.cl, Metadata: kadm.Metadata{Topics: make(kadm.TopicDetails, len(names))}}
	names = s.recall(p, since, names)
	if len(names) == 0 {
		return p, nil
	}
	r := s.join(names)
	err := s.asking.Take(ctx)
	if err == nil {
		defer s.asking.End()
		names = s.recall(p, since, names)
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

// recall puts the topics that are fresh enough into p, and returns the others.
func (s *Shared) recall(p *Picture, since time.Time, names []string) (lacking []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	p.Brokers = s.brokers
	for _, name := range names {
		m := s.known[name]
		if m == nil || !m.asked.After(since) { // at the same instant, it may have been asked first
			lacking = append(lacking, name)
			continue
		}
		p.Topics[name] = m.topic
		m.used = now
		if m.asked.Before(p.Asked) {
			p.Asked = m.asked
		}
	}
	return lacking
}

func (s *Shared) join(names []string) *round {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = &round{}
	}
	s.next.names = append(s.next.names, names...)
	return s.next
}

// send sends r, unless another caller has. The caller has the turn.
func (s *Shared) send(ctx context.Context, r *round) error {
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
		return err // the others have their own deadlines, so the next one asks again
	}
	r.p = p
	r.err = err
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.brokers = p.Brokers
	maps.DeleteFunc(s.known, func(_ string, m *memory) bool { return p.Asked.Sub(m.used) > keptUnused })
	for name, t := range p.Topics {
		s.known[name] = &memory{t, p.Asked, p.Asked}
	}
	return nil
}

// Offsets is [Picture.Offsets] for a caller that polls. It keeps a topic's leaders for as long as they answer. So an offset is
// always fresh, and a partition is [Absent] only by metadata that has come during this call.
func (s *Shared) Offsets(ctx context.Context, m logread.Which, keys []partkey.Key) Listed {
	s.mu.Lock()
	for _, k := range keys {
		if was := s.known[k.Topic]; was != nil {
			if x, ok := was.topic.Partitions[k.Partition]; !ok || x.Leader < 0 || was.topic.Err != nil {
				delete(s.known, k.Topic)
			}
		}
	}
	s.mu.Unlock()
	p, _ := s.Topics(ctx, time.Time{}, topicsOf(keys)...) // the topics have the error
	out := p.Offsets(ctx, m, keys)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range out.Failed() {
		delete(s.known, k.Topic)
	}
	return out
}
