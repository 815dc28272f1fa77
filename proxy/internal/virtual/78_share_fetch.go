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

// shareFetch holds the state of one client's ShareFetch request while the proxy rewrites it. That is needed if the share session has a
// mirror topic, or if zero_loss may withhold records. Its methods translate offsets and acknowledgements, and filter the broker's response.
type shareFetch struct {
	*shareCall
	q           *kmsg.ShareFetchRequest
	r           *kmsg.ShareFetchResponse
	omitted     []*sharePart // the partitions that the client wants, but that are not fetched from the broker
	acquired    []*acquiredPart
	respondedAt time.Time
	// reportsWithheld is set if this handler will be notified of the records that the zero-loss hold removes from the response.
	reportsWithheld bool
	servedSurplus   bool // the response has records that didn't fit into an earlier response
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
	case f.s == nil && f.epoch == sessionEpochFinal && !slices.ContainsFunc(q.Topics, f.isMirrorTopic):
		x.Forward()
		return
	default:
		// The proxy has no valid share session for this member. The broker's session may include a topic that has since become mirrored, so
		// the client must open a new session (M3).
		f.restart()
		return
	}
	f.update()
	if holdUsed := f.h.shareHold.used(); holdUsed || !f.s.canForward() {
		if holdUsed {
			f.trackWithheld()
		}
		sendShareRequest(f.shareCall, f.upstream(), f.processResponse)
		return
	}
	for _, p := range f.s.parts {
		p.fetched = p.wanted
	}
	f.s.dropUnusedParts()
	x.Forward()
}

func (f *shareFetch) isMirrorTopic(t kmsg.ShareFetchRequestTopic) bool {
	_, ok := f.h.mirrorTopic("", t.TopicID)
	return ok
}

