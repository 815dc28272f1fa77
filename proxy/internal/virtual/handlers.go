package virtual

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Handlers serves clients' Kafka requests for mirror topics. It translates between the offsets and epochs that clients see and the broker's
// own. One value serves all connections, on several event loops at once.
//
// Before a handler responds for a mirror topic, it sends a request to the broker on the client's own connection, and passes on any error.
// So the broker's authorisation applies.
type Handlers struct {
	view View
	// the same value as the field view, or nil if that doesn't implement movesView
	moves movesView
	// the same value as the field view, or nil if that doesn't implement switchView
	switches switchView
	// the same value as the field view, or nil if that doesn't implement ledger.Notes
	notes ledger.Notes
	// has the outcomes of transactions that zero_loss protected (see UseTxnRecorder)
	txnRecorder      atomic.Pointer[zeroloss.TxnRecorder]
	putTrim          PutTrim
	members          moved.Members
	refusals         refusalLog
	detach           detachView
	translator       Translator
	stragglers       stragglers
	shareStarts      shareStartCache
	shareHold        shareHold
	log              *slog.Logger
	work             *workerPool
	indexes          indexCache
	order            producers.OrderGuard
	fetchUpstreamMax int32 // the most bytes to request from a broker in one Fetch
	now              func() time.Time
	count            Counters
	writes           inflightWrites // clients' writes to mirror topics that are under way

	// unknownIDs holds the topic ids that brokers report for a mirror topic's name but that are not in the ledger. Such an id appears, for
	// example, after somebody has recreated the topic (M22). Without this map, a Fetch with such an id would be forwarded like a Fetch for
	// an ordinary topic.
	unknownIDs sync.Map // [16]byte → topic name
	// replaced holds the mirror topics for which the newest Metadata response had a different id than the ledger. A request by topic name
	// can't distinguish the old topic from the new one. Until the ledger is updated, such a request would read the new log with the old
	// log's offsets.
	replaced sync.Map // topic name → the topic id that the ledger had at that time
}

// Counters holds the callbacks through which the request handlers report events to the metrics. The callbacks run on event loops, and any
// of them may be nil.
type Counters struct {
	Hidden func(topic string, partition int32, batches int)
	// OpenTxn is called when a producer that bypasses the proxy has left a transaction open among mirrored records. Such a transaction
	// keeps the last stable offset below the high watermark (H16).
	OpenTxn         func(topic string, partition int32)
	Refused         func(topic string, partition int32, api string)
	NativeLost      func(topic string, partition int32) // the broker has lost records from before the failover (H4)
	HiddenDuplicate func(topic string, partition int32) // the broker acknowledged a write with the offset of a hidden record (H8)
	// MissedTruncation is called when a consumer reads on although Lockstep has truncated the log below its position. The consumer sends no
	// leader epochs, so it can't notice, and misses records.
	MissedTruncation func(topic string, partition int32)
}

// Options holds the dependencies and limits with which New creates the request handlers. Only View is required.
type Options struct {
	View             View
	Logger           *slog.Logger
	Workers          int   // goroutines for decompression, default 2
	FetchUpstreamMax int32 // bytes, default 8 MiB
	Counters         Counters
	// Without a Translator, the offsets of share groups and offsets from before a detach can't be translated.
	Translator Translator
	// PutTrim stores a log start in the ledger. If it is nil, a DeleteRecords to an offset in a hole makes the log start at the next
	// record, instead of at the requested offset.
	PutTrim PutTrim
	Members moved.Members // Without Members, every group member is treated as one that may have moved from the source.
}

// New returns handlers that serve requests according to the ledger in o.View.
func New(o Options) *Handlers {
	h := &Handlers{
		view: o.View, log: o.Logger, count: o.Counters, putTrim: o.PutTrim, members: o.Members,
		fetchUpstreamMax: o.FetchUpstreamMax, now: time.Now, translator: o.Translator,
	}
	h.moves, _ = o.View.(movesView)
	h.notes, _ = o.View.(ledger.Notes)
	h.switches, _ = o.View.(switchView)
	h.detach, _ = o.View.(detachView)
	if h.log == nil {
		h.log = slog.Default()
	}
	if o.Workers <= 0 {
		o.Workers = 2
	}
	if h.fetchUpstreamMax <= 0 {
		h.fetchUpstreamMax = 8 << 20
	}
	h.work = newWorkerPool(o.Workers)
	return h
}

// Wait returns when all of the handlers' worker goroutines have finished. Call it after the last connection has closed.
func (h *Handlers) Wait() { h.work.wait() }

