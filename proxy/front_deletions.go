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

// witness notes in the ledger which topics, records and ACLs a front's clients delete. Only such a deletion is surely meant.
// The client's answer waits for the note, and a fence waits for that answer, so no switch misses one. If the note can't be
// stored, the deletion counts like one that was made past the front, and its copy is kept.
type witness struct {
	requestHandler
	p      *Proxy
	view   *ledger.View
	writer *ledger.Writer
	side   epoch.Side // of that ledger's mirror

	takings *takings // records which transactional ids producers initialise after a switch; may be nil
}

var _ interface {
	framePeeker
	topicsVersioner
	requestEditor
} = (*witness)(nil)

const (
	// witnessWait bounds how long a client of the source waits for the destination.
	witnessWait = 2 * time.Second
	// metadataWithIDs is the first version of Metadata whose answer has topic ids.
	metadataWithIDs = 10
)

func deletes(key int16) bool {
	return key == protocol.KeyDeleteTopics || key == protocol.KeyDeleteRecords || key == protocol.KeyDeleteACLs
}

func (w *witness) notesTaking(key int16) bool {
	return key == protocol.KeyInitProducerID && w.takings != nil
}

func (w *witness) Takes(hdr protocol.RequestHeader) bool {
	return deletes(hdr.Key) || w.notesTaking(hdr.Key) || w.requestHandler.Takes(hdr)
}

// Concerns reports whether a request needs Handle. If not, it goes straight to the broker.
func (w *witness) Concerns(hdr protocol.RequestHeader, frame []byte) bool {
	inner, ok := w.requestHandler.(framePeeker)
	if !ok {
		// The wrapped handler can't rule a request out by its content, so it has to see them all.
		return true
	}
	if deletes(hdr.Key) || w.notesTaking(hdr.Key) {
		// The witness must see each deletion and each InitProducerId, to record it in the ledger.
		return true
	}
	return inner.Concerns(hdr, frame)
}

func (w *witness) TopicsVersion() uint64 {
	if inner, ok := w.requestHandler.(topicsVersioner); ok {
		return inner.TopicsVersion()
	}
	return 0
}

func (w *witness) Outgoing(hdr protocol.RequestHeader, asked bool, body ...[]byte) moved.Edit {
	if inner, ok := w.requestHandler.(requestEditor); ok {
		return inner.Outgoing(hdr, asked, body...)
	}
	return nil
}