// update applies the request to the client's session.
func (f *shareFetch) update() {
	for _, t := range f.q.Topics {
		for _, part := range t.Partitions {
			p := f.part(t.TopicID, part.Partition)
			p.wanted = true
			p.maxBytes = part.PartitionMaxBytes
			var acks []acknowledgement
			for _, a := range part.AcknowledgementBatches {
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
			// A client that has learnt a new id for the topic adds the new id and forgets the old id. The partition must then stay in the
			// session.
			if p := f.s.parts[shareKey{topicIDs{f.h}.Own(t.TopicID), partition}]; p != nil && p.clientTopicID == t.TopicID {
				p.wanted = false
			}
		}
	}
}

// isRebuilding reports whether the mirror may be writing batches that are hidden now but will become visible. That happens during a
// failover, and while the mirror writes a compacted log anew (Shadow).
func isRebuilding(p *ledger.Partition) bool {
	return p.Record.Shadow != nil || p.Record.State == epoch.StateStopping
}

// servable reports whether the proxy may fetch a partition's records from the broker. The broker counts a delivery for each record that it
// returns, and gives a record up after a few deliveries. So the proxy must not fetch records that it couldn't pass on.
func (f *shareFetch) servable(p *sharePart) bool {
	if out := f.mustExclude(p); out || p.topic == "" {
		return !out
	}

	now := f.h.shareSnapshot(p)
	switch {
	case now == nil:
		return false // This instance has no fresh, usable ledger entry, so it can't tell which batches are hidden.
	case len(p.parked) > 0:
		// The partition has locked batches of which the ledger doesn't yet show whether they are visible or hidden. No further records are
		// fetched until those batches are settled.
		return false
	case isRebuilding(now) || f.h.rewriting(p.topic):
		// The mirror or a detach may be writing batches that are hidden only for now. The group must not skip them (M12).
		return false
	}
	// During a switch, consumers must wait in two cases. The partition's newest records would be removed if the switch were abandoned
	// (W15). Or the source is lost, and the failover has not yet determined the log's end (W35).
	return f.h.switches == nil || !f.h.switches.ReadersMustWait(now)
}

// fetches reports whether the request asks for records.
func (f *shareFetch) fetches() bool { return !f.q.IsRenewAck && f.epoch != sessionEpochFinal }

// upstream returns the ShareFetch for the broker, which also updates the broker's share session to match the client's.
func (f *shareFetch) upstream() *kmsg.ShareFetchRequest {
	up := *f.q
	up.ShareSessionEpoch = f.s.brokerEpoch(f.epoch)
	up.Topics = nil
	up.ForgottenTopicsData = nil
	most := f.h.fetchUpstreamMax
	if r, ok := f.x.(MemoryLimiter); ok {
		most = r.LimitBytes(most)
	}
	up.MaxBytes = min(up.MaxBytes, most)
	up.MinBytes = min(up.MinBytes, up.MaxBytes)
	fetches := f.fetches()
	hasSurplus := f.s.hasSurplus()
	if hasSurplus {
		up.MaxWaitMillis = 0 // The proxy already has records for the member, so the broker must not wait.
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

		// A partition is due if it is in the client's session and may be served, and the proxy has no records left over from an earlier
		// response. A due partition is added to the broker's session (p.fetched), and any other is removed from it. A partition with
		// acknowledgements is always listed in the request.
		due := p.wanted && !hasSurplus && f.servable(p)
		if due && p.topic != "" && !p.pastMirrored {
			f.limitRecords(&up)
		}
		joins := due && fetches && !p.fetched
		if len(entry.AcknowledgementBatches) > 0 || joins {
			t := topicEntry(&up.Topics, named, p.id, kmsg.ShareFetchRequestTopic{TopicID: p.id})
			t.Partitions = append(t.Partitions, entry)
			p.fetched = true
		}
		if p.fetched && !due {
			t := topicEntry(&up.ForgottenTopicsData, forgotten, p.id, kmsg.ShareFetchRequestForgottenTopicsData{TopicID: p.id})
			t.Partitions = append(t.Partitions, p.partition)
			p.fetched = false
		}
		if p.wanted && !due && fetches {
			f.omitted = append(f.omitted, p)
		}
	}
	return &up
}

// Since version 2 of ShareFetch, a request can forbid the broker to lock more than MaxRecords records (KIP-1206).
const (
	acquireModeVersion = 2
	acquireRecordLimit = 1
)

// limitRecords keeps the broker from locking more records than the member has asked for. By default, a broker locks a batch to its end. The
// mirror may have merged thousands of small batches into that one, and the member would not finish them before the locks expire.
func (f *shareFetch) limitRecords(up *kmsg.ShareFetchRequest) {
	_, newest, _ := f.x.UpstreamVersion(up.Key())
	if up.Version == 0 || newest < acquireModeVersion {
		return // Version 0 has no MaxRecords, and the preview of share groups in Kafka 4.1 has no such mode.
	}
	up.Version = max(up.Version, acquireModeVersion)
	up.ShareAcquireMode = acquireRecordLimit
}

// processResponse begins to process the broker's ShareFetch response.
func (f *shareFetch) processResponse(r *kmsg.ShareFetchResponse) {
	f.respondedAt = f.h.now()
	r.Version = f.q.Version // limitRecords may have raised it
	f.r = r
	if r.ErrorCode != 0 {
		f.end() // After an error, it is unknown which partitions the broker's session has.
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
				f.acquired = append(f.acquired, newAcquiredPart(p, a))
			}
		}
	}
	f.forgetAcknowledged()
	f.decode(func() { f.loadLedgerState(func() { f.checkNewLeaders(f.deliver) }) })
}

// deliver sends the visible records to the member, and acknowledges the hidden records on the member's behalf.
func (f *shareFetch) deliver() {
	if !f.valid() { // a topic has changed during the long poll
		f.restart()
		return
	}
	own := f.newAcknowledge(0)
	places := map[[16]byte]int{}
	for _, p := range f.s.parts {
		if acks := f.releaseSurplus(p); len(acks) > 0 {
			addAcks(own, places, p, acks)
			f.omitted = slices.DeleteFunc(f.omitted, func(q *sharePart) bool { return q == p }) // A request may list a partition only once.
		}
	}
	for _, p := range f.omitted {
		if len(p.parked) > 0 {
			addAcks(own, places, p, f.unpark(p))
		} else {
			addAcks(own, places, p, f.releaseWithheld(p))
		}
	}
	for _, g := range f.acquired {
		hidden, ok := f.filterPart(g)
		if !ok {
			f.restart()
			return
		}
		addAcks(own, places, g.part, hidden)
	}
	f.fitToBudget()
	if len(own.Topics) == 0 || f.epoch == sessionEpochFinal {
		f.linger()
		return
	}
	// An error in the broker's response to this acknowledgement is ignored. The locks then expire, and the broker delivers the same records
	// again.
	own.ShareSessionEpoch = f.s.brokerEpoch(f.epoch%math.MaxInt32 + 1)
	f.s.extraRequests++
	sendRequest(f.x, own, func(*kmsg.ShareAcknowledgeResponse) { f.reply() })
}

