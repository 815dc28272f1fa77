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

// switchView is the part of the in-memory ledger (ledger.View) that the handlers read during a switch. It shows which cluster a mirror's
// clients use, and whether a partition may be read or written yet.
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

// mayBecomeWritable reports whether a switch may make a read-only partition writable in a moment. The partition's clients must then not get
// the fatal read-only error.
//
// The switch's outcome and the partition's state lie in different ledger partitions. So after this instance has read that the clients are
// on this cluster, it must read the ledger to its end once more. seenAt is when the caller first saw that the clients are on this cluster.
func (h *Handlers) mayBecomeWritable(p *ledger.Partition, seenAt time.Time) bool {
	c := h.clientsOf(p)
	role := c.RoleOf(p)
	if role.FailoverDue() {
		h.switches.MarkAwaited(p)
	}
	if role.WritableSoon() {
		// This covers three cases. A switch is making requests wait, and may end at any moment. Or the partition's failover was requested
		// by a switch that this instance has not read from the ledger yet. Or the clients are on this cluster, and the failover is under
		// way.
		return true
	}
	// The clients are on this cluster, so the partition may have become writable since p was read. The result is true if this instance has
	// yet to read the ledger to its end, or already has a newer state than p.
	return c.OnThisCluster && (!h.readSince(seenAt) || h.view.Partition(p.Topic, p.Partition) != p)
}

// failoverWait limits how long after a switch's decision a request waits for all partitions to fail over. The limit is needed because a
// partition may have no leader.
const failoverWait = time.Minute

// failoversPending reports whether the source is lost and some partitions have yet to fail over. Requests about the source's transactions
// must then wait. Each partition's failover stores the state of its producers in the ledger, so that state is incomplete until the last
// failover. A planned switch needs no such wait, because it gets the state from the source's coordinators.
func (h *Handlers) failoversPending() (due bool) {
	h.view.Each(func(p *ledger.Partition) {
		if !due && p.Prepared() {
			c := h.clientsOf(p)
			due = c.RoleOf(p).FailoverDue() && h.switches.ReadersMustWait(p) && h.now().Sub(c.Since) < failoverWait
		}
	})
	return due
}

// readOnlyError returns the error for an administrator's change to a partition that is not writable.
func (h *Handlers) readOnlyError(p *ledger.Partition) int16 {
	if h.mayBecomeWritable(p, time.Time{}) {
		return kerr.RequestTimedOut.Code
	}
	return kerr.PolicyViolation.Code
}

// A Produce waits at most switchWait for a switch or a detach, and is then refused with a retriable error. With acks=0, a refusal would
// lose the records unnoticed, so such a Produce waits much longer: up to a minute (failoverWait). That is enough even if an instance dies,
// and another must fail its partitions over.
const (
	switchWait = timing.FailoverWait
	switchPoll = 5 * time.Millisecond
	slowPoll   = 100 * time.Millisecond // the poll interval after switchWait has passed
)

// awaitSwitch delays the request while any of its partitions is about to become writable, and then calls start. It does not wait while a
// switch is moving the clients away from this cluster, because that switch waits for the request's response.
func (f *produce) awaitSwitch(waited time.Duration) {
	waits := false
	// due lists the partitions whose clients a switch has moved here, but which have not failed over yet. It is filled only before the
	// first wait.
	var due []partkey.Key
	for _, t := range f.q.Topics {
		name, ok := f.h.mirrorTopic(t.Name, t.ID)
		for i := 0; ok && i < len(t.Partitions); i++ {
			p := f.h.snapshot(partkey.Of(name, t.Partitions[i].Partition), t.ID)
			if !waits && p != nil && f.h.writesAwaitDetach(p) {
				// A detach is changing clients' offsets to the broker's own. Until all instances have read that change, they could report
				// different offsets for the same write.
				waits = true
			}
			if p == nil || f.h.writable(p) {
				continue
			}

			role := f.h.clientsOf(p).RoleOf(p)
			if f.mayBecomeWritable(p) && !role.Leaving() {
				waits = true // A switch is about to make the partition writable, so a short wait spares the producer an error.
			}
			if waited == 0 && role.FailoverDue() && !f.h.switches.ReadersMustWait(p) {
				due = append(due, partkey.Of(name, p.Partition))
			}
		}
	}
	switch {
	case len(due) > 0 && f.mayRedirect():
		f.redirect(due, func() { f.awaitSwitch(switchPoll) })
	case waits && waited < switchWait:
		f.x.After(switchPoll, func() { f.awaitSwitch(waited + switchPoll) })
	case waits && f.q.Acks == 0 && waited < failoverWait:
		f.x.After(slowPoll, func() { f.awaitSwitch(waited + slowPoll) })
	default:
		f.start()
	}
}