// Intercepts reports, from the header alone, whether a request may need a handler or an edit. Most requests need neither until a mirrored
// topic exists. InitProducerId is intercepted even before that, because a producer may still use its id when mirroring begins later.
func (h *Handlers) Intercepts(hdr protocol.RequestHeader) bool {
	switch {
	case hdr.Key == protocol.KeyShareFetch && h.shareHold.used():
		// Once the zero-loss hold has been active, the proxy handles every ShareFetch itself, so that withheld records don't use up their
		// delivery attempts (Z9).
		return true
	case !h.view.HasAnyTopic() && hdr.Key != protocol.KeyInitProducerID:
		// Without a mirrored topic, only InitProducerId is intercepted, to keep the two clusters' producer ids from colliding (M24).
		return false
	}
	// A request without a handler may still need edits for a client that has moved. The request may have the source's id for a topic, or
	// its response may have an error that would be fatal to such a client.
	return h.handlerOf(hdr.Key) != nil || h.needsEdit(hdr)
}

func (h *Handlers) handlerOf(key int16) func(x Exchange, version int16, body []byte) {
	switch key {
	case protocol.KeyProduce:
		return h.handleProduce
	case protocol.KeyFetch:
		return h.handleFetch
	case protocol.KeyListOffsets:
		return h.handleListOffsets
	case protocol.KeyDeleteRecords:
		return h.handleDeleteRecords
	case protocol.KeyOffsetForLeaderEpoch:
		return h.handleOffsetForLeaderEpoch
	case int16(kmsg.CreateTopics):
		if h.anyHidden() {
			return h.handleCreateTopics
		}
	case protocol.KeyDeleteTopics:
		return h.handleDeleteTopics
	case protocol.KeyCreatePartitions:
		return h.handleCreatePartitions
	case protocol.KeyAlterConfigs:
		return h.handleAlterConfigs
	case protocol.KeyIncrementalAlterConfigs:
		return h.handleIncrementalAlterConfigs
	case protocol.KeyShareFetch:
		return h.handleShareFetch
	case protocol.KeyShareAcknowledge:
		return h.handleShareAcknowledge
	case protocol.KeyDescribeShareOffsets:
		return h.handleDescribeShareOffsets
	case protocol.KeyAlterShareOffsets:
		return h.handleAlterShareOffsets
	case protocol.KeyOffsetCommit:
		if h.anyDetaching() {
			return h.handleOffsetCommit
		}
	case protocol.KeyOffsetFetch:
		if h.anyDetaching() {
			return h.handleOffsetFetch
		}
	case protocol.KeyTxnOffsetCommit:
		if h.anyDetaching() {
			return h.handleTxnOffsetCommit
		}
	case protocol.KeyInitProducerID:
		if h.moves != nil {
			return h.handleInitProducerID
		}
	case protocol.KeyEndTxn:
		if h.moves != nil && h.moves.ClientsMovedWithin(producers.Retention) {
			return h.handleEndTxn
		}
	}
	return nil
}

// NeedsHandler reports whether a request must be passed to Handle. A Produce needs a handler only if it includes a mirror topic. A Fetch
// always needs one, because its session may include a mirror topic.
func (h *Handlers) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	if hdr.Key != protocol.KeyProduce {
		return hdr.Key == protocol.KeyFetch || h.handlerOf(hdr.Key) != nil // Fetch is tested first because handlerOf allocates.
	}
	var q protocol.ProduceRequest
	if q.Decode(hdr.Version, frame[hdr.HeaderLen:]) != nil {
		return true // Handle closes the connection
	}
	for i := range q.Topics {
		if _, ok := h.mirrorTopic(q.Topics[i].Name, q.Topics[i].ID); ok {
			return true
		}
	}
	return false
}

// Handle serves one request. The exchange may end later, in a callback.
func (h *Handlers) Handle(x Exchange) {
	hdr := x.Header()
	body := x.Frame()[hdr.HeaderLen:]
	if handle := h.handlerOf(hdr.Key); handle != nil {
		handle(x, hdr.Version, body)
		return
	}
	x.Forward()
}

// badRequest closes a connection whose request can't be read.
func badRequest(x Exchange, err error) {
	x.Close(FaultBadFrame, fmt.Errorf("request of client %q: %w", x.Header().ClientID, err))
}

// mirrorTopic finds a topic by its name or, if name is empty, by its id. It returns the topic's name and whether it is a mirror topic.
func (h *Handlers) mirrorTopic(name string, id [16]byte) (string, bool) {
	if name != "" {
		return name, h.view.HasTopic(name)
	}
	if name, ok := h.view.TopicByID(id); ok {
		return name, true
	}
	if name, ok := h.unknownIDs.Load(id); ok && h.view.HasTopic(name.(string)) {
		return name.(string), true
	}
	return h.topicByAlias(id)
}

// snapshot returns the ledger entry of a mirror partition. It returns nil in these cases:
//   - This instance's copy of the ledger is stale, and might miss a truncation (H10).
//   - The entry is missing or not usable.
//   - The id or the name belongs to another topic than the entry describes.
//   - The topic is hidden, because the source has deleted it.
func (h *Handlers) snapshot(k partkey.Key, id [16]byte) *ledger.Partition {
	if !h.view.Fresh() || h.isHidden(k.Topic) {
		return nil
	}
	p := h.view.Partition(k.Topic, k.Partition)
	if !usable(p) {
		return nil
	}
	if id != [16]byte{} && !p.Record.TopicID.IsZero() && id != [16]byte(p.Record.TopicID) {
		if name, _ := h.topicByAlias(id); name != k.Topic {
			return nil
		}
	}
	if id == [16]byte{} {
		if was, ok := h.replaced.Load(k.Topic); ok && was == p.Record.TopicID {
			return nil
		}
	}
	return p
}