// shareLinger limits how long the response is delayed when none of the client's partitions can be served.
const shareLinger = 500 * time.Millisecond

// linger sends the response, after a delay if no partition can be served. A broker responds at once if its session has no partition, so
// without the delay the client would poll in a tight loop.
func (f *shareFetch) linger() {
	idle := len(f.omitted) > 0 && len(f.acks) == 0 && !f.servedSurplus
	for _, p := range f.s.parts {
		idle = idle && !p.fetched
	}
	if !idle {
		f.reply()
		return
	}
	f.x.After(min(time.Duration(f.q.MaxWaitMillis)*time.Millisecond, shareLinger), f.reply)
}

// reply sends the broker's response to the client, with the client's topic ids and with the proxy's own errors added.
func (f *shareFetch) reply() {
	theirs := f.r.Topics
	places := map[[16]byte]int{}
	added := map[*sharePart]bool{}
	f.r.Topics = nil
	add := func(p *sharePart, a kmsg.ShareFetchResponseTopicPartition) {
		if acks := f.acks[p]; acks != nil {
			a.AcknowledgeErrorCode = acks.code
		}
		if a.Records == nil {
			a.Records = []byte{} // The Java client doesn't accept null records.
		}
		t := topicEntry(&f.r.Topics, places, p.clientTopicID, kmsg.ShareFetchResponseTopic{TopicID: p.clientTopicID})
		t.Partitions = append(t.Partitions, a)
		added[p] = true
	}
	for _, t := range theirs {
		for _, a := range t.Partitions {
			if p := f.s.parts[shareKey{t.TopicID, a.Partition}]; p != nil {
				add(p, a)
			}
		}
	}
	for p, acks := range f.acks {
		if !added[p] && len(acks.physical) == 0 {
			add(p, p.emptyResponse(0))
		}
	}
	for _, p := range f.omitted { // The client wants these partitions, but they were not fetched from the broker.
		if added[p] || f.acks[p] != nil {
			continue // The partition is already in the response, or the request has acknowledgements for it.
		}
		if p.topic != "" && f.h.shareSnapshot(p) == nil {
			// This mirror partition was not fetched, because this instance has no fresh, usable ledger entry for it. Without the retriable
			// error, the client would assume that the partition is idle.
			add(p, p.emptyResponse(retryLater))
		}
	}
	f.s.dropUnusedParts()
	replyKmsg(f.x, f.r)
}

func (p *sharePart) emptyResponse(code int16) kmsg.ShareFetchResponseTopicPartition {
	a := kmsg.NewShareFetchResponseTopicPartition()
	a.Partition = p.partition
	a.ErrorCode = code
	a.CurrentLeader.LeaderID = -1
	a.CurrentLeader.LeaderEpoch = -1
	return a
}

// rejectSharedMirrors returns ErrBecameMirrorTopic if the response to a forwarded ShareFetch contains a mirrored topic. The topic has then
// become mirrored after the request was sent, so the response has the broker's untranslated offsets.
func (h *Handlers) rejectSharedMirrors(version int16, body []byte) error {
	r := kmsg.NewPtrShareFetchResponse()
	if err := protocol.DecodeBody(version, body, r); err != nil {
		return err
	}
	for _, t := range r.Topics {
		if _, ok := h.mirrorTopic("", t.TopicID); ok {
			return ErrBecameMirrorTopic
		}
	}
	return nil
}
