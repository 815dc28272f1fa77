// Package guard keeps clients from changing what is Lockstep's own in the cluster behind a listener: its topics, its group
// and its transactional ids. They may read all of it. The rule needs no ledger, so it also holds on a front that shows
// the source, where the names are a peer's.
//
//   - guard.go says which APIs can change those things, and takes the refused part out of a request.
//   - request_filter.go finds that part and answers it, by the names of kmsg's fields.
//   - produce.go does the same for a Produce while it streams.
//   - topicids.go knows the topics' ids.
//   - waves_moved.go refuses in the same way what has left a front's source with another mirror.
//   - waves_homes.go refuses an administrator's change of what lives on the other cluster.
//   - waves_topic_creation.go gives a new topic its home, and waves_first_write.go does so at a moved client's first write.
//   - rights.go asks the broker what the client may do, and waves_authorise.go puts a missing right before any word about waves.
//   - waves_describe.go answers truly about what lives there, or refuses.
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

// scope says where a request names what it changes.
type scope uint8

const (
	// leading means that the body begins with the group or the transactional id on which the whole request acts. The topics
	// that it names, such as those of a commit, stay as they are.
	leading scope = 1 << iota
	// later means that such a name stands further back.
	later
	// listed means that the request acts on each topic or group of a list.
	listed
)

// scopeOf returns 0 for Produce, and for an API that changes nothing of Lockstep's. TestOwnNamesReachOnlyReaders lists those.
func scopeOf(key int16) scope {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit, kmsg.OffsetDelete, kmsg.JoinGroup, kmsg.SyncGroup, kmsg.Heartbeat, kmsg.LeaveGroup,
		kmsg.ConsumerGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge,
		kmsg.AlterShareGroupOffsets, kmsg.DeleteShareGroupOffsets, kmsg.StreamsGroupTopologyDescriptionUpdate,
		kmsg.InitProducerID, kmsg.EndTxn:
		return leading
	case kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.StreamsGroupHeartbeat:
		return later
	case kmsg.AddPartitionsToTxn:
		return later | listed
	case kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.DeleteRecords, kmsg.AlterConfigs,
		kmsg.IncrementalAlterConfigs, kmsg.AlterPartitionAssignments, kmsg.AlterReplicaLogDirs, kmsg.WriteTxnMarkers,
		kmsg.DeleteGroups, kmsg.Metadata: // Metadata can create a topic
		return listed
	}
	return 0
}

const (
	// leadingBytes hold a string's length and enough of its text to tell.
	leadingBytes = 5 + len(ledger.TransactionalIDPrefix)
	// deletesByID is the first version of DeleteTopics with topic ids.
	deletesByID = 6
)

// marked reports whether one of Lockstep's names may stand in b.
func marked(b []byte) bool {
	return bytes.Contains(b, []byte(ledger.Group)) || bytes.Contains(b, []byte(ledger.TransactionalIDPrefix)) ||
		bytes.Contains(b, []byte(ledger.FormerTopic))
}

// Concerns reports whether a request may need [Handle]. start is as much of its frame as has come, and size the length of all
// of it. Too short a start counts as a yes, so ask again when the frame is whole.
func Concerns(key, version int16, start []byte, size int) bool {
	switch s := scopeOf(key); {
	case s == 0:
		return false
	case key == protocol.KeyDeleteTopics && version >= deletesByID:
		return true
	case s == leading:
		if hdr, err := protocol.ParseRequestHeader(start); err == nil && hdr.HeaderLen+leadingBytes <= len(start) {
			return marked(start[hdr.HeaderLen:][:leadingBytes])
		}
	}
	return len(start) < size || marked(start)
}

// Exchange is a request that the guard sees before any handler.
type Exchange interface {
	virtual.Exchange
	// Closed returns the rules if the connection leads to the source, and otherwise nil.
	Closed() *waves.Rules
	// Refused hears of one thing that the client may not use.
	Refused(Refusal)
	// Admit lets the request go its usual way. A body replaces the client's, and answer then completes the answer.
	Admit(body []byte, answer moved.Edit)
}

