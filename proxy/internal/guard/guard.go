// Package guard keeps clients from changing the topics, the group and the transactional ids that Lockstep itself uses. Clients may still
// read all of them. The guard recognises these resources by their names, without a ledger. So it protects them on the source too, where
// another Lockstep may use them to mirror in the opposite direction.
//
// While only some waves of a source have moved, each topic and group lives on one cluster, its home. The package then also refuses requests
// for topics and groups whose home is the other cluster.
//
//   - guard.go says which APIs can change Lockstep's own resources, and removes forbidden topics and groups from a request.
//   - request_filter.go finds the forbidden entries of a request and builds their error responses, by the names of kmsg's fields.
//   - produce.go does the same for a Produce request while it streams.
//   - topicids.go remembers the ids of Lockstep's topics.
//   - waves_moved.go refuses topics and groups that another mirror has moved away from a front's source.
//   - waves_homes.go refuses an administrator's changes to topics and groups that live on the other cluster.
//   - waves_topic_creation.go decides on which cluster a new topic lives, and waves_first_write.go does so at a moved client's first write.
//   - rights.go queries the client's rights at the broker. waves_authorise.go makes an authorisation error take precedence over a refusal
//     that mentions waves.
//   - waves_describe.go handles read-only requests about the other cluster's topics and groups: it returns true data, or refuses.
package guard

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// nameScope is a set of flags that say where in a Kafka request the affected topics, groups or transactional ids are named. The guard uses
// it to find the names that it must check before a client may change anything.
type nameScope uint8

const (
	// scopeLeading means that the body begins with the group or the transactional id on which the whole request acts. The request doesn't
	// change any topics that it lists, such as the topics of an offset commit.
	scopeLeading nameScope = 1 << iota
	// scopeLater means that the group or the transactional id comes later in the body.
	scopeLater
	// scopeListed means that the request acts on each topic or group of a list.
	scopeListed
)

// scopeOf says where in a request of this API to find the topics, groups or transactional ids that the request changes. It returns 0 for
// Produce, which [ProduceScanner] checks instead. It also returns 0 for APIs that can't change the ledger or any other resource that
// Lockstep itself uses. TestOwnNamesReachOnlyReaders lists those APIs.
func scopeOf(key int16) nameScope {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit, kmsg.OffsetDelete, kmsg.JoinGroup, kmsg.SyncGroup, kmsg.Heartbeat, kmsg.LeaveGroup,
		kmsg.ConsumerGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge,
		kmsg.AlterShareGroupOffsets, kmsg.DeleteShareGroupOffsets, kmsg.StreamsGroupTopologyDescriptionUpdate,
		kmsg.InitProducerID, kmsg.EndTxn:
		return scopeLeading
	case kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.StreamsGroupHeartbeat:
		return scopeLater
	case kmsg.AddPartitionsToTxn:
		return scopeLater | scopeListed
	case kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.DeleteRecords, kmsg.AlterConfigs,
		kmsg.IncrementalAlterConfigs, kmsg.AlterPartitionAssignments, kmsg.AlterReplicaLogDirs, kmsg.WriteTxnMarkers,
		kmsg.DeleteGroups, kmsg.Metadata: // Metadata can create a topic
		return scopeListed
	}
	return 0
}

const (
	// leadingBytes is how much of a request's body is needed to recognise one of Lockstep's own names at its start. It covers the string's
	// length field and the name's prefix.
	leadingBytes = 5 + len(ledger.TransactionalIDPrefix)
	// deleteByIDVersion is the first version of DeleteTopics with topic ids.
	deleteByIDVersion = 6
)

// mayContainOwnName reports whether b may contain the name of one of Lockstep's own topics, its group or its transactional ids.
func mayContainOwnName(b []byte) bool {
	return bytes.Contains(b, []byte(ledger.Group)) || bytes.Contains(b, []byte(ledger.TransactionalIDPrefix)) ||
		bytes.Contains(b, []byte(ledger.FormerTopic))
}

// NeedsCheck reports whether a request may need [Handle]. start is the part of the frame that has arrived, and size is the length of the
// whole frame. If start is too short to decide, NeedsCheck returns true, so call it again when the frame is complete.
func NeedsCheck(key, version int16, start []byte, size int) bool {
	switch s := scopeOf(key); {
	case s == 0:
		return false
	case key == protocol.KeyDeleteTopics && version >= deleteByIDVersion:
		return true
	case s == scopeLeading:
		if hdr, err := protocol.ParseRequestHeader(start); err == nil && hdr.HeaderLen+leadingBytes <= len(start) {
			return mayContainOwnName(start[hdr.HeaderLen:][:leadingBytes])
		}
	}
	return len(start) < size || mayContainOwnName(start)
}

