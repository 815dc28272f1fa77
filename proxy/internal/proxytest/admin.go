package proxytest

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Bits of the authorized operations in a Metadata answer.
const (
	opRead   = 1 << kmsg.ACLOperationRead
	opDelete = 1 << kmsg.ACLOperationDelete
)

// AdminBroker answers administrators: topics it deletes, grows or configures
// are noted in did.
type AdminBroker struct {
	t     testing.TB
	b     *Broker
	Did   []string
	Tried []string // with validate_only
	Sizes map[string]string
	May   int32
	// Starts are those of every share group.
	Starts []kmsg.DescribeShareGroupOffsetsResponseGroupTopic
}

// NewAdminBroker makes b answer the administrators' APIs.
func NewAdminBroker(t testing.TB, b *Broker) *AdminBroker {
	a := &AdminBroker{t: t, b: b, Sizes: map[string]string{}, May: opRead | opDelete}
	b.admin = a.answer
	return a
}

func (a *AdminBroker) note(topic string, trial bool) int16 {
	if trial {
		a.Tried = append(a.Tried, topic)
	} else {
		a.Did = append(a.Did, topic)
	}
	return a.b.Deny[topic][0]
}

func (a *AdminBroker) answer(req kmsg.Request) kmsg.Response {
	resp := req.ResponseKind()
	switch q := req.(type) {
	case *kmsg.MetadataRequest:
		require.True(a.t, q.IncludeTopicAuthorizedOperations)
		require.False(a.t, q.AllowAutoTopicCreation)
		for _, t := range q.Topics {
			rt := kmsg.NewMetadataResponseTopic()
			rt.Topic = t.Topic
			rt.TopicID = t.TopicID
			rt.AuthorizedOperations = a.May
			r := resp.(*kmsg.MetadataResponse)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.DeleteTopicsRequest:
		r := resp.(*kmsg.DeleteTopicsResponse)
		for _, name := range q.TopicNames {
			rt := kmsg.NewDeleteTopicsResponseTopic()
			rt.Topic = &name
			rt.ErrorCode = a.note(name, false)
			r.Topics = append(r.Topics, rt)
		}
		for _, t := range q.Topics {
			rt := kmsg.NewDeleteTopicsResponseTopic()
			name := a.b.IDs[t.TopicID]
			if t.Topic != nil {
				name = *t.Topic
			}
			rt.Topic = &name
			rt.TopicID = t.TopicID
			rt.ErrorCode = a.note(name, false)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.CreatePartitionsRequest:
		r := resp.(*kmsg.CreatePartitionsResponse)
		for _, t := range q.Topics {
			rt := kmsg.NewCreatePartitionsResponseTopic()
			rt.Topic = t.Topic
			rt.ErrorCode = a.note(t.Topic, q.ValidateOnly)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.AlterConfigsRequest:
		r := resp.(*kmsg.AlterConfigsResponse)
		for _, t := range q.Resources {
			rt := kmsg.NewAlterConfigsResponseResource()
			rt.ResourceType = t.ResourceType
			rt.ResourceName = t.ResourceName
			rt.ErrorCode = a.note(t.ResourceName, q.ValidateOnly)
			r.Resources = append(r.Resources, rt)
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		r := resp.(*kmsg.IncrementalAlterConfigsResponse)
		for _, t := range q.Resources {
			rt := kmsg.NewIncrementalAlterConfigsResponseResource()
			rt.ResourceType = t.ResourceType
			rt.ResourceName = t.ResourceName
			rt.ErrorCode = a.note(t.ResourceName, q.ValidateOnly)
			r.Resources = append(r.Resources, rt)
		}
	case *kmsg.DescribeConfigsRequest:
		r := resp.(*kmsg.DescribeConfigsResponse)
		for _, t := range q.Resources {
			rt := kmsg.NewDescribeConfigsResponseResource()
			rt.ResourceName = t.ResourceName
			for _, name := range t.ConfigNames {
				c := kmsg.NewDescribeConfigsResponseResourceConfig()
				c.Name = name
				c.Value = kmsg.StringPtr(a.Sizes[t.ResourceName])
				rt.Configs = append(rt.Configs, c)
			}
			r.Resources = append(r.Resources, rt)
		}
	case *kmsg.ShareFetchRequest:
		r := resp.(*kmsg.ShareFetchResponse)
		for _, t := range q.Topics {
			rt := kmsg.NewShareFetchResponseTopic()
			rt.TopicID = t.TopicID
			rt.Partitions = append(rt.Partitions, kmsg.NewShareFetchResponseTopicPartition())
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.DescribeShareGroupOffsetsRequest:
		resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups = []kmsg.DescribeShareGroupOffsetsResponseGroup{{Topics: a.Starts}}
	case *kmsg.ShareAcknowledgeRequest, *kmsg.AlterShareGroupOffsetsRequest:
	default:
		require.FailNow(a.t, "unexpected", "%T", req)
	}
	return resp
}
