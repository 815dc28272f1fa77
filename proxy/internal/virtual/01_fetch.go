package virtual

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fetch is one Fetch request with a mirror partition in it (or in its session):
//
//	session → plan (look-ups) → ask the broker → judge each partition → answer,
//	or ask again while there is nothing and the client still waits.
type fetch struct {
	h *Handlers
	x Exchange
	q *protocol.FetchRequest

	session *fetchSession
	full    bool
	parts   []*fetchPart
	byKey   map[wantedKey]*fetchPart
	readers map[partkey.Key]*reader

	deadline time.Time
	time     lookupTime // of this round
	spent    int64      // bytes of batches read
	rounds   int        // rounds that brought nothing to show

	resp     protocol.FetchResponse // newest answer of the broker
	ruResp   protocol.FetchResponse // of the read_uncommitted side request, needed because a Fetch has one isolation level (H16)
	held     [][]byte               // their buffers
	room     room                   // of this round's answer
	asked    int32                  // the most bytes that the broker was asked for
	throttle int32
	surveyed bool // this round has asked for the bounds that its look-ups need
	hurried  bool // this round gave the broker less time than the client allows
}

// heldPause is the pause before the next round when a batch may not be shown yet. Such a batch follows a gap that the
// owner has not judged, or has an epoch that this instance has not read from the ledger.
const heldPause = 100 * time.Millisecond

