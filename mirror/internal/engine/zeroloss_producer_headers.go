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

// UnsentHeaders returns the producer ids and sequence numbers of newly fetched batches, as an entry for the zero-loss journal. A failover
// needs them so that the source's producers can continue on the destination. The batches are not written to the destination until
// [Partition.HeadersStored] is called.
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

// HeadersStored is called when the producer ids and sequence numbers from [Partition.UnsentHeaders] are stored durably. Their batches can
// then be written to the destination. They had to wait, because a failover must know the producer of every copied batch.
func (p *Partition) HeadersStored() {
	p.producers.StoreSucceeded()
	p.pipe.ResumeWriting()
}

// HeadersFailed is called when m, a result of [Partition.UnsentHeaders], could not be stored. UnsentHeaders will then return the same
// producer ids and sequence numbers again. Normally, their batches go on waiting. If waive is set, batches are written to the destination
// anyway. The next call of HeadersStored ends that exception.
func (p *Partition) HeadersFailed(m zeroloss.Progress, waive bool) {
	p.producers.StoreFailed(&m.Headers.HeaderUpdate, waive)
	p.pipe.ResumeWriting()
}

// loadJournalHeaders loads the producer ids and sequence numbers that were stored for zero_loss, including those from the partition's
// earlier instances. A failover must call it before it stores the producers' state in the ledger. It needs no I/O, because this instance
// read the zero-loss journal to its end when it took the partition over.
func (p *stopping) loadJournalHeaders() {
	if p.eng.Journal == nil {
		return
	}
	p.mu.Lock()
	history := historyOf(p.rec)
	p.mu.Unlock()
	p.producers.AddEarlier(p.eng.Journal.Written(p.Key(), history))
}
