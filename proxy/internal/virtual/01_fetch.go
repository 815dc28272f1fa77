package virtual

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fetch holds the state of one client's Fetch request that includes a mirror partition, directly or through its fetch session.
//
// The proxy serves the request in rounds. Each round looks up the broker's offsets, sends a Fetch to the broker, and filters each
// partition's batches. Rounds repeat while there is nothing to return and the client's wait has not expired.
type fetch struct {
	h *Handlers
	x Exchange
	q *protocol.FetchRequest

	session *fetchSession
	full    bool
	parts   []*fetchPart
	byKey   map[requestedKey]*fetchPart
	readers map[partkey.Key]*logReader

	deadline     time.Time
	lookupBudget lookupBudget // the time left for this round's look-ups
	bytesRead    int64        // bytes of batches read
	rounds       int          // the number of fetches from the broker that found nothing to return

	resp protocol.FetchResponse // the broker's newest response
	// uncommittedResp is the response to a second Fetch, for the partitions that the proxy must read with read_uncommitted. These
	// partitions need their own Fetch, because a Fetch has only one isolation level (H16).
	uncommittedResp  protocol.FetchResponse
	buffers          [][]byte   // the buffers of both responses
	budget           byteBudget // the bytes that still fit into this round's response
	maxRequested     int32      // the highest MaxBytes sent to the broker
	throttle         int32
	boundsPrefetched bool // this round has requested the log starts and ends that its look-ups need
	waitShortened    bool // waitShortened is set if the newest Fetch to the broker had a shorter wait than the client allows.
}

// blockedPause is how long the proxy waits before it fetches a blocked batch again. A batch is blocked if the proxy must not return it to
// the client yet, for one of two reasons. An earlier batch seems to be missing. Or the batch has a leader epoch that this instance has not
// yet read from the ledger.
const blockedPause = 100 * time.Millisecond

// maxFetchRead limits the bytes that one Fetch reads while it searches for a visible batch. The client's next Fetch continues the search.
const maxFetchRead = 16 << 20

func (h *Handlers) handleFetch(x Exchange, version int16, body []byte) {
	q := &protocol.FetchRequest{}
	if err := q.Decode(version, body); err != nil {
		badRequest(x, err)
		return
	}
	plan := h.planSession(x.State(), q)
	switch {
	case plan.forward:
		x.Forward()
		return
	case plan.code != 0:
		replyFetch(x, &protocol.FetchResponse{Version: version, ErrorCode: plan.code})
		return
	}

	f := &fetch{
		h: h, x: x, q: q, session: plan.session, full: plan.full,
		byKey: map[requestedKey]*fetchPart{}, readers: map[partkey.Key]*logReader{},
		lookupBudget: lookupBudget{now: h.now},
		deadline:     h.now().Add(time.Duration(max(q.MaxWaitMillis, 0)) * time.Millisecond),
	}
	for _, w := range plan.wants {
		if f.byKey[w.key()] != nil {
			continue // Like a broker, the proxy serves a partition only once if the request lists it twice.
		}
		p := &fetchPart{requestedPart: w}
		var name string
		name, p.mirror = h.mirrorTopic(w.topic, w.id)
		if p.mirror {
			p.partKey = partkey.Of(name, w.partition)
		}
		p.refuse(0)
		f.parts = append(f.parts, p)
		f.byKey[w.key()] = p
	}
	f.plan()
}

func (f *fetch) reader(k partkey.Key) *logReader {
	r := f.readers[k]
	if r == nil {
		r = &logReader{h: f.h, x: f.x, key: k, bytesRead: &f.bytesRead}
		f.readers[k] = r
	}
	return r
}

// sendRound sends the translated request to the broker, always as a full Fetch without a session. The partitions that need records come
// first, because a broker fills its response in order.
func (f *fetch) sendRound() {
	if isThrottled(f.x) {
		f.replyThrottled()
		return
	}

	var main, uncommitted, decided []*fetchPart
	wait := f.brokerWait()
	for _, p := range f.parts {
		p.fromUncommitted = false
		switch {
		case p.mirror && p.decided():
			// The proxy already has the result for this partition, so the broker must not wait. The partition is still sent to the broker,
			// because the broker authorises the client (I15), and the broker's errors take precedence.
			decided = append(decided, p)
			wait = 0
		case p.mirror && f.q.IsolationLevel != 0 && f.x.State().cursor(p.partKey, p.log).readUncommitted:
			// A producer that bypasses the proxy has left a transaction open, which would block this consumer. So a separate request reads
			// the partition with read_uncommitted. That is safe, because only committed, mirrored records are passed on from that request
			// (H16).
			uncommitted = append(uncommitted, p)
			p.fromUncommitted = true
		default:
			main = append(main, p)
		}
	}
	main = append(main, decided...)

	switch {
	case len(uncommitted) == 0:
		f.send(main, wait, f.q.IsolationLevel, &f.resp, f.processResponse)
	case len(main) == 0:
		f.send(uncommitted, wait, 0, &f.uncommittedResp, f.processResponse)
	default:
		// The read_uncommitted request goes first and doesn't wait. If it returns records, the main request doesn't wait either.
		f.send(uncommitted, 0, 0, &f.uncommittedResp, func() {
			for i := range f.uncommittedResp.Topics {
				for j := range f.uncommittedResp.Topics[i].Partitions {
					if len(f.uncommittedResp.Topics[i].Partitions[j].Records) > 0 {
						wait = 0
					}
				}
			}
			f.send(main, wait, f.q.IsolationLevel, &f.resp, f.processResponse)
		})
	}
}

