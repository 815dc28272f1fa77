package virtual

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// produce holds the state of one client's Produce request that includes a mirror topic. Its methods refuse the partitions that are not
// writable, send the other partitions to the broker, and merge both results into one response (M15).
type produce struct {
	h            *Handlers
	x            Exchange
	q            protocol.ProduceRequest
	stoppedParts []*stoppedPart // the STOPPED partitions, whose offsets in the response must be translated
	firstRefusal string         // the first refusal's message
	noResponse   bool           // the client sent acks=0

	// switchSeenAt is the time at which this request first saw that a switch has moved the clients to this cluster. The proxy reads the
	// ledger up to that time before it refuses a partition as read-only.
	switchSeenAt time.Time
	redirected   []string // the topics that were refused early, so that the client finds their new leaders (see redirect)
}

// stoppedPart is the entry of a failed-over (STOPPED) partition in a Produce request. Before the write, the proxy uses it to check that the
// broker has lost no records from before the failover. After the write, the proxy uses it to translate the offset in the broker's response.
type stoppedPart struct {
	nativeCheck
	id           [16]byte
	p            *protocol.ProducePartition
	noProducerID bool // the producer has no id, so the broker detects no duplicates

	movedProducer producers.PartitionProducer // set by checkOrder if the producer has moved from the other cluster
}

func (h *Handlers) handleProduce(x Exchange, version int16, body []byte) {
	f := &produce{h: h, x: x}
	if err := f.q.Decode(version, body); err != nil {
		badRequest(x, err)
		return
	}
	f.awaitSwitch(0)
}

func (f *produce) start() {
	h, x := f.h, f.x
	// A failback waits for the writes in h.writes. This write is added before the ledger is read, so either the failback waits for the
	// write, or the write sees the failback.
	x.OnEnd(h.writes.begin())
	var checks []*nativeCheck
	for i := range f.q.Topics {
		t := &f.q.Topics[i]
		name, ok := h.mirrorTopic(t.Name, t.ID)
		if !ok {
			continue
		}
		for j := range t.Partitions {
			s := &stoppedPart{id: t.ID, p: &t.Partitions[j]}
			s.key = partkey.Of(name, s.p.Partition)
			if !f.allow(s) {
				continue
			}
			if b, _, err := protocol.NextBatch(s.p.Records); err == nil {
				s.noProducerID = b.ProducerID() < 0
			}
			f.stoppedParts = append(f.stoppedParts, s)
			checks = append(checks, &s.nativeCheck)
		}
	}
	if len(f.stoppedParts) == 0 {
		f.proceed()
		return
	}
	h.checkNative(x, false, checks, func() {
		for _, s := range f.stoppedParts { // The ledger may have changed during the check.
			if s.code == retryLater {
				// After a producer has moved, checkOrder may refuse its first batch once, to make it resend in order. This batch is refused
				// anyway, so calling checkOrder now spares the producer a second refusal.
				f.checkOrder(s)
			}
			if s.code != 0 {
				f.refuse(s, s.code, fmt.Sprintf("topic %s partition %d: this broker doesn't lead it, or has just begun to and may lack records",
					s.key.Topic, s.key.Partition))
			} else if f.allow(s) {
				if x.State().retries.overtakes(s) {
					// The producer must still retry an earlier batch, which this batch would overtake. Closing the connection makes the
					// producer resend both batches in order.
					x.Close(FaultViewStale,
						fmt.Errorf("topic %s partition %d became writable between two batches of a producer", s.key.Topic, s.key.Partition))
					return
				}
				f.admit(s)
			}
		}
		f.proceed()
	})
}

// allow reports whether a partition may be written. If not, allow refuses the partition.
func (f *produce) allow(s *stoppedPart) bool {
	code, message := f.mayProduce(s.key.Topic, s.id, s.p)
	if code != 0 {
		f.refuse(s, code, message)
		return false
	}
	s.log = f.h.snapshot(s.key, s.id)
	return s.log != nil
}

