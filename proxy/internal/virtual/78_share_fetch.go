package virtual

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// shareFetch is a ShareFetch of a session with a mirror topic, or behind a gate.
type shareFetch struct {
	*shareCall
	q        *kmsg.ShareFetchRequest
	r        *kmsg.ShareFetchResponse
	left     []*sharePart // those that the client wants and the broker is not asked for
	got      []*acquired
	answered time.Time
	told     bool // the exchange tells what its gate withholds
	served   bool // the answer has records of a surplus
}

func (h *Handlers) handleShareFetch(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrShareFetchRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	f := &shareFetch{shareCall: h.newShareCall(x, q, q.GroupID, q.MemberID, q.ShareSessionEpoch), q: q}
	switch {
	case f.epoch == sessionEpochInitial:
		f.begin()
	case f.valid():
	case f.s == nil && f.epoch == sessionEpochFinal && !slices.ContainsFunc(q.Topics, f.ofMirror):
		x.Forward()
		return
	default: // the broker's session may have a topic that has become a mirror topic (M3)
		f.restart()
		return
	}
	f.update()
	if gated := f.h.shareGate.used(); gated || !f.s.plain() {
		if gated {
			f.watchGate()
		}
		askShare(f.shareCall, f.upstream(), f.take)
		return
	}
	for _, p := range f.s.parts {
		p.fetched = p.wanted
	}
	f.s.tidy()
	x.Forward()
}

func (f *shareFetch) ofMirror(t kmsg.ShareFetchRequestTopic) bool {
	_, ok := f.h.mirrorTopic("", t.TopicID)
	return ok
}

// update applies the request to the client's session.
func (f *shareFetch) update() {
	for _, t := range f.q.Topics {
		for _, asked := range t.Partitions {
			p := f.part(t.TopicID, asked.Partition)
			p.wanted = true
			p.maxBytes = asked.PartitionMaxBytes
			var acks []acknowledgement
			for _, a := range asked.AcknowledgementBatches {
				acks = append(acks, acknowledgement(a))
			}
			if len(acks) > 0 {
				f.acknowledge(p, acks)
			}
		}
	}
	if f.epoch == sessionEpochInitial {
		return
	}
	for _, t := range f.q.ForgottenTopicsData {
		for _, partition := range t.Partitions {
			// A client that has learnt another id of the topic adds that one, and forgets the former.
			if p := f.s.parts[shareKey{topicIDs{f.h}.Own(t.TopicID), partition}]; p != nil && p.shown == t.TopicID {
				p.wanted = false
			}
		}
	}
}

// rebuilt reports whether the mirror may be writing batches that are hidden now and will be shown. It does so during a failover, and
// while it writes a compacted log anew (Shadow).
func rebuilt(p *ledger.Partition) bool {
	return p.Record.Shadow != nil || p.Record.State == epoch.StateStopping
}

// servable reports whether the broker may hand out a partition's records. It counts a delivery for each one, and gives a
// record up after a few. So it must not be asked while the proxy could not pass them on.
func (f *shareFetch) servable(p *sharePart) bool {
	if out := f.keptOut(p); out || p.topic == "" {
		return !out
	}

	now := f.h.shareLog(p)
	switch {
	case now == nil:
		return false // This instance has no fresh, usable ledger entry, so it can't tell which batches are hidden.
	case len(p.parked) > 0:
		return false // The member still locks batches (parked) of which the ledger has yet to tell whether they are shown or hidden.
	case rebuilt(now) || f.h.rewriting(p.topic):
		return false // The mirror or a detach may be writing batches that are hidden only for now. The group must not pass them (M12).
	}
	// A partition is Provisional in two cases. A switch that may still be given up could take its newest records back (W15). Or its
	// readers come from a lost source, and must wait until the failover has fixed the log's end (W35).
	return f.h.switches == nil || !f.h.switches.ReadersMustWait(now)
}

// fetches reports whether the request asks for records.
func (f *shareFetch) fetches() bool { return !f.q.IsRenewAck && f.epoch != sessionEpochFinal }

// upstream returns the request that brings the broker's session in line with the client's.
func (f *shareFetch) upstream() *kmsg.ShareFetchRequest {
	up := *f.q
	up.ShareSessionEpoch = f.s.brokerEpoch(f.epoch)
	up.Topics = nil
	up.ForgottenTopicsData = nil
	most := f.h.fetchUpstreamMax
	if r, ok := f.x.(Rationer); ok {
		most = r.Ration(most)
	}
	up.MaxBytes = min(up.MaxBytes, most)
	up.MinBytes = min(up.MinBytes, up.MaxBytes)
	fetches := f.fetches()
	sated := f.s.hasSurplus()
	if sated {
		up.MaxWaitMillis = 0 // the member's records are here already
	}
	named := map[[16]byte]int{}
	forgotten := map[[16]byte]int{}
	for _, p := range f.s.parts {
		entry := kmsg.ShareFetchRequestTopicPartition{Partition: p.partition, PartitionMaxBytes: p.maxBytes}
		if acks := f.acks[p]; acks != nil {
			for _, a := range acks.physical {
				entry.AcknowledgementBatches = append(entry.AcknowledgementBatches,
					kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch(a))
			}
		}

		// A request names a partition to acknowledge its records, or to add it to the broker's session. wanted says that the client's
		// session has the partition, and fetched that the broker's has it. A sated member still has records waiting in the proxy.
		due := p.wanted && !sated && f.servable(p)
		joins := due && fetches && !p.fetched
		if len(entry.AcknowledgementBatches) > 0 || joins {
			t := inTopic(&up.Topics, named, p.id, kmsg.ShareFetchRequestTopic{TopicID: p.id})
			t.Partitions = append(t.Partitions, entry)
			p.fetched = true
		}
		if p.fetched && !due {
			t := inTopic(&up.ForgottenTopicsData, forgotten, p.id, kmsg.ShareFetchRequestForgottenTopicsData{TopicID: p.id})
			t.Partitions = append(t.Partitions, p.partition)
			p.fetched = false
		}
		if p.wanted && !due && fetches {
			f.left = append(f.left, p)
		}
	}
	return &up
}

