package proxy

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// recordingHandler wraps a front's request handler, and stores in the ledger which topics, records and ACLs the clients delete. Data that
// vanishes from a cluster may have been lost by accident. A deletion that a client has requested is certainly intended, and so is safe to
// repeat on the other cluster. The handler also passes InitProducerId requests to an initRecorder, so that producer fencing survives a
// failover.
//
// The client's response waits until the deletion is stored. A switch waits for that response, so no switch misses a deletion. If a deletion
// can't be stored, it is treated as if it had bypassed the front, and the other cluster keeps its copy.
type recordingHandler struct {
	requestHandler
	p      *Proxy
	view   *ledger.View
	writer *ledger.Writer
	// side is SideDestination if view and writer use the ledger of the cluster that serves the clients. It is SideSource if the clients are
	// on a source without a ledger, so that the destination's ledger is used.
	side epoch.Side

	inits *initRecorder // records which transactional ids producers initialise after a switch; may be nil
}

var _ interface {
	framePeeker
	topicsVersioner
	requestEditor
} = (*recordingHandler)(nil)

const (
	// deletionNoteWait limits how long the response to a DeleteTopics, DeleteRecords or DeleteAcls waits while the deletion is being stored
	// in the ledger.
	deletionNoteWait = 2 * time.Second
	// metadataWithIDs is the first version of Metadata whose response has topic ids.
	metadataWithIDs = 10
)

func isDeletion(key int16) bool {
	return key == protocol.KeyDeleteTopics || key == protocol.KeyDeleteRecords || key == protocol.KeyDeleteACLs
}

func (w *recordingHandler) recordsInit(key int16) bool {
	return key == protocol.KeyInitProducerID && w.inits != nil
}

func (w *recordingHandler) Intercepts(hdr protocol.RequestHeader) bool {
	return isDeletion(hdr.Key) || w.recordsInit(hdr.Key) || w.requestHandler.Intercepts(hdr)
}

// NeedsHandler reports whether a request needs Handle. If not, it goes straight to the broker.
func (w *recordingHandler) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	inner, ok := w.requestHandler.(framePeeker)
	if !ok {
		// The wrapped handler can't rule a request out by its content, so it has to see every request.
		return true
	}
	if isDeletion(hdr.Key) || w.recordsInit(hdr.Key) {
		// DeleteTopics, DeleteRecords, DeleteAcls and InitProducerId must be stored in the ledger, even if the wrapped handler doesn't need
		// them.
		return true
	}
	return inner.NeedsHandler(hdr, frame)
}

func (w *recordingHandler) TopicsVersion() uint64 {
	if inner, ok := w.requestHandler.(topicsVersioner); ok {
		return inner.TopicsVersion()
	}
	return 0
}

func (w *recordingHandler) EditRequest(hdr protocol.RequestHeader, fromHandler bool, body ...[]byte) moved.Edit {
	if inner, ok := w.requestHandler.(requestEditor); ok {
		return inner.EditRequest(hdr, fromHandler, body...)
	}
	return nil
}

