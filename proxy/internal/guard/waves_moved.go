package guard

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// One wave can move its topics to the destination while other clients still use the source. The source would go on acknowledging writes to
// a moved topic, and the topic's consumers on the source would wait for ever (W30). So the fronts that still lead to the source refuse
// writes and reads of the topic. They don't change Metadata responses, because many clients request all topics, and some clients fail
// completely if one topic has an error.

// UsageTracker remembers which topics and transactional ids a client connection uses, so that Lockstep can tell which clients a wave's
// switch affects. A connection provides one if its front has [waves.Rules].
type UsageTracker interface {
	// Tracked reports whether the caller can skip a topic or transactional id of a Produce request, for example because the connection is
	// already known to use it. Tracked must not keep name.
	Tracked(kind waves.Kind, byID bool, name []byte) bool
}

// Refusal describes, for the log, a topic, group or transactional id that a client was not allowed to use.
type Refusal struct {
	What string // the refused thing, or empty if no warning should be logged
	// Moved is true if the resource was refused because it has moved to the other cluster. It is false if the resource is one that Lockstep
	// itself uses, such as the ledger.
	Moved bool
}

func (r *refusal) forLog() Refusal { return Refusal{r.what, r.why != ""} }

// admitTopic checks one topic of a Produce request. It returns a refusal if a switch has moved the topic to the destination, or is moving
// it. Otherwise it remembers that the client writes the topic, so that Lockstep can tell which clients a later switch affects.
func (p *ProduceScanner) admitTopic(byID bool, text []byte) *refusal {
	if r := p.Closed; r != nil && len(r.Topics) > 0 {
		var no *refusal
		if byID {
			no = checkClosedTopic(r, protocol.KeyProduce, "", [16]byte(text))
		} else if _, closed := r.Topics[string(text)]; closed {
			no = checkClosedTopic(r, protocol.KeyProduce, string(text), [16]byte{})
		}
		if no != nil {
			return no
		}
	}
	if p.trackFact(waves.Writes, byID, text) {
		p.lastAdmitted = append(p.lastAdmitted[:0], text...)
		p.lastClosed = p.Closed
	}
	return nil
}

// trackFact adds the use of a topic or transactional id to p.NewFacts, unless p.Usage already has it.
func (p *ProduceScanner) trackFact(kind waves.Kind, byID bool, name []byte) (known bool) {
	known = p.Usage.Tracked(kind, byID, name)
	if !known && len(p.NewFacts) < maxRefused {
		p.NewFacts = append(p.NewFacts, waves.Fact{Kind: kind, ByID: byID, Name: string(name)})
	}
	return known
}

func movedRefusal(code int16, kind, name, mirror string) *refusal {
	what := fmt.Sprintf("the %s %s", kind, problem.Name(name, maxName))
	return &refusal{
		code:  code,
		what:  what,
		about: resourceRef{kind, name},
		why:   fmt.Sprintf("%s has moved to the destination with mirror %s, and this client has not", what, mirror),
	}
}

// checkClosedTopic decides whether a client on the source may use a topic that a switch has moved to the destination, or is moving. It
// returns nil if the request may pass, and for all other topics. Otherwise it returns a refusal. The refusal's error depends on the API,
// and is retriable until the topic has moved.
func checkClosedTopic(r *waves.Rules, key int16, name string, id [16]byte) *refusal {
	name, c, closed := r.Topic(name, id)
	switch {
	case !closed:
		return nil
	case key == protocol.KeyMetadata:
		// Some clients fail as a whole if any topic in a Metadata response has an error.
		return nil
	case key == protocol.KeyFetch && !c.Moved:
		// Consumers may go on reading, because the topic may yet end up on the source. Either its switch is unfinished and may be
		// cancelled, or the topic is being moved back from the destination.
		return nil
	}

	later := kerr.RequestTimedOut
	never := kerr.PolicyViolation
	switch key {
	case protocol.KeyProduce:
		later = kerr.NotEnoughReplicas
	case protocol.KeyAddPartitionsToTxn, protocol.KeyFetch:
		later = kerr.ConcurrentTransactions
		never = kerr.TopicAuthorizationFailed
	}
	if !c.Moved {
		return &refusal{
			code:  later.Code,
			about: resourceRef{"topic", name},
			why: fmt.Sprintf("the topic %s takes no writes while the clients of mirror %s are being switched",
				problem.Quoted(name), c.Mirror),
		}
	}
	return movedRefusal(never.Code, "topic", name, c.Mirror)
}

func checkClosedGroup(r *waves.Rules, req kmsg.Request) *refusal {
	if r == nil || !IsMemberAPI(req.Key()) {
		return nil
	}
	group := requestGroup(req)
	if mirror := r.Groups[group]; mirror != "" {
		return movedRefusal(kerr.GroupAuthorizationFailed.Code, "group", group, mirror)
	}
	return nil
}

// IsMemberAPI reports whether an API makes a client a member of a group, or commits offsets for a group.
func IsMemberAPI(key int16) bool {
	switch key {
	case protocol.KeyJoinGroup, protocol.KeyHeartbeat, protocol.KeyConsumerGroupHeartbeat, protocol.KeyStreamsGroupHeartbeat,
		protocol.KeyShareGroupHeartbeat, protocol.KeyOffsetCommit, protocol.KeyTxnOffsetCommit, protocol.KeyAlterShareOffsets:
		return true
	}
	return false
}

