package proxy

import (
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A switch reads all log ends while clients still work, and behind its fence only those of the topics that they have touched
// since (W36). A write that has passed before that reading may land after it. So each session always knows the topics of the
// writes that its broker may not have handled yet, and a watch begins with those.

// writeWatch is one call of [Proxy.WatchWrites].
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

// WatchWrites collects the topics that the clients of any listener change on one side, until end is called.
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
			if s.route != nil && s.route.side == side && s.writing() {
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

// beginTouching is called for each request, before the session awaits its response. It keeps s.touched, the topics of the writes that
// the broker may not have handled yet.
func (s *session) beginTouching(h requestHead) {
	// The fifo lists the responses that the broker owes. unproven stands for a Produce with acks=0, which gets none.
	brokerDone := s.fifo.len() == 0 && !s.fifo.unproven
	if brokerDone && s.x == nil && s.waiting == nil {
		// The broker has handled all earlier requests, and the proxy is not handling one itself (x, waiting). If their topics were
		// kept, a switch would read their log ends again for nothing, while clients wait.
		s.touched = ledger.Touched{Topics: s.touched.Topics[:0]}
	}
	switch kmsg.Key(h.key) {
	case kmsg.CreateTopics, kmsg.CreatePartitions, kmsg.DeleteTopics, kmsg.WriteTxnMarkers:
		s.touch(ledger.Touched{All: true})
	case kmsg.DeleteRecords:
		s.touch(ledger.Touched{All: h.verdict != reqBuffer})
	}
}

// touchTrimmed names the topics of a whole DeleteRecords, which Kafka Streams sends all the time.
func (s *session) touchTrimmed(x *exchange) {
	q := kmsg.NewPtrDeleteRecordsRequest()
	s.touch(ledger.Touched{All: protocol.DecodeBody(x.hdr.Version, x.frame[x.hdr.HeaderLen:], q) != nil})
	for _, t := range q.Topics {
		s.Writes([]byte(t.Topic))
	}
}

// Writes implements [guard.Writer].
func (s *session) Writes(topic []byte) {
	hash := ledger.HashTopic(topic)
	s.writesTo = hash
	s.touch(ledger.Touched{Topics: []ledger.TopicHash{hash}})
	if h := s.visit.hearing; h != nil {
		h.Writes(topic, hash)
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