// maxFetchRead bounds the bytes that one Fetch reads while it searches for a live batch, which is one that is not hidden. The next
// Fetch continues where it stopped.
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
		byKey: map[wantedKey]*fetchPart{}, readers: map[partkey.Key]*reader{},
		time:     lookupTime{now: h.now},
		deadline: h.now().Add(time.Duration(max(q.MaxWaitMillis, 0)) * time.Millisecond),
	}
	for _, w := range plan.wants {
		if f.byKey[w.key()] != nil {
			continue // named twice: once is enough, as for a broker
		}
		p := &fetchPart{wanted: w}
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

func (f *fetch) reader(k partkey.Key) *reader {
	r := f.readers[k]
	if r == nil {
		r = &reader{h: f.h, x: f.x, key: k, spent: &f.spent}
		f.readers[k] = r
	}
	return r
}

// ask sends the translated request, always in full and without a session. The partitions that need records come first,
// because a broker fills its answer in order.
func (f *fetch) ask() {
	if muted(f.x) {
		f.replyThrottled()
		return
	}

	var main, side, tiny []*fetchPart
	wait := f.brokerWait()
	for _, p := range f.parts {
		p.uncommitted = false
		switch {
		case p.mirror && p.decided():
			// The proxy has its response already, so nothing is worth waiting for. The broker is asked all the same,
			// because it authorises the client (I15), and its errors take precedence.
			tiny = append(tiny, p)
			wait = 0
		case p.mirror && f.q.IsolationLevel != 0 && f.x.State().cursor(p.partKey, p.log).ru:
			// An open transaction would block this reader, so a side request reads the partition uncommitted (H16).
			side = append(side, p)
			p.uncommitted = true
		default:
			main = append(main, p)
		}
	}
	main = append(main, tiny...)

	switch {
	case len(side) == 0:
		f.send(main, wait, f.q.IsolationLevel, &f.resp, f.judge)
	case len(main) == 0:
		f.send(side, wait, 0, &f.ruResp, f.judge)
	default:
		// The side request goes first and doesn't wait. If it brings records, the main request doesn't wait either.
		f.send(side, 0, 0, &f.ruResp, func() {
			for i := range f.ruResp.Topics {
				for j := range f.ruResp.Topics[i].Partitions {
					if len(f.ruResp.Topics[i].Partitions[j].Records) > 0 {
						wait = 0
					}
				}
			}
			f.send(main, wait, f.q.IsolationLevel, &f.resp, f.judge)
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
	f.asked = max(f.asked, q.MaxBytes)
	q.SessionID = 0
	q.SessionEpoch = sessionEpochFinal
	var t *protocol.FetchRequestTopic
	for _, p := range parts {
		if t == nil || t.Name != p.topic || t.ID != p.id {
			t = q.AddTopic(p.topic, p.id)
		}
		t.Partitions = append(t.Partitions, p.upstream())
	}

	f.x.AskFrame(protocol.KeyFetch, q.Version, [][]byte{q.AppendTo(nil)}, func(body []byte, err error) {
		if err == nil {
			f.held = append(f.held, body)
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
		if into.ThrottleMillis > 0 && len(into.Topics) == 0 && len(f.ruResp.Topics) == 0 {
			// The broker enforces a quota and has sent no partitions, and no side request has brought any.
			f.replyThrottled()
			return
		}
		done()
	})
}

// replyThrottled answers as a broker that enforces a quota does (KIP-219): with
// the time to wait, without partitions, and without opening a session.
func (f *fetch) replyThrottled() {
	resp := &protocol.FetchResponse{Version: f.q.Version, ThrottleMillis: max(f.throttle, f.x.State().patience.throttle)}
	switch {
	case f.session == nil:
	case f.full:
		delete(f.x.State().sessions, f.session.id)
	default:
		resp.SessionID = f.session.id
	}
	replyFetch(f.x, resp)
}

// upstreamMax returns the most bytes to ask the broker for at once.
func (f *fetch) upstreamMax() int32 {
	if r, ok := f.x.(Rationer); ok {
		return r.Ration(f.h.fetchUpstreamMax)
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
	if p.log != nil && !p.unfenced {
		if pe, ok := physicalEpoch(p.log, p.currentEpoch); ok {
			a.CurrentLeaderEpoch = pe
		}
	}
	// Clients see leader epochs that are higher than the broker's by Bump.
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
	case p.tried:
		// The broker has refused this position once, and the proxy has since checked it against the ledger's epochs too. The broker
		// would refuse it again wrongly: unlike the ledger, it forgets an epoch that has no records left.
		return false
	}
	// Only the broker knows where the epochs end that clients have written here since the failover (asksBroker). Those records begin at
	// the broker's offset PStart, and it can judge only a read (at p.p) from there on.
	return asksBroker(p.log.Log, p.lastEpoch) && p.p >= p.log.Log.Open().PStart
}

// answered decides, when every partition has been judged, between a response to the client and another round, which is one more Fetch
// to the broker.
func (f *fetch) answered() {
	held := false
	moved := false
	again := false
	for _, p := range f.parts {
		switch p.outcome {
		case outAnswer:
			f.referBack(f.reply)
			return
		case outAgain:
			again = true
		case outHeld:
			held = true
		case outMoved:
			moved = true
		}
	}

	left := f.deadline.Sub(f.h.now())
	switch {
	case again:
		f.again() // A partition needs a different request to the broker. That happens at most once for each reason.
	case left <= 0:
		f.reply() // The client's wait is over.
	case f.spent > maxFetchRead:
		f.reply() // This Fetch has read too many hidden batches. The client's next one goes on from there.
	case f.throttle > 0:
		f.reply() // The client is over its quota, and must learn how long to wait.
	case !held && !moved && !f.hurried:
		f.reply() // No batch was hidden or held back, and the broker has waited as long as the client allows.
	case moved:
		f.again() // All batches of a partition were hidden, and visible ones may follow at once.
	default:
		// A batch may not be shown yet (held), or the broker was given less time than the client allows (hurried). An empty response
		// now would make the client poll in a tight loop.
		f.x.After(min(left, heldPause), f.again)
	}
}

// again starts another round. It plans every partition again, because the ledger may have changed.
func (f *fetch) again() {
	f.rounds++
	for _, r := range f.readers {
		r.bounded = false
	}
	for _, body := range f.held { // nothing of it will be shown
		f.x.Release(body)
	}
	f.held = f.held[:0]
	// The old answers point into released buffers. They must not supply a partition that the broker leaves out next
	// time.
	f.resp.Topics = f.resp.Topics[:0]
	f.ruResp.Topics = f.ruResp.Topics[:0]
	f.plan()
}

// reply answers the client. An incremental answer leaves out the partitions that have not changed.
func (f *fetch) reply() {
	resp := &protocol.FetchResponse{Version: f.q.Version, ThrottleMillis: max(f.throttle, f.x.State().patience.throttle)}
	if f.session != nil {
		resp.SessionID = f.session.id
	}
	if to := addresses(f.x); to != nil {
		resp.NodeEndpoints = f.resp.NodeEndpoints
		resp.MapEndpoints(to)
	}

	given := map[wantedKey]bool{}
	var t *protocol.FetchTopic
	for _, p := range f.parts {
		if p.absent {
			continue
		}
		a := &p.answer
		data := len(a.Records) > 0
		if data {
			given[p.key()] = true
		}
		if f.session != nil {
			must := f.session.record(answered{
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

// passable reports whether the client gets a broker's error on a mirror partition. It gets all except
// OFFSET_OUT_OF_RANGE, which refers to a physical offset.
func passable(code int16) bool {
	return code != 0 && code != kerr.OffsetOutOfRange.Code
}