func (f *produce) refuse(s *stoppedPart, code int16, message string) {
	if f.firstRefusal == "" {
		f.firstRefusal = message
	}
	s.p.Refuse(code, message)
	if code == retryLater && f.h.view.Partition(s.key.Topic, s.key.Partition) != nil {
		f.x.State().retries.expect(s)
	}
	if code == kerr.PolicyViolation.Code {
		ReportRefusal(f.x, fmt.Sprintf("the topic %q", s.key.Topic))
	}
	f.h.refusals.log(f.x, f.h.now(), s.key, code, message)
	if f.h.count.Refused != nil {
		f.h.count.Refused(s.key.Topic, s.key.Partition, "Produce")
	}
}

// proceed sends the allowed partitions to the broker, and has the refused partitions reported to the client.
func (f *produce) proceed() {
	refused, all := f.q.Count()
	switch {
	case refused > 0 && f.q.Acks == 0:
		f.x.Close(FaultAcks0Refused, fmt.Errorf("produce with acks=0 refused: %s", f.firstRefusal))
	case refused == 0 && len(f.stoppedParts) == 0:
		f.x.Forward()
	case f.q.Acks == 0:
		// With acks=0, the broker would not respond. But the proxy needs the response to know that the write has ended, and that its offset
		// is visible to consumers. So the proxy sends acks=1, and doesn't pass the response on.
		f.noResponse = true
		f.q.SetAcks(1)
		f.sendAllowed()
	case refused == 0:
		f.sendAllowed()
	case refused == all:
		f.authorise(func() { f.addLeaderHints(f.q.AppendAnswer(nil), f.replyWithProxyAddresses) })
	default:
		f.authorise(f.sendAllowed)
	}
}

// mayProduce returns code 0 if a client may write to a mirror partition now. For a read-only partition it returns POLICY_VIOLATION, which
// fails a producer at once. Today's clients don't support KIP-1279's READ_ONLY_TOPIC.
func (f *produce) mayProduce(topic string, id [16]byte, p *protocol.ProducePartition) (code int16, message string) {
	lp := f.h.snapshot(partkey.Of(topic, p.Partition), id)
	if lp == nil {
		return retryLater, fmt.Sprintf("topic %s partition %d belongs to a mirror whose state is not known right now", topic, p.Partition)
	}
	switch {
	case f.h.rewriting(topic):
		return retryLater, fmt.Sprintf("topic %s is being rewritten by lockstep detach", topic)
	case f.h.writesAwaitDetach(lp):
		return retryLater, fmt.Sprintf("topic %s takes no writes for a moment, "+
			"while lockstep detach makes its offsets the same as the brokers'", topic)
	case f.h.writable(lp), f.aheadOfFence(lp):
	case f.mayBecomeWritable(lp):
		return retryLater, fmt.Sprintf("topic %s partition %d takes no writes while the clients of mirror %q are being switched",
			topic, p.Partition, lp.Record.Mirror)
	case lp.Record.State.Writable():
		return kerr.PolicyViolation.Code,
			fmt.Sprintf("topic %s partition %d is read-only, because the clients of mirror %q are on its source",
				topic, p.Partition, lp.Record.Mirror)
	default:
		return kerr.PolicyViolation.Code,
			fmt.Sprintf("topic %s partition %d is mirrored by mirror %q and is %s: read-only until it is failed over",
				topic, p.Partition, lp.Record.Mirror, lp.Record.State)
	}
	for rest := p.Records; len(rest) > 0; {
		b, after, err := protocol.NextBatch(rest)
		if err != nil {
			break // The broker will reject the malformed batch with its own error.
		}
		if b.ProducerID() < -1 { // Such producer ids are reserved: in mirrored batches, they encode the source offset (M14).
			return kerr.InvalidRecord.Code, fmt.Sprintf("topic %s partition %d: producer id %d is reserved for mirroring",
				topic, p.Partition, b.ProducerID())
		}
		rest = after
	}
	return 0, ""
}

