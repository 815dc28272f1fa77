package virtual

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// switchView is what the handlers need of ledger.View while clients are switched between two clusters.
type switchView interface {
	ClientLocation(mirror string) ledger.ClientLocation
	CopyComplete(p *ledger.Partition) bool
	WritesBlocked(p *ledger.Partition) bool
	ReadersMustWait(p *ledger.Partition) bool
	MarkAwaited(p *ledger.Partition)
}

var _ switchView = (*ledger.View)(nil)

func (h *Handlers) clientsOf(p *ledger.Partition) ledger.ClientLocation {
	if h.switches == nil {
		return ledger.ClientLocation{}
	}
	return h.switches.ClientLocation(p.Record.Mirror)
}

// writable reports whether clients may change a partition now.
func (h *Handlers) writable(p *ledger.Partition) bool {
	return p.Record.State.Writable() && (h.switches == nil || !h.switches.WritesBlocked(p))
}

// mayOpen reports whether a partition that was not writable may be so in a moment, because of a switch. Its clients must then not get
// the fatal read-only error. The switch's outcome and the partition's state lie in different ledger partitions. So once this instance
// has read that the clients are on this cluster (Here), it must read the ledger to its end once more. asked is when the caller first
// saw them here.
func (h *Handlers) mayOpen(p *ledger.Partition, asked time.Time) bool {
	c := h.clientsOf(p)
	role := c.RoleOf(p)
	if role.Due() {
		h.switches.MarkAwaited(p)
	}
	if role.Opening() {
		// Opening covers three cases. A switch is making requests wait, and may end at any moment. Or a switch that this instance has
		// yet to read has asked for the partition's failover. Or the clients are here, and that failover is under way.
		return true
	}
	// The clients are here, and p may be outdated: the ledger has not been read to its end, or has a newer entry already.
	return c.OnThisCluster && (!h.readSince(asked) || h.view.Partition(p.Topic, p.Partition) != p)
}

// stopsWait bounds how long after a switch's decision a request waits for the stops of all partitions. One of them may have
// no leader.
const stopsWait = time.Minute

// stopsAreDue reports whether the ledger has yet to get some of a lost source's producers, which come with the stops. A planned
// switch has asked the source's coordinators instead.
func (h *Handlers) stopsAreDue() (due bool) {
	h.view.Each(func(p *ledger.Partition) {
		if !due && p.Prepared() {
			c := h.clientsOf(p)
			due = c.RoleOf(p).Due() && h.switches.ReadersMustWait(p) && h.now().Sub(c.Since) < stopsWait
		}
	})
	return due
}

// readOnly returns the error for an administrator's change to a partition that is not writable.
func (h *Handlers) readOnly(p *ledger.Partition) int16 {
	if h.mayOpen(p, time.Time{}) {
		return kerr.RequestTimedOut.Code
	}
	return kerr.PolicyViolation.Code
}

// A Produce waits for a switch or a levelling for at most arrivalWait, and is then refused with a retriable error. With acks=0,
// a refusal would lose its records unnoticed. So that waits for stopsWait, in which another instance takes over from a dead owner.
const (
	arrivalWait = timing.ArrivalWait
	arrivalPoll = 5 * time.Millisecond
	latePoll    = 100 * time.Millisecond // after arrivalWait
)

// awaitSwitch starts the request once none of its partitions is about to become writable. It does not wait while clients are leaving
// this cluster, because that switch waits for the response.
func (f *produce) awaitSwitch(waited time.Duration) {
	waits := false
	var due []partkey.Key // only at the first look
	for _, t := range f.q.Topics {
		name, ok := f.h.mirrorTopic(t.Name, t.ID)
		for i := 0; ok && i < len(t.Partitions); i++ {
			p := f.h.snapshot(partkey.Of(name, t.Partitions[i].Partition), t.ID)
			if !waits && p != nil && f.h.levelling(p) {
				// A detach is changing clients' offsets to the broker's own. Until all instances know that, they could report different
				// offsets for the same write.
				waits = true
			}
			if p == nil || f.h.writable(p) {
				continue
			}

			role := f.h.clientsOf(p).RoleOf(p)
			if f.mayOpen(p) && !role.Leaving() {
				waits = true // A switch is about to make the partition writable, so a short wait spares the producer an error.
			}
			if waited == 0 && role.Due() && !f.h.switches.ReadersMustWait(p) {
				due = append(due, partkey.Of(name, p.Partition))
			}
		}
	}
	switch {
	case len(due) > 0 && f.mayRedirect():
		f.redirect(due, func() { f.awaitSwitch(arrivalPoll) })
	case waits && waited < arrivalWait:
		f.x.After(arrivalPoll, func() { f.awaitSwitch(waited + arrivalPoll) })
	case waits && f.q.Acks == 0 && waited < stopsWait:
		f.x.After(latePoll, func() { f.awaitSwitch(waited + latePoll) })
	default:
		f.start()
	}
}