// Handle refuses the parts of a request that would change something of Lockstep's, and admits the rest.
func Handle(x Exchange) {
	hdr := x.Header()
	if housed, ok := x.(Housed); ok && hdr.Key == protocol.KeyProduce {
		houseWrites(housed)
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
	locate(x, req, func(x Exchange) { dispatch(x, req) })
}

func dispatch(x Exchange, req kmsg.Request) {
	far, _ := x.(*located)
	if far != nil && far.answers(req) {
		return
	}
	switch q := req.(type) {
	case *kmsg.MetadataRequest:
		createsNone(x, q)
	case *kmsg.CreateTopicsRequest:
		far.claim(q, false, func() { decide(x, q, func(name string, _ [16]byte) *refusal { return ofTopic(name) }) })
	case *kmsg.FetchRequest:
		refuseFetch(x, q)
	case *kmsg.ShareFetchRequest:
		if q.ShareSessionEpoch != 0 || !refuseShareFetch(x, q) {
			decide(x, q, ofNone)
		}
	case *kmsg.DeleteTopicsRequest:
		deletesNone(x, q)
	case *kmsg.AddPartitionsToTxnRequest:
		// Producers abort after this error, and take any that Kafka doesn't give here for fatal.
		far.claimByTransaction(q, func() {
			decide(x, q, func(name string, _ [16]byte) *refusal { return ofTopic(name).as(kerr.TopicAuthorizationFailed) })
		})
	default:
		decide(x, q, func(name string, _ [16]byte) *refusal { return ofTopic(name) })
	}
}

func decide(x Exchange, req kmsg.Request, topic func(name string, id [16]byte) *refusal) {
	closed := x.Closed()
	sc := scopeOf(req.Key())
	far, _ := x.(*located)
	s := sifter{group: func(name string) *refusal { return cmp.Or(ofGroup(name), far.group(name)) }}
	if sc&listed != 0 || req.Key() == protocol.KeyFetch {
		s.topic = func(name string, id [16]byte) *refusal {
			if no := cmp.Or(topic(name, id), ofClosed(closed, req.Key(), name, id)); no != nil {
				return no
			}
			return far.topic(name, id)
		}
	} else if far.freezes(req) {
		s.topic = far.offsetsIn
	}
	if sc&(leading|later) != 0 {
		s.first = cmp.Or(ofSubject(req), ofClosedGroup(closed, req))
		if s.first == nil {
			s.first = far.group(subjectGroup(req))
		}
	}
	s.refuse(x, req)
}

// refuse answers the whole request if s has a refusal already. Otherwise it answers the entries that s refuses, and admits the rest.
func (s *sifter) refuse(x Exchange, req kmsg.Request) {
	var found []*refusal
	s.final = func(no *refusal) *refusal { // this pass takes nothing out
		if no != nil {
			found = append(found, no)
		}
		return nil
	}
	s.final(s.first)
	if s.first == nil && s.topic != nil {
		s.sift(reflect.ValueOf(req).Elem(), reflect.ValueOf(req.ResponseKind()).Elem())
	}
	if len(found) == 0 {
		x.Admit(nil, nil)
		return
	}
	vet(x, req, found, func(vetted func(*refusal) *refusal) {
		far, _ := x.(*located)
		s.final = func(no *refusal) *refusal { return far.said(vetted(no)) }
		s.first = s.final(s.first)
		s.answer(x, req)
	})
}

func (s *sifter) answer(x Exchange, req kmsg.Request) {
	own := req.ResponseKind()
	left := 0
	q := reflect.ValueOf(req).Elem()
	a := reflect.ValueOf(own).Elem()
	if s.first != nil {
		echo(q, a, s.first)
	} else if s.topic != nil {
		left = s.sift(q, a)
	}
	if s.first == nil {
		x.Admit(nil, nil)
		return
	}
	if s.first.what != "" {
		x.Refused(s.first.told())
	}
	if left == 0 && req.Key() != protocol.KeyMetadata { // only the broker knows the rest of that answer
		x.Reply([][]byte{own.AppendTo(nil)})
		return
	}
	x.Admit(req.AppendTo(nil), func(body []byte) ([]byte, error) {
		all := req.ResponseKind()
		if err := protocol.DecodeBody(req.GetVersion(), body, all); err != nil {
			return nil, err
		}
		merge(a, reflect.ValueOf(all).Elem())
		return all.AppendTo(nil), nil
	})
}

// These are the first versions of Metadata that can forbid a creation, that answer with ids, and that look an id up.
const (
	createsOnRequest = 4
	answersIDs       = 10
	findsIDs         = 12
)

// deletesNone asks the broker whose the ids in a request are, because [IDs] may not have met a new topic yet.
func deletesNone(x Exchange, q *kmsg.DeleteTopicsRequest) {
	names := map[[16]byte]string{}
	topic := func(name string, id [16]byte) *refusal {
		if no := ofTopic(name); no != nil {
			return no
		}
		return ofTopic(names[id])
	}
	look := kmsg.NewPtrMetadataRequest()
	look.Version = findsIDs
	look.AllowAutoTopicCreation = false
	for _, t := range q.Topics {
		if t.TopicID != [16]byte{} {
			look.Topics = append(look.Topics, kmsg.MetadataRequestTopic{TopicID: t.TopicID})
		}
	}
	if len(look.Topics) == 0 {
		decide(x, q, topic)
		return
	}
	if _, newest, _ := x.UpstreamVersion(protocol.KeyMetadata); newest < findsIDs {
		look.Version = answersIDs
		look.Topics = nil // all topics
	}
	virtual.SendRequest(x, look, func(r *kmsg.MetadataResponse) {
		for _, t := range r.Topics {
			if t.Topic != nil && t.TopicID != [16]byte{} {
				names[t.TopicID] = *t.Topic
			}
		}
		decide(x, q, topic)
	})
}

// ofSubject judges the group and the transactional id on which a whole request acts.
func ofSubject(req kmsg.Request) *refusal {
	if q, ok := req.(*kmsg.StreamsGroupHeartbeatRequest); ok && q.Topology != nil {
		for _, s := range q.Topology.Subtopologies {
			for _, t := range slices.Concat(s.StateChangelogTopics, s.RepartitionSourceTopics) { // the brokers create these
				if no := ofTopic(t.Topic); no != nil {
					return no.as(kerr.TopicAuthorizationFailed)
				}
			}
		}
	}
	return ofOwner(reflect.ValueOf(req).Elem())
}
