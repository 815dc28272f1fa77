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

// Handlers answers clients' requests about mirror topics. One value serves all connections, on several event loops at
// once.
//
// Before it answers for a mirror topic, it asks the broker on the client's own connection and passes on any error. So
// the broker's authorisation applies.
type Handlers struct {
	view             View
	moves            movesView                        // the same view; nil if it knows nothing of clients that move
	switches         switchView                       // the same view; nil if it knows no switches
	notes            ledger.Notes                     // the same view; nil if it has no notes
	decider          atomic.Pointer[zeroloss.Decider] // see UseDecider
	putTrim          PutTrim
	members          moved.Members
	refusals         refusalLog
	detach           detachView
	translator       Translator
	stragglers       stragglers
	shareStarts      shareStarts
	shareGate        shareGate
	log              *slog.Logger
	work             *workers
	atlas            atlas
	order            producers.Order
	fetchUpstreamMax int32 // most bytes asked of a broker for one Fetch
	now              func() time.Time
	count            Counters
	writes           writes // clients' writes to mirror topics that are under way

	// strangers holds the ids of topics that have a mirror topic's name but another id, as after somebody recreated the
	// topic (M22). Without it, a Fetch by such an id would pass as one for an ordinary topic.
	strangers sync.Map // [16]byte → topic name
	// replaced holds the topics for which the newest Metadata had such an id. A request by name can't tell the two topics
	// apart, and would read the new log by the old one's offsets until the ledger has followed.
	replaced sync.Map // topic name → the ledger.ID that its records had then
}

// Counters feed the metrics. They run on event loops, and any of them may be nil.
type Counters struct {
	Hidden  func(topic string, partition int32, batches int)
	Alarm   func(topic string, partition int32) // LSO below the high watermark in a mirrored span (H16)
	Refused func(topic string, partition int32, api string)
	Unsound func(topic string, partition int32) // what lies below an open native span was lost (H4)
	DeadDup func(topic string, partition int32) // a producer was answered with the offset of a record that is not shown (H8)
	Blind   func(topic string, partition int32) // a Fetch without epochs went on above a cut
}

// Options configures New. Only View is required.
type Options struct {
	View             View
	Logger           *slog.Logger
	Workers          int   // goroutines for decompression, default 2
	FetchUpstreamMax int32 // bytes, default 8 MiB
	Counters         Counters
	Translator       Translator    // if it is nil, share groups' offsets and those below a level can't be translated
	PutTrim          PutTrim       // if it is nil, DeleteRecords in a hole moves the start to the next record
	Members          moved.Members // if it is nil, any member may have come from the source
}

// New returns handlers that answer from o.View.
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
	h.work = newWorkers(o.Workers)
	return h
}

// Wait returns when no worker of the handlers runs any more. Call it after the
// last connection has gone.
func (h *Handlers) Wait() { h.work.wait() }

// Takes chooses the requests that have a handler or are edited, once there is a
// mirror topic. Producer ids are marked before that too, as producers keep them.
func (h *Handlers) Takes(hdr protocol.RequestHeader) bool {
	switch {
	case hdr.Key == protocol.KeyShareFetch && h.shareGate.used():
		return true // Once the hold of zero loss has been active, the proxy keeps the share sessions of all topics (Z9).
	case !h.view.HasAnyTopic() && hdr.Key != protocol.KeyInitProducerID:
		return false // Without a mirror topic, only producer ids need a change.
	}
	// A request without a handler may still need edits for a client that has moved. It may name a topic by the source's id, or its
	// response may have an error that would be fatal to such a client.
	return h.handlerOf(hdr.Key) != nil || h.edits(hdr)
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
		if h.anyLeaving() {
			return h.handleOffsetCommit
		}
	case protocol.KeyOffsetFetch:
		if h.anyLeaving() {
			return h.handleOffsetFetch
		}
	case protocol.KeyTxnOffsetCommit:
		if h.anyLeaving() {
			return h.handleTxnOffsetCommit
		}
	case protocol.KeyInitProducerID:
		if h.moves != nil {
			return h.handleInitProducerID
		}
	case protocol.KeyEndTxn:
		if h.moves != nil && h.moves.StoppedWithin(producers.Retention) {
			return h.handleEndTxn
		}
	}
	return nil
}