func (f *fetch) send(parts []*fetchPart, wait time.Duration, isolation int8, into *protocol.FetchResponse, done func()) {
	q := &protocol.FetchRequest{}
	q.Reset(f.q.Version)
	q.MaxWaitMillis = int32(max(wait, 0) / time.Millisecond)
	q.Rack = f.rack()
	q.MinBytes = f.q.MinBytes
	q.IsolationLevel = isolation
	q.MaxBytes = min(f.q.MaxBytes, f.upstreamMax())
	f.maxRequested = max(f.maxRequested, q.MaxBytes)
	q.SessionID = 0
	q.SessionEpoch = sessionEpochFinal
	var t *protocol.FetchRequestTopic
	for _, p := range parts {
		if t == nil || t.Name != p.topic || t.ID != p.id {
			t = q.AddTopic(p.topic, p.id)
		}
		t.Partitions = append(t.Partitions, p.upstream())
	}

	f.x.SendFrame(protocol.KeyFetch, q.Version, [][]byte{q.AppendTo(nil)}, func(body []byte, err error) {
		if err == nil {
			f.buffers = append(f.buffers, body)
			err = into.Decode(q.Version, body)
		}
		if err != nil {
			if !errors.Is(err, ErrExchangeOver) {
				f.x.Close(FaultProtocolError, err)
			}
			return
		}

		f.throttle = max(f.throttle, into.ThrottleMillis)
		if into.ErrorCode != 0 {
			replyFetch(f.x, &protocol.FetchResponse{Version: f.q.Version, ThrottleMillis: f.throttle, ErrorCode: into.ErrorCode})
			return
		}
		if into.ThrottleMillis > 0 && len(into.Topics) == 0 && len(f.uncommittedResp.Topics) == 0 {
			// The broker enforces a quota and has returned no partitions. No read_uncommitted request has returned any either.
			f.replyThrottled()
			return
		}
		done()
	})
}

// replyThrottled responds like a broker that enforces a quota (KIP-219). The response has the throttle time and no partitions, and opens no
// session.
func (f *fetch) replyThrottled() {
	resp := &protocol.FetchResponse{Version: f.q.Version, ThrottleMillis: max(f.throttle, f.x.State().waitBudget.throttle)}
	switch {
	case f.session == nil:
	case f.full:
		delete(f.x.State().sessions, f.session.id)
	default:
		resp.SessionID = f.session.id
	}
	replyFetch(f.x, resp)
}

// upstreamMax returns the most bytes to request from the broker at once.
func (f *fetch) upstreamMax() int32 {
	if r, ok := f.x.(MemoryLimiter); ok {
		return r.LimitBytes(f.h.fetchUpstreamMax)
	}
	return f.h.fetchUpstreamMax
}

// upstream returns the partition's entry in the request to the broker.
func (p *fetchPart) upstream() protocol.FetchRequestPartition {
	a := protocol.NewFetchRequestPartition(p.partition)
	a.MaxBytes = p.maxBytes
	if !p.mirror {
		a.CurrentLeaderEpoch = p.currentEpoch
		a.LastFetchedEpoch = p.lastEpoch
		a.FetchOffset = p.offset
		a.LogStartOffset = p.logStart
		return a
	}

	a.FetchOffset = p.p
	if p.decided() {
		a.MaxBytes = 1
	}
	if p.log != nil && !p.skipEpochCheck {
		if pe, ok := physicalEpoch(p.log, p.currentEpoch); ok {
			a.CurrentLeaderEpoch = pe
		}
	}
	// The proxy adds a number (Bump) to the broker's leader epochs before clients see them. So that number is subtracted from the client's
	// last fetched epoch.
	if p.brokerChecksLastEpoch() {
		a.LastFetchedEpoch = p.lastEpoch - p.log.Log.Open().Bump
	}
	return a
}

