package proxy

import (
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A switch first reads the end offsets of all logs while clients still work. Once requests wait, it reads only the end offsets of the
// topics that clients have written to since (W36). A write that was passed on before the first reading may be appended after that reading.
// So each session always remembers the topics of the writes that its broker may not have handled yet. A writeWatch begins with those
// topics.

// writeWatch collects the topics that clients change on one cluster during one call of [Proxy.WatchWrites]. A switch needs to read the end
// offsets of only these topics again.
type writeWatch struct {
	side epoch.Side

	mu      sync.Mutex
	touched ledger.Touched
}

func (w *writeWatch) join(t ledger.Touched) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.touched.Join(t)
}

// WatchWrites collects the topics that the clients of any listener change on the given cluster. Calling end stops the collection, and
// returns the topics.
func (p *Proxy) WatchWrites(side epoch.Side) (end func() ledger.Touched) {
	w := &writeWatch{side: side}
	everywhere := func(do func(*loop)) {
		reached, err := p.onLoops(func(l *loop) int {
			do(l)
			return 1
		})
		w.join(ledger.Touched{All: err != nil || reached == 0})
	}
	everywhere(func(l *loop) {
		l.watches[w] = struct{}{}
		w.join(ledger.Touched{All: len(l.orphans) > 0})
		for s := range l.sessions {
			if s.route != nil && s.route.side == side && s.hasOpenWrites() {
				w.join(s.touched)
			}
		}
	})
	return func() (all ledger.Touched) {
		everywhere(func(l *loop) { delete(l.watches, w) })
		w.mu.Lock()
		defer w.mu.Unlock()
		all.Join(w.touched)
		return all
	}
}

// trackWrittenTopics maintains s.touched, the topics of the writes that the broker may not have handled yet. It is called for each request,
// before the request is entered in s.inflight.
func (s *session) trackWrittenTopics(h requestHead) {
	// A Produce with acks=0 has no entry in s.inflight, so it is checked separately.
	brokerDone := s.inflight.len() == 0 && !s.inflight.newestIsAcks0
	if brokerDone && s.x == nil && s.waiting == nil {
		// The broker has handled all earlier requests, and the proxy is not handling one itself. So the written topics can be forgotten.
		// Otherwise a switch would needlessly read the end offsets of those topics a second time, while clients wait.
		s.touched = ledger.Touched{Topics: s.touched.Topics[:0]}
	}
	switch kmsg.Key(h.key) {
	case kmsg.CreateTopics, kmsg.CreatePartitions, kmsg.DeleteTopics, kmsg.WriteTxnMarkers:
		s.touch(ledger.Touched{All: true})
	case kmsg.DeleteRecords:
		s.touch(ledger.Touched{All: h.kind != reqBuffer})
	}
}

// touchDeleteRecords marks the topics of a buffered DeleteRecords as changed, so that a switch reads their offsets again. Requests such as
// CreateTopics simply mark all topics. That would be too costly for DeleteRecords, which Kafka Streams sends all the time.
func (s *session) touchDeleteRecords(x *exchange) {
	q := kmsg.NewPtrDeleteRecordsRequest()
	s.touch(ledger.Touched{All: protocol.DecodeBody(x.hdr.Version, x.frame[x.hdr.HeaderLen:], q) != nil})
	for _, t := range q.Topics {
		s.OnWriteTopic([]byte(t.Topic))
	}
}

// OnWriteTopic implements [guard.WriteObserver]. It marks a topic as written by the client.
func (s *session) OnWriteTopic(topic []byte) {
	hash := ledger.HashTopic(topic)
	s.writesTo = hash
	s.touch(ledger.Touched{Topics: []ledger.TopicHash{hash}})
	if h := s.frontState.sampler; h != nil {
		h.ObserveWrite(topic, hash)
	}
}

func (s *session) touch(t ledger.Touched) {
	s.touched.Join(t)
	for w := range s.l.watches {
		if w.side == s.route.side {
			w.join(t)
		}
	}
}