// Exchange is one client request together with the means to respond to it or forward it. The proxy passes it to this package before any
// other handler, so that topics and groups that are forbidden to the client can be refused.
type Exchange interface {
	virtual.Exchange
	// ClosedRules returns the rules that list the topics and groups which have left the source, or are leaving it. It returns nil unless
	// the connection leads to the source.
	ClosedRules() *waves.Rules
	// LogRefusal logs one topic, group or transactional id that the client was refused.
	LogRefusal(Refusal)
	// Admit passes the request on to its usual handler, or to the broker. If body is not nil, it replaces the client's request body, and
	// edit then adds the refused parts to the response.
	Admit(body []byte, edit moved.Edit)
}

// Handle refuses the parts of a request that would change Lockstep's own resources, and passes the rest on.
func Handle(x Exchange) {
	hdr := x.Header()
	if wx, ok := x.(WaveExchange); ok && hdr.Key == protocol.KeyProduce {
		assignProduceHomes(wx)
		return
	}
	body := x.Frame()[hdr.HeaderLen:]
	req := kmsg.RequestForKey(hdr.Key)
	api, _ := protocol.LookupAPI(hdr.Key)
	if most := api.MaxHandled(len(body)); len(body) > most {
		x.Close(virtual.FaultBadFrame,
			fmt.Errorf("%w: %s with %d bytes, at most %d are looked into", protocol.ErrFrameTooLarge, api.Name, len(body), most))
		return
	}
	if err := protocol.DecodeBody(hdr.Version, body, req); err != nil {
		x.Close(virtual.FaultBadFrame, fmt.Errorf("request of client %q: %w", hdr.ClientID, err))
		return
	}
	resolveHomes(x, req, func(x Exchange) { dispatch(x, req) })
}

func dispatch(x Exchange, req kmsg.Request) {
	hc, _ := x.(*homeChecker)
	if hc != nil && hc.handleReadOnly(req) {
		return
	}
	switch q := req.(type) {
	case *kmsg.MetadataRequest:
		filterMetadata(x, q)
	case *kmsg.CreateTopicsRequest:
		hc.claimNewTopics(q, false, func() { filterRequest(x, q, func(name string, _ [16]byte) *refusal { return checkOwnTopic(name) }) })
	case *kmsg.FetchRequest:
		filterFetch(x, q)
	case *kmsg.ShareFetchRequest:
		if q.ShareSessionEpoch != 0 || !refuseShareFetch(x, q) {
			filterRequest(x, q, allowAnyTopic)
		}
	case *kmsg.DeleteTopicsRequest:
		filterDeleteTopics(x, q)
	case *kmsg.AddPartitionsToTxnRequest:
		// Producers abort their transaction after TOPIC_AUTHORIZATION_FAILED. They would treat an error that Kafka never returns for this
		// API as fatal.
		hc.claimByTransaction(q, func() {
			filterRequest(x, q, func(name string, _ [16]byte) *refusal {
				return checkOwnTopic(name).withError(kerr.TopicAuthorizationFailed)
			})
		})
	default:
		filterRequest(x, q, func(name string, _ [16]byte) *refusal { return checkOwnTopic(name) })
	}
}

func filterRequest(x Exchange, req kmsg.Request, topic func(name string, id [16]byte) *refusal) {
	closed := x.ClosedRules()
	sc := scopeOf(req.Key())
	hc, _ := x.(*homeChecker)
	s := requestFilter{group: func(name string) *refusal { return cmp.Or(checkOwnGroup(name), hc.checkGroup(name)) }}
	if sc&scopeListed != 0 || req.Key() == protocol.KeyFetch {
		s.topic = func(name string, id [16]byte) *refusal {
			if no := cmp.Or(topic(name, id), checkClosedTopic(closed, req.Key(), name, id)); no != nil {
				return no
			}
			return hc.checkTopic(name, id)
		}
	} else if hc.altersSourceOffsets(req) {
		s.topic = hc.checkOffsetsTopic
	}
	if sc&(scopeLeading|scopeLater) != 0 {
		s.first = cmp.Or(checkWholeRequest(req), checkClosedGroup(closed, req))
		if s.first == nil {
			s.first = hc.checkGroup(requestGroup(req))
		}
	}
	s.apply(x, req)
}