// Concerns reports whether a frame needs Handle. A Produce does if it names a mirror topic. A Fetch always does,
// because its session may hold one.
func (h *Handlers) Concerns(hdr protocol.RequestHeader, frame []byte) bool {
	if hdr.Key != protocol.KeyProduce {
		return hdr.Key == protocol.KeyFetch || h.handlerOf(hdr.Key) != nil // handlerOf allocates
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

// mirrorTopic resolves a topic as a request names it: by name, or by id.
func (h *Handlers) mirrorTopic(name string, id [16]byte) (string, bool) {
	if name != "" {
		return name, h.view.HasTopic(name)
	}
	if name, ok := h.view.TopicByID(id); ok {
		return name, true
	}
	if name, ok := h.strangers.Load(id); ok && h.view.HasTopic(name.(string)) {
		return name.(string), true
	}
	return h.aliased(id)
}

// snapshot returns the ledger entry of a mirror partition. It returns nil if the view is stale and might miss a cut
// (H10), if the snapshot is not usable, or if the id or the name belongs to another topic.
func (h *Handlers) snapshot(k partkey.Key, id [16]byte) *ledger.Partition {
	if !h.view.Fresh() {
		return nil
	}
	p := h.view.Partition(k.Topic, k.Partition)
	if !usable(p) {
		return nil
	}
	if id != [16]byte{} && !p.Record.TopicID.IsZero() && id != [16]byte(p.Record.TopicID) {
		if name, _ := h.aliased(id); name != k.Topic {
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

// The ledger must be read again before an answer that makes a client reset, because this instance may only be lagging
// (H12). The view follows the ledger all the time, so reread only waits until it next reaches the end.
const (
	rereadPoll = 20 * time.Millisecond
	rereadMax  = 3 * time.Second
)

// reread calls cb(true) once the ledger has been read to its end after now, or
// cb(false) if that does not happen soon.
func (h *Handlers) reread(x Exchange, cb func(ok bool)) {
	asked := h.now()
	var look func()
	look = func() {
		switch {
		case h.view.Fresh() && h.readSince(asked):
			cb(true)
		case h.now().Sub(asked) > rereadMax:
			cb(false)
		default:
			x.After(rereadPoll, look)
		}
	}
	look()
}

// addresses returns the mapping for node endpoints (KIP-951) in answers that handlers build. If it is nil, they leave
// the endpoints out and clients ask for metadata.
func addresses(x Exchange) protocol.AddressFunc {
	if a, ok := x.(Addresser); ok {
		return a.Advertise
	}
	return nil
}

// replyKmsg answers with a kmsg response of the request's version.
func replyKmsg(x Exchange, resp kmsg.Response) {
	x.Reply([][]byte{resp.AppendTo(nil)})
}

// physicalEpoch translates a client's leader epoch to the broker's, so that the broker can fence by its current epoch.
// ok is false if the client's epoch is below all that were shown under this bump.
func physicalEpoch(p *ledger.Partition, shown int32) (pe int32, ok bool) {
	if shown < 0 {
		return -1, true
	}
	pe = shown - p.Log.Bump
	return pe, pe >= 0
}

// fencedBy returns the leader epoch to send in a request that can't recover from a wrong refusal. It returns -1 for the
// chain's newest epoch, which clients see even while the broker's own is still lower (see shownEpoch). Metadata and
// fencing must move together, or franz-go stalls.
func fencedBy(p *ledger.Partition, shown int32) int32 {
	pe, ok := physicalEpoch(p, shown)
	if !ok || shown == p.Log.Chain.Newest() {
		return -1
	}
	return pe
}

// Response rewrites an answer that otherwise passes through. It adds the bump to the leader epochs of mirror topics,
// except to -1 (M13), and translates or hides their offsets. The result may be body itself. Produce and Fetch answers
// for mirror topics come from their handlers instead.
func (h *Handlers) Response(key, version int16, body []byte) ([]byte, error) {
	switch key {
	case protocol.KeyFetch:
		return body, h.noMirrors(version, body)
	case protocol.KeyDescribeProducers:
		if h.view.HasAnyTopic() {
			return h.describeProducers(version, body)
		}
		return body, nil
	case protocol.KeyShareFetch:
		if h.view.HasAnyTopic() {
			if err := h.noSharedMirrors(version, body); err != nil {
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

// noMirrors refuses a Fetch answer with a mirror topic in it: it was asked for
// before the topic became one, so its offsets are physical.
func (h *Handlers) noMirrors(version int16, body []byte) error {
	var r protocol.FetchResponse
	if err := r.Decode(version, body); err != nil {
		return err
	}
	for i := range r.Topics {
		if _, ok := h.mirrorTopic(r.Topics[i].Name, r.Topics[i].ID); ok {
			return ErrTopicsMoved
		}
	}
	return nil
}

// TopicsVersion returns a number that changes with the set of mirror topics.
func (h *Handlers) TopicsVersion() uint64 { return h.view.TopicsVersion() }