// These constants are the poll interval and the time limit of syncLedger. The ledger must be read to its end before a response that makes a
// client reset its position, because this instance may only be lagging (H12). The instance reads the ledger continuously, so syncLedger
// only waits until it next reaches the end.
const (
	ledgerSyncPoll = 20 * time.Millisecond
	ledgerSyncWait = 3 * time.Second
)

// syncLedger calls cb(true) once this instance has read everything that was in the ledger at the time of the call. It calls cb(false) if
// that takes longer than ledgerSyncWait.
func (h *Handlers) syncLedger(x Exchange, cb func(ok bool)) {
	began := h.now()
	var poll func()
	poll = func() {
		switch {
		case h.view.Fresh() && h.readSince(began):
			cb(true)
		case h.now().Sub(began) > ledgerSyncWait:
			cb(false)
		default:
			x.After(ledgerSyncPoll, poll)
		}
	}
	poll()
}

// addresses returns the function that rewrites node endpoints (KIP-951) in responses that handlers build. If the result is nil, the
// handlers omit the endpoints, and clients request metadata instead.
func addresses(x Exchange) protocol.AddressFunc {
	if a, ok := x.(Addresser); ok {
		return a.Advertise
	}
	return nil
}

// replyKmsg sends resp to the client. resp must have the request's version.
func replyKmsg(x Exchange, resp kmsg.Response) {
	x.Reply([][]byte{resp.AppendTo(nil)})
}

// physicalEpoch translates a client's leader epoch to the broker's numbering, so that the broker can check it. It subtracts Bump, the
// number that the proxy adds to the broker's epochs. ok is false if the result would be negative, which means that the client's epoch is
// outdated.
func physicalEpoch(p *ledger.Partition, shown int32) (pe int32, ok bool) {
	if shown < 0 {
		return -1, true
	}
	pe = shown - p.Log.Bump
	return pe, pe >= 0
}

// fencingEpoch translates a client's current leader epoch for the broker to check. It is for requests that the proxy doesn't repeat if the
// broker refuses the epoch.
//
// If the client has the newest leader epoch in the ledger, the result is -1, which turns the check off. The proxy shows this epoch in
// Metadata even before the broker has reached it (see shownEpoch). So the broker could refuse a client that is right, which would stall
// franz-go.
func fencingEpoch(p *ledger.Partition, shown int32) int32 {
	pe, ok := physicalEpoch(p, shown)
	if !ok || shown == p.Log.Chain.Newest() {
		return -1
	}
	return pe
}

// RewriteResponse rewrites a broker's response to a request that the proxy has passed straight on. For mirrored topics, it raises the
// leader epochs to those that clients see (M13). An epoch of -1 stays unchanged. The broker's offsets are translated, or reported as
// unknown. The result may be body itself.
//
// Produce and Fetch requests for mirrored topics are never passed straight on, so their responses are rewritten elsewhere.
func (h *Handlers) RewriteResponse(key, version int16, body []byte) ([]byte, error) {
	switch key {
	case protocol.KeyFetch:
		return body, h.rejectMirrors(version, body)
	case protocol.KeyDescribeProducers:
		if h.view.HasAnyTopic() {
			return h.describeProducers(version, body)
		}
		return body, nil
	case protocol.KeyShareFetch:
		if h.view.HasAnyTopic() {
			if err := h.rejectSharedMirrors(version, body); err != nil {
				return nil, err
			}
		}
	case protocol.KeyMetadata, protocol.KeyDescribeTopicPartitions, protocol.KeyShareAcknowledge:
	default:
		return body, nil
	}
	if !h.view.HasAnyTopic() {
		return body, nil
	}
	err := protocol.AdjustLeaderEpochs(key, version, body, h.shownEpoch)
	return body, err
}

// rejectMirrors returns ErrBecameMirrorTopic if a forwarded Fetch response contains a mirror topic. The request was then sent before the
// topic became a mirror topic, so the response has the broker's untranslated offsets.
func (h *Handlers) rejectMirrors(version int16, body []byte) error {
	var r protocol.FetchResponse
	if err := r.Decode(version, body); err != nil {
		return err
	}
	for i := range r.Topics {
		if _, ok := h.mirrorTopic(r.Topics[i].Name, r.Topics[i].ID); ok {
			return ErrBecameMirrorTopic
		}
	}
	return nil
}

// TopicsVersion returns a number that changes with the set of mirror topics.
func (h *Handlers) TopicsVersion() uint64 { return h.view.TopicsVersion() }
