package proxytest

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// These are bits of the authorized operations in a Metadata response.
const (
	opRead   = 1 << kmsg.ACLOperationRead
	opDelete = 1 << kmsg.ACLOperationDelete
)

// AdminBroker adds Kafka's admin APIs to the simulated [Broker] of the proxy's tests. It lists the topics that requests delete, grow or
// configure, so that a test can check which requests the proxy let through.
type AdminBroker struct {
	t             testing.TB
	b             *Broker
	Changed       []string
	Validated     []string // the topics of requests with validate_only
	Sizes         map[string]string
	AuthorizedOps int32
	// Starts holds the start offsets that DescribeShareGroupOffsets returns for any share group.
	Starts []kmsg.DescribeShareGroupOffsetsResponseGroupTopic
}

// NewAdminBroker makes b respond to the admin APIs.
func NewAdminBroker(t testing.TB, b *Broker) *AdminBroker {
	a := &AdminBroker{t: t, b: b, Sizes: map[string]string{}, AuthorizedOps: opRead | opDelete}
	b.admin = a.respond
	return a
}

func (a *AdminBroker) addCall(topic string, validateOnly bool) int16 {
	if validateOnly {
		a.Validated = append(a.Validated, topic)
	} else {
		a.Changed = append(a.Changed, topic)
	}
	return a.b.Deny[topic][0]
}

func (a *AdminBroker) respond(req kmsg.Request) kmsg.Response {
	resp := req.ResponseKind()
	switch q := req.(type) {
	case *kmsg.MetadataRequest:
		require.True(a.t, q.IncludeTopicAuthorizedOperations)
		require.False(a.t, q.AllowAutoTopicCreation)
		for _, t := range q.Topics {
			rt := kmsg.NewMetadataResponseTopic()
			rt.Topic = t.Topic
			rt.TopicID = t.TopicID
			rt.AuthorizedOperations = a.AuthorizedOps
			r := resp.(*kmsg.MetadataResponse)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.DeleteTopicsRequest:
		r := resp.(*kmsg.DeleteTopicsResponse)
		for _, name := range q.TopicNames {
			rt := kmsg.NewDeleteTopicsResponseTopic()
			rt.Topic = &name
			rt.ErrorCode = a.addCall(name, false)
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
			rt.ErrorCode = a.addCall(name, false)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.CreatePartitionsRequest:
		r := resp.(*kmsg.CreatePartitionsResponse)
		for _, t := range q.Topics {
			rt := kmsg.NewCreatePartitionsResponseTopic()
			rt.Topic = t.Topic
			rt.ErrorCode = a.addCall(t.Topic, q.ValidateOnly)
			r.Topics = append(r.Topics, rt)
		}
	case *kmsg.AlterConfigsRequest:
		r := resp.(*kmsg.AlterConfigsResponse)
		for _, t := range q.Resources {
			rt := kmsg.NewAlterConfigsResponseResource()
			rt.ResourceType = t.ResourceType
			rt.ResourceName = t.ResourceName
			rt.ErrorCode = a.addCall(t.ResourceName, q.ValidateOnly)
			r.Resources = append(r.Resources, rt)
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		r := resp.(*kmsg.IncrementalAlterConfigsResponse)
		for _, t := range q.Resources {
			rt := kmsg.NewIncrementalAlterConfigsResponseResource()
			rt.ResourceType = t.ResourceType
			rt.ResourceName = t.ResourceName
			rt.ErrorCode = a.addCall(t.ResourceName, q.ValidateOnly)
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
