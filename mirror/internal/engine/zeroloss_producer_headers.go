package engine

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// ProducerJournal is the part of the zero-loss [Journal] that stores the producer ids and sequence numbers from the headers of a
// partition's latest batches. A failover reads them, so that the source's producers can continue on the destination. No method blocks.
type ProducerJournal interface {
	// Observed tells the journal that [Partition.UnsentHeaders] has new headers to return. Observed must not call any method of the
	// partition.
	Observed(*Partition)
	// Written returns the producers' batch headers that any instance has written to the journal for a partition. history identifies the
	// version of the log, and changes when the log is truncated or replaced.
	Written(k partkey.Key, history string) producers.Set
}

// UnsentHeaders returns an entry for the zero-loss journal that contains only the producers' batch headers that the journal still lacks.
// The batches are not written to the destination until [Partition.HeadersStored] is called.
func (p *Partition) UnsentHeaders() (m zeroloss.Progress, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.producers.TakeUnsent()
	if h == nil {
		return m, false
	}
	return zeroloss.Progress{
		Topic:     p.topic,
		Partition: p.partition,
		Token:     p.takeover.token,
		Headers:   &zeroloss.Headers{History: historyOf(p.rec), HeaderUpdate: *h},
	}, true
}

// HeadersStored tells the partition that the journal has the headers, so that their batches can be written to the destination.
func (p *Partition) HeadersStored() {
	p.producers.StoreSucceeded()
	p.pipe.ResumeWriting()
}

// HeadersFailed tells the partition that the headers in m could not be written to the journal, so they count as unsent again. If waive is
// set, batches don't wait for the journal until HeadersStored is next called.
func (p *Partition) HeadersFailed(m zeroloss.Progress, waive bool) {
	p.producers.StoreFailed(&m.Headers.HeaderUpdate, waive)
	p.pipe.ResumeWriting()
}

// loadJournalHeaders adds the producers' batch headers from the zero-loss journal to the table of producers. It must run before the ledger
// note about the source's producers is built. This instance has already read the journal to its end, when it announced that it had taken
// the partition over.
func (p *stopping) loadJournalHeaders() {
	if p.eng.Journal == nil {
		return
	}
	p.mu.Lock()
	history := historyOf(p.rec)
	p.mu.Unlock()
	p.producers.AddEarlier(p.eng.Journal.Written(p.Key(), history))
}