// mayRedirect reports whether the proxy may refuse a Produce early to tell the client the current leaders (see redirect). The response's
// version must be able to carry the leaders. Only a transactional producer gains time by this. Any other may be refused once more after the
// failover, by [produce.checkOrder].
func (f *produce) mayRedirect() bool {
	return f.q.TransactionalID != nil && f.q.Acks != 0 && f.supportsLeaderHints()
}

// redirect tells a client that has just been switched where the leaders are, because it still uses the other cluster's leaders. The
// parameter due lists the request's partitions that have yet to fail over. If another broker leads any of them, redirect refuses the
// request at once, so that the client can find the leaders during the failover. Otherwise it calls wait, which waits for the failover.
func (f *produce) redirect(due []partkey.Key, wait func()) {
	q, ok := newEpochRequest(f.x)
	if !ok {
		wait()
		return
	}
	for _, k := range due {
		addEpochPartition(q, k.Topic, kmsg.OffsetForLeaderEpochRequestTopicPartition{Partition: k.Partition, CurrentLeaderEpoch: -1})
	}
	sendRequest(f.x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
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

// aheadOfFence reports whether this Produce may still be written, although a switch is moving the clients away from this cluster. That is
// so if the request passed the front just before the switch reached FENCED. The switch waits for the response before it reads the logs'
// ends, so the records will be copied. Refusing the request would delay some clients by seconds.
func (f *produce) aheadOfFence(p *ledger.Partition) bool {
	x, ok := f.x.(FrontNamer)
	// The switch waits only for requests that came through the mirror's own front. Draining means that the switch is still waiting for
	// responses, and that the partition is writable.
	throughFront := ok && x.Front() != "" && x.Front() == p.Record.Mirror
	return throughFront && f.h.clientsOf(p).RoleOf(p).Draining()
}

// mayBecomeWritable reports whether a switch may let this Produce succeed in a moment, although the partition is read-only now. The client
// must then not get a fatal error.
func (f *produce) mayBecomeWritable(p *ledger.Partition) bool {
	c := f.h.clientsOf(p)
	x, ok := f.x.(FrontNamer)
	throughFront := ok && x.Front() == p.Record.Mirror
	if throughFront && c.Unfenced && !c.OnThisCluster {
		// The clients were moved off this cluster without waiting for its fronts (Unfenced), for example because the cluster was declared
		// lost. This front will soon read that from the ledger and send the client to the other cluster. The client must not get a fatal
		// error before then.
		return true
	}

	if f.switchSeenAt.IsZero() && c.OnThisCluster {
		f.switchSeenAt = f.h.now()
	}
	if f.switchSeenAt.IsZero() {
		return f.h.mayBecomeWritable(p, f.h.now())
	}
	return f.h.mayBecomeWritable(p, f.switchSeenAt)
}

// pendingRetries remembers, for each partition on one connection, the first batch that the proxy has refused with a retriable error. It
// prevents a later batch of the same producer from being written before the retry. A broker that doesn't know the producer accepts any
// sequence number. So it would accept a later batch that was already in flight, and then reject the retry for ever.
type pendingRetries map[partkey.Key]batchSequence

// batchSequence is the producer id, producer epoch and first sequence number of a batch. The proxy compares these to find out which of a
// producer's batches comes first.
type batchSequence struct {
	producer int64
	epoch    int16
	first    int32
}

// follows reports whether s is a later batch of the same producer and epoch as o. Sequence numbers wrap at 2^31.
func (s batchSequence) follows(o batchSequence) bool {
	return s.producer == o.producer && s.epoch == o.epoch && (s.first-o.first)<<1 > 0
}

func sequenceOf(s *stoppedPart) (batchSequence, bool) {
	b, _, err := protocol.NextBatch(s.p.Records)
	if err != nil || b.ProducerID() < 0 {
		return batchSequence{}, false
	}
	return batchSequence{b.ProducerID(), b.ProducerEpoch(), b.BaseSequence()}, true
}

// expect remembers a batch that was refused with a retriable error, so that no later batch of its producer is written before the retry.
func (r *pendingRetries) expect(s *stoppedPart) {
	now, ok := sequenceOf(s)
	switch was, waits := (*r)[s.key]; {
	case !ok:
		// A broker rejects a late retry only because of its sequence number. This batch has none, so it need not be remembered.
		return
	case waits && now.follows(was):
		return // An earlier batch of the producer was refused too. That earlier batch must be retried first, so its entry is kept.
	}

	if *r == nil {
		*r = pendingRetries{}
	}
	(*r)[s.key] = now
}

// overtakes reports whether the producer of s has yet to retry an earlier batch, which the proxy refused with a retriable error. Writing s
// now would put the two batches out of order.
func (r *pendingRetries) overtakes(s *stoppedPart) bool {
	was, waits := (*r)[s.key]
	if !waits {
		return false
	}
	delete(*r, s.key)
	now, ok := sequenceOf(s)
	return ok && now.follows(was)
}