// brokerChecksLastEpoch reports whether the Fetch to the broker must carry the client's last fetched epoch, so that the broker can tell
// the client that its log has diverged.
func (p *fetchPart) brokerChecksLastEpoch() bool {
	switch {
	case p.log == nil || p.decided():
		return false // The proxy responds with its own error or diverging epoch, whatever the broker finds.
	case p.refusalChecked:
		// The broker has refused the client's position once, but the ledger's leader epoch history has shown that the position is valid.
		// Unlike the ledger, the broker forgets an epoch that has no records left. So the broker would only refuse the position again.
		return false
	}
	// Only the broker knows where the epochs of the records written since the failover end. Those records begin at the broker's offset
	// PStart, so the broker can check the epoch only for a read at or above PStart.
	return isNativeEpoch(p.log.Log, p.lastEpoch) && p.p >= p.log.Log.Open().PStart
}

// endRound runs when every partition has its outcome. It either responds to the client, or begins another round, which is one more Fetch to
// the broker.
func (f *fetch) endRound() {
	blocked := false
	skipped := false
	again := false
	for _, p := range f.parts {
		switch p.outcome {
		case outRespond:
			f.referBack(f.reply)
			return
		case outRetry:
			again = true
		case outBlocked:
			blocked = true
		case outSkipped:
			skipped = true
		}
	}

	left := f.deadline.Sub(f.h.now())
	switch {
	case again:
		// A partition must be fetched again at once, for example at another offset or with another isolation level. Each cause occurs at
		// most once.
		f.nextRound()
	case left <= 0:
		f.reply() // The client's wait is over.
	case f.bytesRead > maxFetchRead:
		f.reply() // This Fetch has read too many hidden batches. The client's next Fetch continues after them.
	case f.throttle > 0:
		f.reply() // The client is over its quota, and must learn how long to wait.
	case !blocked && !skipped && !f.waitShortened:
		f.reply() // The broker has sent no batch that the proxy had to skip or delay, and has waited as long as the client allows.
	case skipped:
		f.nextRound() // All batches of a partition were hidden, and visible ones may follow at once.
	default:
		// The client's wait is not over. Either the proxy must delay a batch (see blockedPause), or it gave the broker a shorter wait than
		// the client allows. An empty response now would make the client poll in a tight loop.
		f.x.After(min(left, blockedPause), f.nextRound)
	}
}

// nextRound sends one more Fetch to the broker for the same client request. It first works out each partition's offset again, because the
// ledger may have changed.
func (f *fetch) nextRound() {
	f.rounds++
	for _, r := range f.readers {
		r.hasBounds = false
	}
	for _, body := range f.buffers { // None of these responses will be sent to the client.
		f.x.Release(body)
	}
	f.buffers = f.buffers[:0]
	// The old responses point into released buffers. They are cleared so that their data isn't used for a partition that the broker's next
	// response omits.
	f.resp.Topics = f.resp.Topics[:0]
	f.uncommittedResp.Topics = f.uncommittedResp.Topics[:0]
	f.plan()
}

// reply sends the response to the client. An incremental response omits the partitions that have not changed.
func (f *fetch) reply() {
	resp := &protocol.FetchResponse{Version: f.q.Version, ThrottleMillis: max(f.throttle, f.x.State().waitBudget.throttle)}
	if f.session != nil {
		resp.SessionID = f.session.id
	}
	if to := addresses(f.x); to != nil {
		resp.NodeEndpoints = f.resp.NodeEndpoints
		resp.MapEndpoints(to)
	}

	given := map[requestedKey]bool{}
	var t *protocol.FetchTopic
	for _, p := range f.parts {
		if p.absent {
			continue
		}
		a := &p.response
		data := len(a.Records) > 0
		if data {
			given[p.key()] = true
		}
		if f.session != nil {
			must := f.session.trackResponse(partSummary{
				key: p.key(), hw: a.HighWatermark, logStart: a.LogStartOffset, data: data,
				always: a.ErrorCode != 0 || a.Diverging.Set || a.PreferredReplica >= 0, failed: a.ErrorCode != 0,
			})
			if !must && !f.full {
				continue
			}
		}
		if t == nil || t.Name != p.topic || t.ID != p.id {
			t = resp.AddTopic(p.topic, p.id)
		}
		t.Partitions = append(t.Partitions, *a)
	}

	if f.session != nil {
		f.session.rotate(given)
	}
	replyFetch(f.x, resp)
}

func replyFetch(x Exchange, resp *protocol.FetchResponse) {
	var parts protocol.Parts
	resp.Encode(&parts)
	x.Reply(parts.Bufs())
}

// passesToClient reports whether the proxy passes a broker's error for a mirror partition on to the client. It passes every error except
// OFFSET_OUT_OF_RANGE, which refers to the broker's offset and not to the client's.
func passesToClient(code int16) bool {
	return code != 0 && code != kerr.OffsetOutOfRange.Code
}