// authorise checks whether the client may write to the partitions that the proxy has refused. A client without that right gets the broker's
// error instead of the proxy's, and so learns nothing about the mirror.
//
// The check is a Produce request that lists those partitions but has no records. The broker checks the ACLs, and then rejects the request
// with INVALID_RECORD, so nothing is written.
func (f *produce) authorise(done func()) {
	req := kmsg.NewPtrProduceRequest()
	req.Version = f.q.Version
	req.Acks = -1
	req.TimeoutMillis = f.q.TimeoutMillis
	type place struct {
		topic string
		id    [16]byte
		p     int32
	}
	at := map[place]*protocol.ProducePartition{}
	for i := range f.q.Topics {
		t := &f.q.Topics[i]
		rt := kmsg.NewProduceRequestTopic()
		rt.Topic = t.Name
		rt.TopicID = t.ID
		for j := range t.Partitions {
			p := &t.Partitions[j]
			if !p.Refused() {
				continue
			}
			at[place{t.Name, t.ID, p.Partition}] = p
			rp := kmsg.NewProduceRequestTopicPartition()
			rp.Partition = p.Partition
			rp.Records = []byte{}
			rt.Partitions = append(rt.Partitions, rp)
		}
		if len(rt.Partitions) > 0 {
			req.Topics = append(req.Topics, rt)
		}
	}
	sendRequest(f.x, req, func(r *kmsg.ProduceResponse) {
		for _, t := range r.Topics {
			for _, a := range t.Partitions {
				p := at[place{t.Topic, t.TopicID, a.Partition}]
				if p == nil {
					continue
				}
				switch a.ErrorCode {
				case 0, kerr.InvalidRecord.Code, kerr.CorruptMessage.Code, kerr.PolicyViolation.Code:
				default:
					message := ""
					if a.ErrorMessage != nil {
						message = *a.ErrorMessage
					}
					p.Refuse(a.ErrorCode, message)
				}
			}
		}
		done()
	})
}

// sendAllowed sends the allowed partitions to the broker. It then merges the broker's response with the proxy's errors for the refused
// partitions.
func (f *produce) sendAllowed() {
	var parts protocol.Parts
	f.q.EncodeAllowed(&parts)
	f.x.SendFrame(protocol.KeyProduce, f.q.Version, parts.Bufs(), func(body []byte, err error) {
		if err == nil {
			err = protocol.AdjustLeaderEpochs(protocol.KeyProduce, f.q.Version, body, f.h.shownEpoch)
		}
		r := kmsg.NewPtrProduceResponse()
		if err == nil {
			err = protocol.DecodeBody(f.q.Version, body, r)
		}
		if err != nil {
			f.closeOnError(err)
			return
		}
		f.translateResponse(r, func() { f.reply(r) })
	})
}

func (f *produce) closeOnError(err error) {
	if !errors.Is(err, ErrExchangeOver) {
		f.x.Close(FaultProtocolError, fmt.Errorf("produce answer: %w", err))
	}
}

func (f *produce) reply(r *kmsg.ProduceResponse) {
	if f.noResponse {
		for _, t := range r.Topics {
			for _, a := range t.Partitions {
				if a.ErrorCode != 0 { // A broker also closes the connection when a write with acks=0 fails.
					f.x.Close(FaultAcks0Refused,
						fmt.Errorf("produce with acks=0 to %s failed: %w", t.Topic, kerr.ErrorForCode(a.ErrorCode)))
					return
				}
			}
		}
		f.x.ReplyNothing()
		return
	}
	if addresses(f.x) == nil {
		r.Brokers = nil
	}
	body, err := f.q.MergeAnswer(r.AppendTo(nil))
	if err != nil {
		f.closeOnError(err)
		return
	}
	f.addLeaderHints(body, f.replyWithProxyAddresses)
}

// replyWithProxyAddresses replaces the brokers' addresses in a response with the proxy's, and sends the response to the client.
func (f *produce) replyWithProxyAddresses(body []byte) {
	var err error
	if to := addresses(f.x); to != nil {
		body, err = protocol.RewriteAddresses(protocol.KeyProduce, f.q.Version, body, to)
	}
	if err != nil {
		f.closeOnError(err)
		return
	}
	f.x.Reply([][]byte{body})
}