// take begins the work on the broker's answer.
func (f *shareFetch) take(r *kmsg.ShareFetchResponse) {
	f.answered = f.h.now()
	f.r = r
	if r.ErrorCode != 0 {
		f.end() // it is not known which partitions the broker's session has now
		r.Topics = nil
		replyKmsg(f.x, r)
		return
	}
	for i := range r.Topics {
		for j := range r.Topics[i].Partitions {
			a := &r.Topics[i].Partitions[j]
			p := f.s.parts[shareKey{r.Topics[i].TopicID, a.Partition}]
			if p == nil {
				continue
			}
			if acks := f.acks[p]; acks != nil {
				acks.code = cmp.Or(acks.code, a.AcknowledgeErrorCode)
			}
			if p.topic != "" {
				f.got = append(f.got, newAcquired(p, a))
			}
		}
	}
	f.settle()
	f.decode(func() { f.learn(func() { f.vouch(f.deliver) }) })
}

// deliver hands the live records to the member, and acknowledges the hidden ones in its name.
func (f *shareFetch) deliver() {
	if !f.valid() { // a topic has changed during the long poll
		f.restart()
		return
	}
	own := f.ownAcknowledge(0)
	places := map[[16]byte]int{}
	for _, p := range f.s.parts {
		if acks := f.giveBack(p); len(acks) > 0 {
			addAcks(own, places, p, acks)
			f.left = slices.DeleteFunc(f.left, func(q *sharePart) bool { return q == p }) // a request names a partition once
		}
	}
	for _, p := range f.left {
		if len(p.parked) > 0 {
			addAcks(own, places, p, f.unpark(p))
		} else {
			addAcks(own, places, p, f.release(p))
		}
	}
	for _, g := range f.got {
		hidden, ok := f.sort(g)
		if !ok {
			f.restart()
			return
		}
		addAcks(own, places, g.part, hidden)
	}
	f.fit()
	if len(own.Topics) == 0 || f.epoch == sessionEpochFinal {
		f.linger()
		return
	}
	// If the broker refuses, the locks run out, and the same records come again.
	own.ShareSessionEpoch = f.s.brokerEpoch(f.epoch%math.MaxInt32 + 1)
	f.s.own++
	ask(f.x, own, func(*kmsg.ShareAcknowledgeResponse) { f.reply() })
}

// shareLinger bounds the wait of a client none of whose partitions can be served.
const shareLinger = 500 * time.Millisecond

// linger replies. A broker answers at once if its session has no partition, and the client would then spin.
func (f *shareFetch) linger() {
	idle := len(f.left) > 0 && len(f.acks) == 0 && !f.served
	for _, p := range f.s.parts {
		idle = idle && !p.fetched
	}
	if !idle {
		f.reply()
		return
	}
	f.x.After(min(time.Duration(f.q.MaxWaitMillis)*time.Millisecond, shareLinger), f.reply)
}

// reply answers with the client's topic ids, and adds what only the proxy has to say.
func (f *shareFetch) reply() {
	theirs := f.r.Topics
	places := map[[16]byte]int{}
	told := map[*sharePart]bool{}
	f.r.Topics = nil
	tell := func(p *sharePart, a kmsg.ShareFetchResponseTopicPartition) {
		if acks := f.acks[p]; acks != nil {
			a.AcknowledgeErrorCode = acks.code
		}
		if a.Records == nil {
			a.Records = []byte{} // Java takes no null here
		}
		t := inTopic(&f.r.Topics, places, p.shown, kmsg.ShareFetchResponseTopic{TopicID: p.shown})
		t.Partitions = append(t.Partitions, a)
		told[p] = true
	}
	for _, t := range theirs {
		for _, a := range t.Partitions {
			if p := f.s.parts[shareKey{t.TopicID, a.Partition}]; p != nil {
				tell(p, a)
			}
		}
	}
	for p, acks := range f.acks {
		if !told[p] && len(acks.physical) == 0 {
			tell(p, p.emptyAnswer(0))
		}
	}
	for _, p := range f.left { // the client wants these partitions, but the broker was not asked for them
		if told[p] || f.acks[p] != nil {
			continue // The partition is in the response already, or the client has acknowledged records of it.
		}
		if p.topic != "" && f.h.shareLog(p) == nil {
			// The broker was not asked for this mirror partition, because this instance has no fresh, usable ledger entry for it.
			// Without the retriable error, the client would take the partition for idle.
			tell(p, p.emptyAnswer(retryLater))
		}
	}
	f.s.tidy()
	replyKmsg(f.x, f.r)
}

func (p *sharePart) emptyAnswer(code int16) kmsg.ShareFetchResponseTopicPartition {
	a := kmsg.NewShareFetchResponseTopicPartition()
	a.Partition = p.partition
	a.ErrorCode = code
	a.CurrentLeader.LeaderID = -1
	a.CurrentLeader.LeaderEpoch = -1
	return a
}

// noSharedMirrors is noMirrors for the answer to a ShareFetch.
func (h *Handlers) noSharedMirrors(version int16, body []byte) error {
	r := kmsg.NewPtrShareFetchResponse()
	if err := protocol.DecodeBody(version, body, r); err != nil {
		return err
	}
	for _, t := range r.Topics {
		if _, ok := h.mirrorTopic("", t.TopicID); ok {
			return ErrTopicsMoved
		}
	}
	return nil
}
