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

func (e *Ear) use(kind needs.Kind, name string) {
	if name != "" && len(name) <= longestName && utf8.ValidString(name) {
		n := needs.Need{Kind: kind, Name: strings.Clone(name)}
		if kind != needs.Creates && kind != needs.Assignor {
			n.Login = e.Login
		}
		e.ask(n)
	}
}

func (e *Ear) amount(kind needs.Kind, value int64) {
	if value > 0 {
		e.ask(needs.Need{Kind: kind, Value: value})
	}
}

// decoded returns as much of a request as can be read. One that is cut short has its first fields, and the broker answers none
// that is malformed.
func decoded[T any, P interface {
	*T
	kmsg.Request
}](hdr protocol.RequestHeader, body []byte) P {
	q := P(new(T))
	_ = protocol.DecodeBody(hdr.Version, body, q)
	return q
}

func (e *Ear) read(hdr protocol.RequestHeader, body []byte) {
	if hdr.Key == protocol.KeyApiVersions { // brokers answer it before the login
		if q := decoded[kmsg.ApiVersionsRequest](hdr, body); q.ClientSoftwareName != "" && e.Library == "" {
			e.Library = clientnote.Name(q.ClientSoftwareName + " " + q.ClientSoftwareVersion)
		}
		e.asked = true
		return
	}
	e.ask()
	group, transaction := guard.Names(hdr, body)
	e.use(needs.Joins, string(group))
	e.use(needs.Transacts, string(transaction))
	switch key := kmsg.Key(hdr.Key); key {
	case kmsg.SASLHandshake:
		e.handshake(decoded[kmsg.SASLHandshakeRequest](hdr, body).Mechanism)
	case kmsg.SASLAuthenticate:
		e.Token(decoded[kmsg.SASLAuthenticateRequest](hdr, body).SASLAuthBytes)
	case kmsg.Metadata:
		q := decoded[kmsg.MetadataRequest](hdr, body)
		for _, t := range q.Topics {
			if t.Topic != nil {
				e.use(needs.Finds, *t.Topic)
				if q.AllowAutoTopicCreation || q.Version < 4 {
					e.use(needs.Creates, *t.Topic)
				}
			}
		}
	case kmsg.FindCoordinator:
		q := decoded[kmsg.FindCoordinatorRequest](hdr, body)
		for _, name := range append(q.CoordinatorKeys, q.CoordinatorKey) {
			e.use(needs.Finds, name)
		}
	case kmsg.Fetch:
		for _, t := range decoded[kmsg.FetchRequest](hdr, body).Topics {
			e.use(needs.Reads, e.topic(t.Topic, t.TopicID))
		}
	case kmsg.ShareFetch:
		for _, t := range decoded[kmsg.ShareFetchRequest](hdr, body).Topics {
			e.use(needs.Reads, e.topic("", t.TopicID))
		}
	case kmsg.InitProducerID:
		// A producer that only bumps its epoch repeats the timeout, and one without transactions sends any.
		if len(transaction) > 0 {
			e.amount(needs.TransactionTimeout, int64(decoded[kmsg.InitProducerIDRequest](hdr, body).TransactionTimeoutMillis))
		}
	case kmsg.JoinGroup:
		e.amount(needs.SessionTimeout, int64(decoded[kmsg.JoinGroupRequest](hdr, body).SessionTimeoutMillis))
	case kmsg.Heartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat, kmsg.ConsumerGroupHeartbeat:
		e.ask(needs.Need{Kind: needs.Protocol, API: hdr.Key})
		if key == kmsg.ConsumerGroupHeartbeat {
			if name := decoded[kmsg.ConsumerGroupHeartbeatRequest](hdr, body).ServerAssignor; name != nil {
				e.use(needs.Assignor, *name)
			}
		}
	case kmsg.OffsetCommit:
		e.amount(needs.CommitBytes, roundDown(longestMetadata(decoded[kmsg.OffsetCommitRequest](hdr, body))))
	case kmsg.CreateTopics:
		q := decoded[kmsg.CreateTopicsRequest](hdr, body)
		for _, t := range q.Topics {
			if !q.ValidateOnly {
				e.amount(needs.Replicas, int64(t.ReplicationFactor))
			}
		}
	case kmsg.DeleteTopics:
		e.ask(needs.Need{Kind: needs.Deletes})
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