// apply refuses the forbidden topics and groups of a request, and passes the rest of the request on. To have the whole request refused
// instead, the caller stores a refusal in s.first beforehand.
func (s *requestFilter) apply(x Exchange, req kmsg.Request) {
	var found []*refusal
	s.finalise = func(no *refusal) *refusal { // this first pass only collects the refusals, and removes no entry
		if no != nil {
			found = append(found, no)
		}
		return nil
	}
	s.finalise(s.first)
	if s.first == nil && s.topic != nil {
		s.filter(reflect.ValueOf(req).Elem(), reflect.ValueOf(req.ResponseKind()).Elem())
	}
	if len(found) == 0 {
		x.Admit(nil, nil)
		return
	}
	authoriseRefusals(x, req, found, func(replace func(*refusal) *refusal) {
		hc, _ := x.(*homeChecker)
		s.finalise = func(no *refusal) *refusal { return hc.report(replace(no)) }
		s.first = s.finalise(s.first)
		s.respond(x, req)
	})
}

func (s *requestFilter) respond(x Exchange, req kmsg.Request) {
	own := req.ResponseKind()
	left := 0
	q := reflect.ValueOf(req).Elem()
	a := reflect.ValueOf(own).Elem()
	if s.first != nil {
		fillRefusal(q, a, s.first)
	} else if s.topic != nil {
		left = s.filter(q, a)
	}
	if s.first == nil {
		x.Admit(nil, nil)
		return
	}
	if s.first.what != "" {
		x.LogRefusal(s.first.forLog())
	}
	if left == 0 && req.Key() != protocol.KeyMetadata {
		// Metadata is forwarded even if no topic is left, because the response must list the brokers.
		x.Reply([][]byte{own.AppendTo(nil)})
		return
	}
	x.Admit(req.AppendTo(nil), func(body []byte) ([]byte, error) {
		all := req.ResponseKind()
		if err := protocol.DecodeBody(req.GetVersion(), body, all); err != nil {
			return nil, err
		}
		mergeResponses(a, reflect.ValueOf(all).Elem())
		return all.AppendTo(nil), nil
	})
}

// These are the first versions of Metadata in which a request can forbid topic creation, a response has topic ids, and a request can look a
// topic up by its id.
const (
	autoCreateFlagVersion = 4
	returnsIDsVersion     = 10
	lookupByIDVersion     = 12
)

// filterDeleteTopics refuses the deletion of Lockstep's own topics. It looks the request's topic ids up at the broker, because the cache
// [OwnTopicIDs] may lack a newly created topic.
func filterDeleteTopics(x Exchange, q *kmsg.DeleteTopicsRequest) {
	names := map[[16]byte]string{}
	topic := func(name string, id [16]byte) *refusal {
		if no := checkOwnTopic(name); no != nil {
			return no
		}
		return checkOwnTopic(names[id])
	}
	lookup := kmsg.NewPtrMetadataRequest()
	lookup.Version = lookupByIDVersion
	lookup.AllowAutoTopicCreation = false
	for _, t := range q.Topics {
		if t.TopicID != [16]byte{} {
			lookup.Topics = append(lookup.Topics, kmsg.MetadataRequestTopic{TopicID: t.TopicID})
		}
	}
	if len(lookup.Topics) == 0 {
		filterRequest(x, q, topic)
		return
	}
	if _, newest, _ := x.UpstreamVersion(protocol.KeyMetadata); newest < lookupByIDVersion {
		lookup.Version = returnsIDsVersion
		lookup.Topics = nil // all topics
	}
	virtual.SendRequest(x, lookup, func(r *kmsg.MetadataResponse) {
		for _, t := range r.Topics {
			if t.Topic != nil && t.TopicID != [16]byte{} {
				names[t.TopicID] = *t.Topic
			}
		}
		filterRequest(x, q, topic)
	})
}

// checkWholeRequest returns a refusal if the whole request acts on Lockstep's own group or transactional id, or would make the brokers
// create one of Lockstep's topics.
func checkWholeRequest(req kmsg.Request) *refusal {
	if q, ok := req.(*kmsg.StreamsGroupHeartbeatRequest); ok && q.Topology != nil {
		for _, s := range q.Topology.Subtopologies {
			for _, t := range slices.Concat(s.StateChangelogTopics, s.RepartitionSourceTopics) { // the brokers create these topics
				if no := checkOwnTopic(t.Topic); no != nil {
					return no.withError(kerr.TopicAuthorizationFailed)
				}
			}
		}
	}
	return checkOwnIDs(reflect.ValueOf(req).Elem())
}
