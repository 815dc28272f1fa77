package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// With topics.undo_for, the brokers still have the copy of a topic that the source has deleted. Clients must find that topic as absent as it
// is on the source. This file removes it from the responses that describe topics or their offsets. Reads and writes get a retriable error (see
// [Handlers.snapshot]), after which clients request metadata. In all cases, an error from the broker takes precedence.

func (h *Handlers) isHidden(topic string) bool { return deletenote.IsHidden(h.notes, topic) }

func (h *Handlers) anyHidden() bool {
	view, ok := h.view.(*ledger.View)
	return ok && deletenote.AnyHidden(view)
}

// mayShowHidden reports whether the broker's response to a request may describe a hidden topic.
func (h *Handlers) mayShowHidden(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.Metadata, kmsg.DescribeTopicPartitions, kmsg.DescribeConfigs, kmsg.OffsetFetch, kmsg.OffsetCommit:
		return h.anyHidden()
	}
	return false
}

// withoutHidden returns the edit that takes the hidden topics out of the response to a request. It returns nil for a malformed request,
// which the broker refuses.
func (h *Handlers) withoutHidden(hdr protocol.RequestHeader, body ...[]byte) moved.Edit {
	if !h.mayShowHidden(hdr.Key) {
		return nil
	}
	req := kmsg.RequestForKey(hdr.Key)
	if protocol.DecodeBody(hdr.Version, slices.Concat(body...), req) != nil {
		return nil
	}
	return func(body []byte) ([]byte, error) {
		resp := req.ResponseKind()
		if err := protocol.DecodeBody(hdr.Version, body, resp); err != nil {
			return nil, err
		}
		switch q := req.(type) {
		case *kmsg.MetadataRequest:
			h.hideInMetadata(q, resp.(*kmsg.MetadataResponse))
		case *kmsg.DescribeTopicPartitionsRequest:
			h.hideInTopicPartitions(q, resp.(*kmsg.DescribeTopicPartitionsResponse))
		case *kmsg.DescribeConfigsRequest:
			h.hideInConfigs(resp.(*kmsg.DescribeConfigsResponse))
		case *kmsg.OffsetFetchRequest:
			h.hideInOffsets(q, resp.(*kmsg.OffsetFetchResponse))
		case *kmsg.OffsetCommitRequest:
			h.hideInCommit(resp.(*kmsg.OffsetCommitResponse))
		}
		return resp.AppendTo(nil), nil
	}
}

// showsHidden reports whether a response's entry with this name and error code reveals a hidden topic.
func (h *Handlers) showsHidden(topic *string, code int16) bool {
	return topic != nil && code != kerr.TopicAuthorizationFailed.Code && h.isHidden(*topic)
}

func (h *Handlers) hideInMetadata(q *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
	if len(q.Topics) == 0 { // The request lists all topics, or none.
		r.Topics = slices.DeleteFunc(r.Topics, func(t kmsg.MetadataResponseTopic) bool { return h.showsHidden(t.Topic, t.ErrorCode) })
		return
	}
	byID := q.Topics[0].TopicID != [16]byte{} // Brokers ignore the names in a request that has ids.
	for i, t := range r.Topics {
		if !h.showsHidden(t.Topic, t.ErrorCode) {
			continue
		}
		absent := kmsg.NewMetadataResponseTopic()
		if byID {
			absent.TopicID = t.TopicID
			absent.ErrorCode = kerr.UnknownTopicID.Code
		} else {
			absent.Topic = t.Topic
			absent.ErrorCode = kerr.UnknownTopicOrPartition.Code
		}
		r.Topics[i] = absent
	}
}

func (h *Handlers) hideInTopicPartitions(q *kmsg.DescribeTopicPartitionsRequest, r *kmsg.DescribeTopicPartitionsResponse) {
	if len(q.Topics) == 0 {
		r.Topics = slices.DeleteFunc(r.Topics, func(t kmsg.DescribeTopicPartitionsResponseTopic) bool {
			return h.showsHidden(t.Topic, t.ErrorCode)
		})
		return
	}
	for i, t := range r.Topics {
		if h.showsHidden(t.Topic, t.ErrorCode) {
			absent := kmsg.NewDescribeTopicPartitionsResponseTopic()
			absent.Topic = t.Topic
			absent.ErrorCode = kerr.UnknownTopicOrPartition.Code
			r.Topics[i] = absent
		}
	}
}

