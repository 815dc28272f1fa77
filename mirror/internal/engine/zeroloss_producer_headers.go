package engine

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Headers is the part of a [Journal] that keeps who has written a protected partition's last batches. No method blocks.
type Headers interface {
	// Observed says that [Partition.UnsentHeaders] has something. It must not call the partition.
	Observed(*Partition)
	// Written returns what the owners of one history have sent.
	Written(k partkey.Key, history string) producers.Set
}

// UnsentHeaders returns a mark that has only headers. Their batches wait until [Partition.HeadersStored].
func (p *Partition) UnsentHeaders() (m zeroloss.Mark, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.producers.Unsent()
	if h == nil {
		return m, false
	}
	return zeroloss.Mark{
		Topic:     p.topic,
		Partition: p.partition,
		Token:     p.claimed.token,
		Headers:   &zeroloss.Headers{History: historyOf(p.rec), Headers: *h},
	}, true
}

// HeadersStored lets the batches go.
func (p *Partition) HeadersStored() {
	p.producers.Stored()
	p.pipe.Proceed()
}

// HeadersFailed is [producers.Table.Failed].
func (p *Partition) HeadersFailed(m zeroloss.Mark, waive bool) {
	p.producers.Failed(&m.Headers.Headers, waive)
	p.pipe.Proceed()
}

// learnHeaders must precede the note about the source's producers. The partition's claim has read the journal up to its end.
func (p *stopping) learnHeaders() {
	if p.eng.Journal == nil {
		return
	}
	p.mu.Lock()
	history := historyOf(p.rec)
	p.mu.Unlock()
	p.producers.Learn(p.eng.Journal.Written(p.Key(), history))
}