// Handle serves a request. If the request deletes topics, records or ACLs, Handle stores that deletion in the ledger.
//
// Before a DeleteTopics, Handle looks up the topics' ids, to store exactly which topics were deleted. A name is ambiguous, because the
// source may have lost a topic and then got a new one with the same name.
func (w *recordingHandler) Handle(x virtual.Exchange) {
	hdr := x.Header()
	ex, ok := x.(*exchange)
	if ok && w.recordsInit(hdr.Key) {
		w.inits.handle(ex, w.requestHandler)
		return
	}
	if !ok || !isDeletion(hdr.Key) {
		w.requestHandler.Handle(x)
		return
	}
	d := &deletionExchange{exchange: ex, w: w, ids: map[string]ledger.ID{}}
	q := kmsg.NewPtrDeleteTopicsRequest()
	if hdr.Key == protocol.KeyDeleteACLs { // no other handler takes DeleteAcls
		d.Forward()
		return
	}
	if hdr.Key == protocol.KeyDeleteRecords || protocol.DecodeBody(hdr.Version, x.Frame()[hdr.HeaderLen:], q) != nil {
		w.requestHandler.Handle(d)
		return
	}
	metadata := kmsg.NewPtrMetadataRequest()
	for _, name := range q.TopicNames {
		metadata.Topics = append(metadata.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	for _, t := range q.Topics {
		if t.Topic != nil {
			metadata.Topics = append(metadata.Topics, kmsg.MetadataRequestTopic{Topic: t.Topic})
		}
	}
	oldest, newest, _ := x.UpstreamVersion(protocol.KeyMetadata)
	if len(metadata.Topics) == 0 || newest < metadataWithIDs {
		w.requestHandler.Handle(d)
		return
	}
	metadata.Version = max(oldest, metadataWithIDs)
	d.request(metadata.Key(), metadata.Version, metadata.AppendTo(nil), func(body []byte) {
		if resp := (kmsg.MetadataResponse{Version: metadata.Version}); resp.ReadFrom(body) == nil {
			for _, t := range resp.Topics {
				if t.Topic != nil {
					d.ids[*t.Topic] = w.clientTopicID(*t.Topic, t.TopicID)
				}
			}
		}
		w.requestHandler.Handle(d)
	})
}

// clientTopicID returns the id that clients see for a topic whose id at the brokers is id.
func (w *recordingHandler) clientTopicID(topic string, id ledger.ID) ledger.ID {
	if ids := w.view.TopicIDs(topic); w.side == epoch.SideDestination && ids.Own == id && !ids.Shown.IsZero() {
		return ids.Shown
	}
	return id
}

// mayBeCopied reports whether a topic may have a copy on the cluster that the clients are not using. If the clients are on the destination,
// the result is always true, because the destination's ledger lists only the topics that are copied into the destination.
func (w *recordingHandler) mayBeCopied(topic string) bool {
	return w.side == epoch.SideDestination || w.view.HasTopic(topic)
}

// deletionExchange wraps the handling of one DeleteTopics, DeleteRecords or DeleteAcls request. It intercepts the response, whether that
// comes from a handler or from the broker, and stores the successful deletions in the ledger before the client gets the response.
type deletionExchange struct {
	*exchange
	w   *recordingHandler
	ids map[string]ledger.ID // the ids of the request's topics, by name
}

func (d *deletionExchange) request(key, version int16, body []byte, then func(response []byte)) {
	d.SendFrame(key, version, [][]byte{body}, func(response []byte, err error) {
		if err == nil {
			then(response)
		} else if !errors.Is(err, virtual.ErrExchangeOver) {
			d.Close(virtual.FaultBrokerEOF, err)
		}
	})
}

func (d *deletionExchange) Forward() {
	d.request(d.hdr.Key, d.hdr.Version, d.frame[d.hdr.HeaderLen:], func(response []byte) { d.Reply([][]byte{response}) })
}

func (d *deletionExchange) Reply(body [][]byte) {
	response := bytes.Join(body, nil)
	reply := sync.OnceFunc(func() { d.exchange.Reply([][]byte{response}) })
	switch d.hdr.Key {
	case protocol.KeyDeleteRecords:
		d.store(d.recordNotes(response), reply)
	case protocol.KeyDeleteACLs:
		d.store(d.aclNotes(response), reply)
	default:
		d.store(d.topicNotes(response), reply)
	}
}

// store writes notes to the ledger. It calls reply on the event loop when the write has ended, or after deletionNoteWait.
func (d *deletionExchange) store(notes []*ledger.Note, reply func()) {
	stores := len(notes) > 0 && d.w.view.Fresh() && d.w.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, deletionWriteTimeout)
		defer cancel()
		if err := d.w.writer.PutNotes(ctx, notes...); err != nil {
			d.w.p.log.Warn("the ledger does not know that a client has deleted topics, records or ACLs, so their copies may be kept",
				"err", err)
		}
		d.Post(reply)
	})
	if stores {
		d.After(deletionNoteWait, reply)
	} else {
		reply()
	}
}

// topicNotes returns a ledger entry for each topic that the response reports as deleted. It includes topics that the ledger doesn't list as
// mirrored, because the mirror may have found a new topic and be about to register it.
func (d *deletionExchange) topicNotes(response []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteTopicsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return nil
	}
	for _, t := range resp.Topics {
		if t.ErrorCode != 0 || t.Topic == nil {
			continue
		}
		id := d.ids[*t.Topic]
		if id.IsZero() {
			id = t.TopicID
		}
		notes = append(notes, deletenote.TopicDeleteNote(*t.Topic, id, time.Now()))
	}
	return notes
}

// recordNotes returns a ledger entry for each topic in which a client has deleted records. Without the entry, the mirror could take a large
// deletion for data loss on the source, and keep the records in the copy. If an application deletes records all the time, most of its
// deletions get no entry, to limit the writes to the ledger.
func (d *deletionExchange) recordNotes(response []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteRecordsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return nil
	}
	for _, t := range resp.Topics {
		done := slices.ContainsFunc(t.Partitions, func(p kmsg.DeleteRecordsResponseTopicPartition) bool { return p.ErrorCode == 0 })
		switch {
		case !done:
			// The broker has refused the deletion for every partition.
		case !d.w.mayBeCopied(t.Topic):
			// The other cluster has no records of this topic that could be deleted too.
		case lossnote.Transient(t.Topic):
			// Kafka Streams routinely deletes the records of a repartition topic once it has read them. The mirror expects that, and needs
			// no entry.
		case time.Since(deletenote.RecordsDeletedAt(d.w.view, t.Topic)) < lossnote.Window/2:
			// The ledger already has a recent entry about a deletion in this topic. An entry is valid for lossnote.Window, and at least
			// half of that time is left.
		default:
			notes = append(notes, deletenote.RecordsDeleteNote(t.Topic, time.Now()))
		}
	}
	return notes
}

// aclNotes returns a ledger note for each ACL that a client has deleted. The response lists every ACL that a filter of the request has
// matched.
func (d *deletionExchange) aclNotes(response []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteACLsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return nil
	}
	for _, filter := range resp.Results {
		for _, a := range filter.MatchingACLs {
			if a.ErrorCode != 0 {
				continue
			}
			rule := ledger.ACL{
				Resource: a.ResourceType.String(), Name: a.ResourceName, Pattern: a.ResourcePatternType.String(),
				Principal: a.Principal, Host: a.Host, Operation: a.Operation.String(), Permission: a.PermissionType.String(),
			}
			notes = append(notes, deletenote.ACLDeleteNote(rule, time.Now()))
		}
	}
	return notes
}
