package sampler

import (
	"strings"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

const longestName = 255

func (e *Sampler) addNamedNeed(kind needs.Kind, name string) {
	if name != "" && len(name) <= longestName && utf8.ValidString(name) {
		n := needs.Need{Kind: kind, Name: strings.Clone(name)}
		if kind != needs.Creates && kind != needs.Assignor {
			n.Login = e.Login
		}
		e.addNeeds(n)
	}
}

func (e *Sampler) addAmountNeed(kind needs.Kind, value int64) {
	if value > 0 {
		e.addNeeds(needs.Need{Kind: kind, Value: value})
	}
}

// decoded decodes as much of a request as it can, and ignores errors. A request that was sampled only in part still yields its first
// fields. A malformed request does no harm, because the broker won't respond to it.
func decoded[T any, P interface {
	*T
	kmsg.Request
}](hdr protocol.RequestHeader, body []byte) P {
	q := P(new(T))
	_ = protocol.DecodeBody(hdr.Version, body, q)
	return q
}

func (e *Sampler) readRequest(hdr protocol.RequestHeader, body []byte) {
	if hdr.Key == protocol.KeyApiVersions { // brokers respond to ApiVersions before the login
		if q := decoded[kmsg.ApiVersionsRequest](hdr, body); q.ClientSoftwareName != "" && e.Library == "" {
			e.Library = clientnote.Name(q.ClientSoftwareName + " " + q.ClientSoftwareVersion)
		}
		e.sentAPIVersions = true
		return
	}
	e.addNeeds()
	group, transaction := guard.GroupAndTxnID(hdr, body)
	e.addNamedNeed(needs.Joins, string(group))
	e.addNamedNeed(needs.Transacts, string(transaction))
	switch key := kmsg.Key(hdr.Key); key {
	case kmsg.SASLHandshake:
		e.observeHandshake(decoded[kmsg.SASLHandshakeRequest](hdr, body).Mechanism)
	case kmsg.SASLAuthenticate:
		e.ObserveToken(decoded[kmsg.SASLAuthenticateRequest](hdr, body).SASLAuthBytes)
	case kmsg.Metadata:
		q := decoded[kmsg.MetadataRequest](hdr, body)
		for _, t := range q.Topics {
			if t.Topic != nil {
				e.addNamedNeed(needs.Finds, *t.Topic)
				if q.AllowAutoTopicCreation || q.Version < 4 {
					e.addNamedNeed(needs.Creates, *t.Topic)
				}
			}
		}
	case kmsg.FindCoordinator:
		q := decoded[kmsg.FindCoordinatorRequest](hdr, body)
		for _, name := range append(q.CoordinatorKeys, q.CoordinatorKey) {
			e.addNamedNeed(needs.Finds, name)
		}
	case kmsg.Fetch:
		for _, t := range decoded[kmsg.FetchRequest](hdr, body).Topics {
			e.addNamedNeed(needs.Reads, e.topicName(t.Topic, t.TopicID))
		}
	case kmsg.ShareFetch:
		for _, t := range decoded[kmsg.ShareFetchRequest](hdr, body).Topics {
			e.addNamedNeed(needs.Reads, e.topicName("", t.TopicID))
		}
	case kmsg.InitProducerID:
		// A transactional producer sends its real transaction timeout in every InitProducerId request, even if it only bumps its epoch. A
		// producer without transactions sends an arbitrary timeout, which is ignored.
		if len(transaction) > 0 {
			e.addAmountNeed(needs.TransactionTimeout, int64(decoded[kmsg.InitProducerIDRequest](hdr, body).TransactionTimeoutMillis))
		}
	case kmsg.JoinGroup:
		e.addAmountNeed(needs.SessionTimeout, int64(decoded[kmsg.JoinGroupRequest](hdr, body).SessionTimeoutMillis))
	case kmsg.Heartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat, kmsg.ConsumerGroupHeartbeat:
		e.addNeeds(needs.Need{Kind: needs.Protocol, API: hdr.Key})
		if key == kmsg.ConsumerGroupHeartbeat {
			if name := decoded[kmsg.ConsumerGroupHeartbeatRequest](hdr, body).ServerAssignor; name != nil {
				e.addNamedNeed(needs.Assignor, *name)
			}
		}
	case kmsg.OffsetCommit:
		e.addAmountNeed(needs.CommitBytes, roundDown(longestMetadata(decoded[kmsg.OffsetCommitRequest](hdr, body))))
	case kmsg.CreateTopics:
		q := decoded[kmsg.CreateTopicsRequest](hdr, body)
		for _, t := range q.Topics {
			if !q.ValidateOnly {
				e.addAmountNeed(needs.Replicas, int64(t.ReplicationFactor))
			}
		}
	case kmsg.DeleteTopics:
		e.addNeeds(needs.Need{Kind: needs.Deletes})
	}
}

func longestMetadata(q *kmsg.OffsetCommitRequest) (n int) {
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			if p.Metadata != nil {
				n = max(n, len(*p.Metadata))
			}
		}
	}
	return n
}