// mayRedirect reports whether a refusal before the stop can save the client time. It needs an answer that names the leaders. A
// producer without transactions would gain nothing, because [produce.inOrder] may refuse it once more after the stop.
func (f *produce) mayRedirect() bool {
	return f.q.TransactionalID != nil && f.q.Acks != 0 && f.namesLeaders()
}

// redirect refuses the request at once if this broker doesn't lead one of some partitions, and otherwise calls wait. The client
// comes with the other cluster's leaders, and so finds the new ones while the stops are being stored.
func (f *produce) redirect(due []partkey.Key, wait func()) {
	q, ok := epochQuestions(f.x)
	if !ok {
		wait()
		return
	}
	for _, k := range due {
		addEpochQuestion(q, k.Topic, kmsg.OffsetForLeaderEpochRequestTopicPartition{Partition: k.Partition, CurrentLeaderEpoch: -1})
	}
	ask(f.x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		if !slices.ContainsFunc(r.Topics, ledElsewhere) {
			wait()
			return
		}
		for _, t := range q.Topics {
			f.redirected = append(f.redirected, t.Topic)
		}
		f.start()
	})
}

func ledElsewhere(t kmsg.OffsetForLeaderEpochResponseTopic) bool {
	return slices.ContainsFunc(t.Partitions, func(p kmsg.OffsetForLeaderEpochResponseTopicPartition) bool {
		return p.ErrorCode == retryLater
	})
}

// aheadOfFence reports whether the request passed the mirror's front just before a switch back to the source began to make requests
// wait (the fence). That switch waits for the response before it reads the logs' ends, so the write is safe. A refusal would cost some
// clients seconds.
func (f *produce) aheadOfFence(p *ledger.Partition) bool {
	x, ok := f.x.(Fronter)
	// Front names the mirror whose front the request came through. The switch waits for no other listener's requests. Draining says
	// that it is still waiting for responses, and that the partition is writable.
	throughFront := ok && x.Front() != "" && x.Front() == p.Record.Mirror
	return throughFront && f.h.clientsOf(p).RoleOf(p).Draining()
}

// mayOpen is Handlers.mayOpen from the moment at which the request first saw that clients are here.
func (f *produce) mayOpen(p *ledger.Partition) bool {
	c := f.h.clientsOf(p)
	x, ok := f.x.(Fronter)
	throughFront := ok && x.Front() == p.Record.Mirror
	if throughFront && c.Unfenced && !c.OnThisCluster {
		// The clients were moved off this cluster without waiting for its fronts (Unfenced), as when it counted as lost. This front is
		// about to hear of that and send the client on, so the client must not get a fatal error first.
		return true
	}

	if f.pointed.IsZero() && c.OnThisCluster {
		f.pointed = f.h.now()
	}
	if f.pointed.IsZero() {
		return f.h.mayOpen(p, f.h.now())
	}
	return f.h.mayOpen(p, f.pointed)
}

// retries remembers, for one connection, the first batch of each partition that Lockstep has told a producer to send
// again. A broker that doesn't know the producer takes any sequence. It would accept a batch that was already on its way
// behind the refused one, and then reject the retry for ever.
type retries map[partkey.Key]sequence

type sequence struct {
	producer int64
	epoch    int16
	first    int32
}

// behind reports whether s follows o. Sequences wrap at 2^31.
func (s sequence) behind(o sequence) bool {
	return s.producer == o.producer && s.epoch == o.epoch && (s.first-o.first)<<1 > 0
}

func sequenceOf(s *stoppedPart) (sequence, bool) {
	b, _, err := protocol.NextBatch(s.p.Records)
	if err != nil || b.ProducerID() < 0 {
		return sequence{}, false
	}
	return sequence{b.ProducerID(), b.ProducerEpoch(), b.BaseSequence()}, true
}

// expect notes a batch that is refused for now, so that no later batch of its producer is written before the retry.
func (r *retries) expect(s *stoppedPart) {
	now, ok := sequenceOf(s)
	switch was, waits := (*r)[s.key]; {
	case !ok:
		return // The batch has no sequence number, so the broker can't reject its retry.
	case waits && now.behind(was):
		return // An earlier batch of the producer (was) has been refused too. That one must come first, so it stays noted.
	}

	if *r == nil {
		*r = retries{}
	}
	(*r)[s.key] = now
}

// overtakes reports whether a batch that is about to be written has left a refused one behind.
func (r *retries) overtakes(s *stoppedPart) bool {
	was, waits := (*r)[s.key]
	if !waits {
		return false
	}
	delete(*r, s.key)
	now, ok := sequenceOf(s)
	return ok && now.behind(was)
}