// GroupAndTxnID returns the group and the transactional id at the start of a request's body. Each is empty if the API doesn't have that
// field at the start, or if the request can't be parsed.
func GroupAndTxnID(hdr protocol.RequestHeader, body []byte) (group, transaction []byte) {
	api, _ := protocol.LookupAPI(hdr.Key)
	r := kbin.Reader{Src: body}
	next := func() []byte {
		if api.Flexible(hdr.Version) {
			return r.CompactNullableBytes()
		}
		return r.Span(max(int(r.Int16()), 0))
	}
	if hdr.Key == protocol.KeyTxnOffsetCommit || hdr.Key == protocol.KeyInitProducerID {
		transaction = next()
	}
	if IsMemberAPI(hdr.Key) {
		group = next()
	}
	return group, transaction
}

// ChangesTopics reports whether requests of the given API can change a topic. It returns false for Produce, which is checked separately.
func ChangesTopics(key int16) bool {
	return scopeOf(key)&scopeListed != 0 && key != protocol.KeyMetadata
}

// refusalDelay delays the response to a consumer whose topics are all refused, so that the consumer doesn't retry in a tight loop.
const refusalDelay = 500 * time.Millisecond

// filterFetch removes the topics that have left the source from a full Fetch request. It also ends the fetch session, so that the client
// lists these topics in every Fetch, and is refused every time.
func filterFetch(x Exchange, q *kmsg.FetchRequest) {
	q.SessionEpoch = -1
	open := func(t kmsg.FetchRequestTopic) bool {
		return checkClosedTopic(x.ClosedRules(), q.Key(), t.Topic, t.TopicID) == nil
	}
	if slices.ContainsFunc(q.Topics, open) {
		filterRequest(x, q, allowAnyTopic)
		return
	}
	x.After(min(refusalDelay, time.Duration(q.MaxWaitMillis)*time.Millisecond), func() { filterRequest(x, q, allowAnyTopic) })
}

// refuseShareFetch refuses the first request of a share session if the request lists a topic that has moved to the destination. The request
// then doesn't reach the broker, so no session is created. The request's other topics are not fetched either. If they were, the client
// would have no session in which to acknowledge their records, and the broker would eventually discard those records as undeliverable.
func refuseShareFetch(x Exchange, q *kmsg.ShareFetchRequest) (refused bool) {
	var found []*refusal
	for _, t := range q.Topics {
		found = append(found, checkClosedTopic(x.ClosedRules(), protocol.KeyFetch, "", t.TopicID))
	}
	refused = cmp.Or(found...) != nil
	if refused {
		authoriseRefusals(x, q, found, func(replace func(*refusal) *refusal) { sendShareFetchRefusal(x, q, found, replace) })
	}
	return refused
}

func sendShareFetchRefusal(x Exchange, q *kmsg.ShareFetchRequest, found []*refusal, replace func(*refusal) *refusal) {
	var first *refusal
	own := q.ResponseKind().(*kmsg.ShareFetchResponse)
	for i, t := range q.Topics {
		no := replace(found[i])
		topic := kmsg.NewShareFetchResponseTopic()
		if no == nil {
			continue
		}
		first = cmp.Or(first, no)
		topic.TopicID = t.TopicID
		for _, p := range t.Partitions {
			a := kmsg.NewShareFetchResponseTopicPartition()
			a.Partition = p.Partition
			a.ErrorMessage = no.message()
			a.ErrorCode = no.code
			a.Records = []byte{}
			topic.Partitions = append(topic.Partitions, a)
		}
		own.Topics = append(own.Topics, topic)
	}
	x.LogRefusal(first.forLog())
	x.After(refusalDelay, func() { x.Reply([][]byte{own.AppendTo(nil)}) })
}

func allowAnyTopic(string, [16]byte) *refusal { return nil }

// AuthorisedFacts filters a request's facts by the broker's response, and returns those that the broker has authorised. A fact says that
// the client uses a topic, a group or a transactional id. Without this check, a client could delay a switch by naming something that it may
// not use.
func AuthorisedFacts(key, version int16, body []byte, facts []waves.Fact) []waves.Fact {
	resp := kmsg.ResponseForKey(key)
	resp.SetVersion(version)
	if resp.ReadFrom(body) != nil {
		return nil
	}
	a := reflect.ValueOf(resp).Elem()
	denied := map[string]bool{}
	if topics := a.FieldByName("Topics"); topics.IsValid() {
		for _, t := range topics.Seq2() {
			name := stringField(t, "Topic")
			if id := t.FieldByName("TopicID"); name == "" && id.IsValid() {
				name = string(id.Bytes())
			}
			denied[name] = hasError(t, kerr.TopicAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed)
		}
	}
	whole := hasError(a, kerr.GroupAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed, kerr.CoordinatorLoadInProgress)
	code := a.FieldByName("ErrorCode")
	unread := code.IsValid() && code.Int() != 0 // after a top-level error, the broker has not checked the topics
	return slices.DeleteFunc(facts, func(f waves.Fact) (drop bool) {
		if whole {
			// The broker has denied the whole request, or the coordinator is still loading. So none of the request's topics, groups and
			// transactional ids counts as used.
			return true
		}
		// A topic also doesn't count as used if the broker has not checked it, or has denied it.
		return f.Kind.OfTopic() && (unread || denied[f.Name])
	})
}

// hasError reports whether the first error code in the response a is one of errs.
func hasError(a reflect.Value, errs ...*kerr.Error) bool {
	if f := a.FieldByName("ErrorCode"); f.IsValid() {
		return slices.ContainsFunc(errs, func(e *kerr.Error) bool { return int64(e.Code) == f.Int() })
	}
	for _, list := range []string{"Topics", "Partitions"} {
		if entries := a.FieldByName(list); entries.IsValid() && entries.Len() > 0 {
			return hasError(entries.Index(0), errs...)
		}
	}
	return true // a response without any entry shows that the broker has done nothing
}