// translateResponse converts the base offsets in a Produce response from the broker's offsets to the offsets that clients see. It does so
// for failed-over (STOPPED) partitions.
//
// Normally a base offset lies in the part of the log that clients have written since the last failover. An offset before that part has two
// possible causes (H8). Either the broker has lost the end of its log, or it has taken the batch for a duplicate of an older batch.
// translateResponse checks for lost records first, and leaves the rest to translateOlderOffset.
func (f *produce) translateResponse(r *kmsg.ProduceResponse, done func()) {
	type place struct {
		s *stoppedPart
		a *kmsg.ProduceResponseTopicPartition
	}
	byKey := make(map[partkey.Key]*stoppedPart, len(f.stoppedParts))
	for _, s := range f.stoppedParts {
		if first := byKey[s.key]; first != nil { // The request lists the partition twice.
			first.noProducerID = first.noProducerID || s.noProducerID
			continue
		}
		byKey[s.key] = s
	}
	var older []place
	checks := map[*stoppedPart]*nativeCheck{}
	for i := range r.Topics {
		t := &r.Topics[i]
		name, ok := f.h.mirrorTopic(t.Topic, t.TopicID)
		if !ok {
			continue
		}
		for j := range t.Partitions {
			a := &t.Partitions[j]
			s := byKey[partkey.Of(name, a.Partition)]
			if s == nil {
				continue
			}
			// The broker's own log start must not reach the client, so it becomes -1 (unknown). A lower value is kept: the proxy sets
			// moved.NoRetry (-2) to make a Java producer abort its transaction.
			a.LogStartOffset = min(a.LogStartOffset, -1)
			if a.ErrorCode != 0 || a.BaseOffset < 0 {
				continue
			}
			if s.movedProducer.ID != 0 {
				f.h.order.MarkWritten(s.movedProducer)
			}
			s.log = f.h.snapshot(s.key, s.id) // the ledger may have changed since the request (H10)
			if s.log == nil {
				setProduceError(a, retryLater)
				continue
			}
			if o := nativeSpan(s.log.Log); o == nil || a.BaseOffset < o.PStart {
				older = append(older, place{s, a})
				checks[s] = &s.nativeCheck
				continue
			}
			a.BaseOffset, _ = nativeOffset(s.log, a.BaseOffset)
			if first, ok := f.h.indexes.get(s.key, s.log).startKnown(s.log, 0); ok {
				a.LogStartOffset = first
			}
		}
	}
	if len(older) == 0 {
		done()
		return
	}
	f.h.checkNative(f.x, true, slices.Collect(maps.Values(checks)), func() {
		runSteps(len(older), func(i int, next func()) { f.translateOlderOffset(older[i].s, older[i].a, next) }, done)
	})
}

// translateOlderOffset handles a Produce response whose base offset lies before the last failover. Usually the broker has taken the batch
// for a duplicate, and has returned the offset of the original.
//
// If the original is a client's batch that is still visible, the producer gets its offset. Otherwise consumers would never see the records:
// a truncation has hidden the original, or the batch was written after a truncation. The batch is then written again, or the producer gets
// an error.
func (f *produce) translateOlderOffset(s *stoppedPart, a *kmsg.ProduceResponseTopicPartition, done func()) {
	if s.code != 0 {
		setProduceError(a, s.code)
		done()
		return
	}
	if v, ok := nativeOffset(s.log, a.BaseOffset); ok && !s.noProducerID {
		a.BaseOffset = v
		done()
		return
	}
	if f.h.count.HiddenDuplicate != nil {
		f.h.count.HiddenDuplicate(s.key.Topic, s.key.Partition)
	}
	switch b := s.idempotentBatch(); {
	case s.noProducerID || !s.log.Record.State.Writable():
		// The client's retry will be written, or will get the read-only error if the partition is no longer writable.
		setProduceError(a, retryLater)
	case b == nil:
		moved.AbortBatch(a)
	default:
		f.writeAgain(s, b, a, done)
		return
	}
	done()
}

func setProduceError(a *kmsg.ProduceResponseTopicPartition, code int16) {
	a.ErrorCode = code
	a.BaseOffset = -1
	a.LogAppendTime = -1
}