func (h *Handlers) hideInConfigs(r *kmsg.DescribeConfigsResponse) {
	for i := range r.Resources {
		resource := &r.Resources[i]
		if resource.ResourceType == kmsg.ConfigResourceTypeTopic && h.showsHidden(&resource.ResourceName, resource.ErrorCode) {
			resource.ErrorCode = kerr.UnknownTopicOrPartition.Code
			resource.Configs = nil
		}
	}
}

// isHiddenNameOrID is like isHidden, for a response that has either a topic's name or its id.
func (h *Handlers) isHiddenNameOrID(name string, id [16]byte) bool {
	name, _ = h.mirrorTopic(name, id)
	return h.isHidden(name)
}

// hideInOffsets removes the committed offsets of hidden topics, as brokers do when they delete a topic.
func (h *Handlers) hideInOffsets(q *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) {
	// Up to version 7, a request is for a single group, whose topics are at the top level.
	if q.Topics == nil {
		r.Topics = slices.DeleteFunc(r.Topics, func(t kmsg.OffsetFetchResponseTopic) bool { return h.isHidden(t.Topic) })
	}
	for _, t := range r.Topics {
		for i, p := range t.Partitions {
			if p.ErrorCode == 0 && h.isHidden(t.Topic) {
				t.Partitions[i] = kmsg.OffsetFetchResponseTopicPartition{Partition: p.Partition, Offset: -1, LeaderEpoch: -1, Metadata: new("")}
			}
		}
	}
	for i := range r.Groups {
		g := &r.Groups[i]
		wantsAll := slices.ContainsFunc(q.Groups, func(asked kmsg.OffsetFetchRequestGroup) bool {
			return asked.Group == g.Group && asked.Topics == nil
		})
		h.hideInGroupOffsets(g, wantsAll)
	}
}

func (h *Handlers) hideInGroupOffsets(g *kmsg.OffsetFetchResponseGroup, wantsAll bool) {
	isHidden := func(t kmsg.OffsetFetchResponseGroupTopic) bool { return h.isHiddenNameOrID(t.Topic, t.TopicID) }
	if wantsAll {
		g.Topics = slices.DeleteFunc(g.Topics, isHidden)
	}
	for _, t := range g.Topics {
		for i, p := range t.Partitions {
			if p.ErrorCode == 0 && isHidden(t) {
				t.Partitions[i] = kmsg.OffsetFetchResponseGroupTopicPartition{Partition: p.Partition, Offset: -1, LeaderEpoch: -1, Metadata: new("")}
			}
		}
	}
}

// hideInCommit reports the commits for hidden topics as refused. The broker has stored them, but they are deleted with the copy.
func (h *Handlers) hideInCommit(r *kmsg.OffsetCommitResponse) {
	for _, t := range r.Topics {
		unknown := kerr.UnknownTopicOrPartition.Code
		if t.Topic == "" {
			unknown = kerr.UnknownTopicID.Code
		}
		for i, p := range t.Partitions {
			if p.ErrorCode == 0 && h.isHiddenNameOrID(t.Topic, t.TopicID) {
				t.Partitions[i].ErrorCode = unknown
			}
		}
	}
}

// handleCreateTopics delays a request that needs the name of a hidden topic. On the cluster that has the clients, the mirror is already
// freeing all such names. If that takes too long, the broker responds that the topic exists, as it does while a deletion is unfinished.
func (h *Handlers) handleCreateTopics(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrCreateTopicsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	var taken []string
	for _, t := range q.Topics {
		if h.isHidden(t.Topic) {
			taken = append(taken, t.Topic)
		}
	}
	h.awaitLedger(x, q.TimeoutMillis, func() bool { return !slices.ContainsFunc(taken, h.view.HasTopic) }, x.Forward)
}