// Handle first asks for the ids of the topics to delete. Their names would not do: a source that has lost a topic may
// have a new one of that name.
func (w *witness) Handle(x virtual.Exchange) {
	hdr := x.Header()
	own, ok := x.(*exchange)
	if ok && w.notesTaking(hdr.Key) {
		w.takings.handle(own, w.requestHandler)
		return
	}
	if !ok || !deletes(hdr.Key) {
		w.requestHandler.Handle(x)
		return
	}
	d := &deletion{exchange: own, w: w, ids: map[string]ledger.ID{}}
	q := kmsg.NewPtrDeleteTopicsRequest()
	if hdr.Key == protocol.KeyDeleteACLs { // no other handler takes it
		d.Forward()
		return
	}
	if hdr.Key == protocol.KeyDeleteRecords || protocol.DecodeBody(hdr.Version, x.Frame()[hdr.HeaderLen:], q) != nil {
		w.requestHandler.Handle(d)
		return
	}
	look := kmsg.NewPtrMetadataRequest()
	for _, name := range q.TopicNames {
		look.Topics = append(look.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	for _, t := range q.Topics {
		if t.Topic != nil {
			look.Topics = append(look.Topics, kmsg.MetadataRequestTopic{Topic: t.Topic})
		}
	}
	oldest, newest, _ := x.UpstreamVersion(protocol.KeyMetadata)
	if len(look.Topics) == 0 || newest < metadataWithIDs {
		w.requestHandler.Handle(d)
		return
	}
	look.Version = max(oldest, metadataWithIDs)
	d.ask(look.Key(), look.Version, look.AppendTo(nil), func(body []byte) {
		if resp := (kmsg.MetadataResponse{Version: look.Version}); resp.ReadFrom(body) == nil {
			for _, t := range resp.Topics {
				if t.Topic != nil {
					d.ids[*t.Topic] = w.shown(*t.Topic, t.TopicID)
				}
			}
		}
		w.requestHandler.Handle(d)
	})
}

// shown returns the id that clients see for a topic that has the given one at the brokers.
func (w *witness) shown(topic string, id ledger.ID) ledger.ID {
	if ids := w.view.TopicIDs(topic); w.side == epoch.SideDestination && ids.Own == id && !ids.Shown.IsZero() {
		return ids.Shown
	}
	return id
}

// copied reports whether the other cluster may have records of a topic. Only the source's are known here.
func (w *witness) copied(topic string) bool {
	return w.side == epoch.SideDestination || w.view.HasTopic(topic)
}

// deletion is the exchange of one DeleteTopics, DeleteRecords or DeleteAcls. It sees the answer, whether a handler or the broker makes it.
type deletion struct {
	*exchange
	w   *witness
	ids map[string]ledger.ID // of the topics that the request names
}

func (d *deletion) ask(key, version int16, body []byte, then func(answer []byte)) {
	d.AskFrame(key, version, [][]byte{body}, func(answer []byte, err error) {
		if err == nil {
			then(answer)
		} else if !errors.Is(err, virtual.ErrExchangeOver) {
			d.Close(virtual.FaultBrokerEOF, err)
		}
	})
}

func (d *deletion) Forward() {
	d.ask(d.hdr.Key, d.hdr.Version, d.frame[d.hdr.HeaderLen:], func(answer []byte) { d.Reply([][]byte{answer}) })
}

func (d *deletion) Reply(body [][]byte) {
	answer := bytes.Join(body, nil)
	reply := sync.OnceFunc(func() { d.exchange.Reply([][]byte{answer}) })
	switch d.hdr.Key {
	case protocol.KeyDeleteRecords:
		d.store(d.recordNotes(answer), reply)
	case protocol.KeyDeleteACLs:
		d.store(d.aclNotes(answer), reply)
	default:
		d.store(d.topicNotes(answer), reply)
	}
}

// store calls reply, on the loop, when the notes are in the ledger or the client has waited long enough.
func (d *deletion) store(notes []*ledger.Note, reply func()) {
	stores := len(notes) > 0 && d.w.view.Fresh() && d.w.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, trimWait)
		defer cancel()
		if err := d.w.writer.PutNotes(ctx, notes...); err != nil {
			d.w.p.log.Warn("the ledger does not know that a client has deleted topics, records or ACLs, so their copies may be kept",
				"err", err)
		}
		d.Post(reply)
	})
	if stores {
		d.After(witnessWait, reply)
	} else {
		reply()
	}
}

// topicNotes returns one for each topic that the answer calls deleted. The ledger can't tell which of them have a copy,
// because the mirror may have listed a new topic and be about to enter it.
func (d *deletion) topicNotes(answer []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteTopicsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(answer) != nil {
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
		notes = append(notes, deletenote.Witness(*t.Topic, id, time.Now()))
	}
	return notes
}

// recordNotes returns a note for each topic of which a client has deleted records. Without it, the mirror could take a large deletion for a
// loss on the source, and keep the records in the copy. It spares the ledger the applications that delete some all the time.
func (d *deletion) recordNotes(answer []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteRecordsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(answer) != nil {
		return nil
	}
	for _, t := range resp.Topics {
		done := slices.ContainsFunc(t.Partitions, func(p kmsg.DeleteRecordsResponseTopicPartition) bool { return p.ErrorCode == 0 })
		switch {
		case !done:
			// The broker has refused the deletion for every partition.
		case !d.w.copied(t.Topic):
			// The other cluster has no records of this topic that could be deleted too.
		case lossnote.Transient(t.Topic):
			// Kafka Streams deletes the records of a repartition topic all the time.
		case time.Since(deletenote.Trimmed(d.w.view, t.Topic)) < lossnote.Window/2:
			// A note counts for lossnote.Window. The ledger has one about this topic that is good for at least half of that time.
		default:
			notes = append(notes, deletenote.Trim(t.Topic, time.Now()))
		}
	}
	return notes
}

// aclNotes does the same for ACLs. The answer lists each one that a filter of the request has matched.
func (d *deletion) aclNotes(answer []byte) (notes []*ledger.Note) {
	resp := kmsg.DeleteACLsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(answer) != nil {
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
			notes = append(notes, deletenote.Revocation(rule, time.Now()))
		}
	}
	return notes
}
