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

// produce is one Produce request that names a mirror topic. It takes out the partitions that may not be written, sends
// the rest to the broker and merges the answers (M15).
type produce struct {
	h      *Handlers
	x      Exchange
	q      protocol.ProduceRequest
	stops  []*stoppedPart // STOPPED partitions in it: their answers have to be mapped
	first  string         // the first refusal's message
	silent bool           // acks=0

	pointed    time.Time // see mayOpen
	redirected []string  // the topics that redirect has refused
}

// stoppedPart is a STOPPED partition in a Produce request.
type stoppedPart struct {
	nativeCheck
	id   [16]byte
	p    *protocol.ProducePartition
	anon bool // the producer has no id, so the broker detects no duplicates

	arrival producers.Arrival // set by inOrder if the producer has moved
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
	x.OnEnd(h.writes.begin()) // before the view is looked at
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
				s.anon = b.ProducerID() < 0
			}
			f.stops = append(f.stops, s)
			checks = append(checks, &s.nativeCheck)
		}
	}
	if len(f.stops) == 0 {
		f.proceed()
		return
	}
	h.sound(x, false, checks, func() {
		for _, s := range f.stops { // the ledger may have moved meanwhile
			if s.code == retryLater {
				f.inOrder(s) // this refusal serves as well as its own, and spares the client a retry
			}
			if s.code != 0 {
				f.refuse(s, s.code, fmt.Sprintf("topic %s partition %d: this broker doesn't lead it, or has just begun to and may lack records",
					s.key.Topic, s.key.Partition))
			} else if f.allow(s) {
				if x.State().retries.overtakes(s) { // the client then sends both again, in order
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

// allow reports whether a partition may be written, and refuses it if not.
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
	if f.first == "" {
		f.first = message
	}
	s.p.Refuse(code, message)
	if code == retryLater && f.h.view.Partition(s.key.Topic, s.key.Partition) != nil {
		f.x.State().retries.expect(s)
	}
	if code == kerr.PolicyViolation.Code {
		TurnAway(f.x, fmt.Sprintf("the topic %q", s.key.Topic))
	}
	f.h.refusals.say(f.x, f.h.now(), s.key, code, message)
	if f.h.count.Refused != nil {
		f.h.count.Refused(s.key.Topic, s.key.Partition, "Produce")
	}
}

// proceed sends the partitions that were not refused to the broker.
func (f *produce) proceed() {
	refused, all := f.q.Count()
	switch {
	case refused > 0 && f.q.Acks == 0:
		f.x.Close(FaultAcks0Refused, fmt.Errorf("produce with acks=0 refused: %s", f.first))
	case refused == 0 && len(f.stops) == 0:
		f.x.Forward()
	case f.q.Acks == 0:
		// The proxy must learn when and where the batch was written. So it asks the broker for an answer, which the
		// client does not get.
		f.silent = true
		f.q.SetAcks(1)
		f.sendOn()
	case refused == 0:
		f.sendOn()
	case refused == all:
		f.authorise(func() { f.nameLeaders(f.q.AppendAnswer(nil), f.advertise) })
	default:
		f.authorise(f.sendOn)
	}
}

// mayProduce returns code 0 if a client may write to a mirror partition now. It refuses with POLICY_VIOLATION, which
// fails a producer at once. Today's clients don't know KIP-1279's READ_ONLY_TOPIC.
func (f *produce) mayProduce(topic string, id [16]byte, p *protocol.ProducePartition) (code int16, message string) {
	lp := f.h.snapshot(partkey.Of(topic, p.Partition), id)
	if lp == nil {
		return retryLater, fmt.Sprintf("topic %s partition %d belongs to a mirror whose state is not known right now", topic, p.Partition)
	}
	switch {
	case f.h.rewriting(topic):
		return retryLater, fmt.Sprintf("topic %s is being rewritten by lockstep detach", topic)
	case f.h.levelling(lp):
		return retryLater, fmt.Sprintf("topic %s takes no writes for a moment, "+
			"while lockstep detach makes its offsets the same as the brokers'", topic)
	case f.h.writable(lp), f.aheadOfFence(lp):
	case f.mayOpen(lp):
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
			break // the broker says what is wrong with it
		}
		if b.ProducerID() < -1 { // readers would take the producer id for a stamp (M14)
			return kerr.InvalidRecord.Code, fmt.Sprintf("topic %s partition %d: producer id %d is reserved for mirroring",
				topic, p.Partition, b.ProducerID())
		}
		rest = after
	}
	return 0, ""
}

// authorise sends an empty Produce for the refused partitions. A client without the right to write then gets the
// broker's error and learns nothing about the mirror. A broker authorises first, and then answers an empty set of
// records with INVALID_RECORD without writing anything.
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
	ask(f.x, req, func(r *kmsg.ProduceResponse) {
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

// sendOn sends what is allowed, and merges the answers.
func (f *produce) sendOn() {
	var parts protocol.Parts
	f.q.EncodeAllowed(&parts)
	f.x.AskFrame(protocol.KeyProduce, f.q.Version, parts.Bufs(), func(body []byte, err error) {
		if err == nil {
			err = protocol.AdjustLeaderEpochs(protocol.KeyProduce, f.q.Version, body, f.h.shownEpoch)
		}
		r := kmsg.NewPtrProduceResponse()
		if err == nil {
			err = protocol.DecodeBody(f.q.Version, body, r)
		}
		if err != nil {
			f.failed(err)
			return
		}
		f.mapAnswer(r, func() { f.reply(r) })
	})
}

func (f *produce) failed(err error) {
	if !errors.Is(err, ErrExchangeOver) {
		f.x.Close(FaultProtocolError, fmt.Errorf("produce answer: %w", err))
	}
}

func (f *produce) reply(r *kmsg.ProduceResponse) {
	if f.silent {
		for _, t := range r.Topics {
			for _, a := range t.Partitions {
				if a.ErrorCode != 0 { // as a broker does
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
		f.failed(err)
		return
	}
	f.nameLeaders(body, f.advertise)
}

// advertise sends an answer with the proxy's addresses in place of the brokers'.
func (f *produce) advertise(body []byte) {
	var err error
	if to := addresses(f.x); to != nil {
		body, err = protocol.RewriteAddresses(protocol.KeyProduce, f.q.Version, body, to)
	}
	if err != nil {
		f.failed(err)
		return
	}
	f.x.Reply([][]byte{body})
}

// mapAnswer turns the base offsets of STOPPED partitions into virtual ones. It uses the span that contains each offset,
// which may not be the newest (H8).
//
// An offset in the open native span belongs to a new record or a true duplicate. A lower offset means that the broker
// has lost the end of its log, or has matched the producer's sequence number to an older batch. To tell these apart,
// mapAnswer asks whether the broker still has everything below the span.
func (f *produce) mapAnswer(r *kmsg.ProduceResponse, done func()) {
	type place struct {
		s *stoppedPart
		a *kmsg.ProduceResponseTopicPartition
	}
	stops := make(map[partkey.Key]*stoppedPart, len(f.stops))
	for _, s := range f.stops {
		if first := stops[s.key]; first != nil { // named twice
			first.anon = first.anon || s.anon
			continue
		}
		stops[s.key] = s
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
			s := stops[partkey.Of(name, a.Partition)]
			if s == nil {
				continue
			}
			a.LogStartOffset = min(a.LogStartOffset, -1) // keeps moved.NoRetry
			if a.ErrorCode != 0 || a.BaseOffset < 0 {
				continue
			}
			if s.arrival.ID != 0 {
				f.h.order.Written(s.arrival)
			}
			s.log = f.h.snapshot(s.key, s.id) // the ledger may have changed since the request (H10)
			if s.log == nil {
				mapFailed(a, retryLater)
				continue
			}
			if o := nativeSpan(s.log.Log); o == nil || a.BaseOffset < o.PStart {
				older = append(older, place{s, a})
				checks[s] = &s.nativeCheck
				continue
			}
			a.BaseOffset, _ = nativeOffset(s.log, a.BaseOffset)
			if first, ok := f.h.atlas.chart(s.key, s.log).startKnown(s.log, 0); ok {
				a.LogStartOffset = first
			}
		}
	}
	if len(older) == 0 {
		done()
		return
	}
	f.h.sound(f.x, true, slices.Collect(maps.Values(checks)), func() {
		inTurn(len(older), func(i int, next func()) { f.mapOlder(older[i].s, older[i].a, next) }, done)
	})
}

// mapOlder maps a base below the open native span. In an older native span it is a
// true duplicate. Anywhere else it is a duplicate of what a cut has removed, or a
// write that landed after a cut, and readers will never see it.
func (f *produce) mapOlder(s *stoppedPart, a *kmsg.ProduceResponseTopicPartition, done func()) {
	if s.code != 0 {
		mapFailed(a, s.code)
		done()
		return
	}
	if v, ok := nativeOffset(s.log, a.BaseOffset); ok && !s.anon {
		a.BaseOffset = v
		done()
		return
	}
	if f.h.count.DeadDup != nil {
		f.h.count.DeadDup(s.key.Topic, s.key.Partition)
	}
	switch b := s.idempotentBatch(); {
	case s.anon || !s.log.Record.State.Writable():
		mapFailed(a, retryLater) // the retry is written, or is refused with the reason
	case b == nil:
		moved.AbortBatch(a)
	default:
		f.writeAgain(s, b, a, done)
		return
	}
	done()
}

func mapFailed(a *kmsg.ProduceResponseTopicPartition, code int16) {
	a.ErrorCode = code
	a.BaseOffset = -1
	a.LogAppendTime = -1
}
