package virtual

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Handlers answer what clients ask of mirror topics. One value
// serves all connections, on several event loops at once.
//
// Whatever is answered for a mirror topic has been asked of the broker as the
// client, on the client's own connection; an error in that answer is passed on.
type Handlers struct {
	view             View
	moves            movesView // the same view; nil if it knows nothing of clients that move
	refusals         refusalLog
	log              *slog.Logger
	work             *workers
	atlas            atlas
	fetchUpstreamMax int32 // most bytes asked of a broker for one Fetch
	now              func() time.Time
	count            Counters
	writes           writes // of clients to mirror topics, under way

	// strangers are ids under which brokers show topics whose name is a mirror
	// topic's, but not its id: re-created behind our back (M22). Fetches by
	// such an id would pass for those of an ordinary topic.
	strangers sync.Map // [16]byte → topic name
}

// Counters are called from event loops; nil ones are left out.
type Counters struct {
	Hidden  func(topic string, partition int32, batches int)
	Alarm   func(topic string, partition int32) // LSO below the high watermark in a mirrored span (H16)
	Refused func(topic string, partition int32, api string)
	Unsound func(topic string, partition int32) // what lies below an open native span was lost (H4)
	DeadDup func(topic string, partition int32) // a producer was answered with the offset of a record that is not shown (H8)
	Blind   func(topic string, partition int32) // a Fetch without epochs went on above a cut
}

// Options: View is required.
type Options struct {
	View             View
	Logger           *slog.Logger
	Workers          int   // goroutines for decompression, default 2
	FetchUpstreamMax int32 // bytes, default 8 MiB
	Counters         Counters
}

func New(o Options) *Handlers {
	h := &Handlers{
		view: o.View, log: o.Logger, count: o.Counters,
		fetchUpstreamMax: o.FetchUpstreamMax, now: time.Now,
	}
	h.moves, _ = o.View.(movesView)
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
	return (h.view.Any() || hdr.Key == protocol.KeyInitProducerID) && (h.handlerOf(hdr.Key) != nil || h.edits(hdr))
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
	case protocol.KeyAlterShareOffsets:
		return h.handleAlterShareOffsets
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

// Concerns says whether a frame names a mirror topic, or is part of a fetch
// session that may be ours or may have to end.
func (h *Handlers) Concerns(hdr protocol.RequestHeader, frame []byte) bool {
	if hdr.Key != protocol.KeyProduce {
		return hdr.Key == protocol.KeyFetch || h.handlerOf(hdr.Key) != nil // handlerOf allocates
	}
	var q protocol.ProduceRequest
	if q.Decode(hdr.Version, frame[hdr.HeaderLen:]) != nil {
		return true // handle closes the connection
	}
	for i := range q.Topics {
		if _, ok := h.mirrorTopic(q.Topics[i].Name, q.Topics[i].ID); ok {
			return true
		}
	}
	return false
}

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
		return name, h.view.Topic(name)
	}
	if name, ok := h.view.TopicByID(id); ok {
		return name, true
	}
	if name, ok := h.strangers.Load(id); ok && h.view.Topic(name.(string)) {
		return name.(string), true
	}
	return h.aliased(id)
}

// partition is the snapshot of a mirror partition, nil when nothing may be
// answered from it: the view is stale (H10), there is no record, it can't be
// read, its log was not begun, or the id asked for is not the one it speaks of.
func (h *Handlers) partition(k partKey, id [16]byte) *ledger.Partition {
	if !h.view.Fresh() {
		return nil
	}
	p := h.view.Partition(k.topic, k.partition)
	if !usable(p) {
		return nil
	}
	if id != [16]byte{} && !p.Record.TopicID.IsZero() && id != [16]byte(p.Record.TopicID) {
		if name, _ := h.aliased(id); name != k.topic {
			return nil
		}
	}
	return p
}

// Re-reading the ledger before a destructive answer (H12): the view follows the
// ledger all the time, so it is enough to wait until it has been read to its
// end after the question was put.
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
		case h.view.Fresh() && h.view.FreshAt().After(asked):
			cb(true)
		case h.now().Sub(asked) > rereadMax:
			cb(false)
		default:
			x.After(rereadPoll, look)
		}
	}
	look()
}

// addresses maps the node endpoints (KIP-951) in answers that handlers build;
// nil: leave them out, clients then ask for metadata.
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

// physicalEpoch translates a leader epoch as the client knows it to the
// broker's, so that the broker itself fences, by the epoch it has right now.
// ok false: below every epoch that was shown under this bump.
func physicalEpoch(p *ledger.Partition, shown int32) (pe int32, ok bool) {
	if shown < 0 {
		return -1, true
	}
	pe = shown - p.Log.Bump
	return pe, pe >= 0
}

// fencedBy is the leader epoch to ask the broker with where a wrong refusal
// can't be looked into: none when the client's is the newest of the chain,
// which is shown even while the broker's own is still below it (shownEpoch).
func fencedBy(p *ledger.Partition, shown int32) int32 {
	pe, ok := physicalEpoch(p, shown)
	if !ok || shown == p.Log.Chain.Newest() {
		return -1
	}
	return pe
}

// Response shows the leader epochs of mirror topics in passed-through answers:
// physical epoch + bump, -1 stays (M13); in Metadata, DescribeTopicPartitions
// and the share APIs' CurrentLeader; and offsets (rewritten_offsets.go). Produce and Fetch answers of mirror topics
// are made by their handlers.
func (h *Handlers) Response(key, version int16, body []byte) ([]byte, error) {
	switch key {
	case protocol.KeyFetch:
		return body, h.noMirrors(version, body)
	case protocol.KeyDescribeProducers:
		if h.view.Any() {
			return h.describeProducers(version, body)
		}
		return body, nil
	case protocol.KeyDescribeShareOffsets:
		if h.view.Any() {
			return h.describeShareOffsets(version, body)
		}
		return body, nil
	case protocol.KeyMetadata, protocol.KeyDescribeTopicPartitions, protocol.KeyShareFetch, protocol.KeyShareAcknowledge:
	default:
		return body, nil
	}
	if !h.view.Any() {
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

// TopicsVersion implements topicsVersioner.
func (h *Handlers) TopicsVersion() uint64 { return h.view.TopicsVersion() }
