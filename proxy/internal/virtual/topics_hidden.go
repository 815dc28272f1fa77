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
// is on the source. This file removes it from the responses that describe topics. Reads and writes get a retriable error (see
// [Handlers.snapshot]), after which clients request metadata. In all cases, an error from the broker takes precedence.

func (h *Handlers) isHidden(topic string) bool { return deletenote.IsHidden(h.notes, topic) }

func (h *Handlers) anyHidden() bool {
	view, ok := h.view.(*ledger.View)
	return ok && deletenote.AnyHidden(view)
}

// mayShowHidden reports whether the broker's response to a request may describe a hidden topic.
func (h *Handlers) mayShowHidden(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.Metadata, kmsg.DescribeTopicPartitions, kmsg.DescribeConfigs:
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
