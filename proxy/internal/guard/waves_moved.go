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

// The source would go on acknowledging writes to a topic that has moved, and its readers would wait for ever (W30). So the
// fronts of the mirrors that stay refuse both. They leave Metadata alone: many clients ask for all topics, and some fail as
// a whole if one has an error.

// Door is a connection of a front that has [waves.Rules].
type Door interface {
	// Knows reports whether the connection has no need to hear of something that a Produce names. The bytes are not kept.
	Knows(kind waves.Kind, byID bool, name []byte) bool
}

// Refusal names something that a client was refused, for the log.
type Refusal struct {
	What  string // empty if it is worth no warning
	Moved bool   // otherwise it is Lockstep's own
}

func (r *refusal) told() Refusal { return Refusal{r.what, r.why != ""} }

// atDoor judges a topic of a Produce. A write that is refused is no use of it.
func (p *Produce) atDoor(byID bool, text []byte) *refusal {
	if r := p.Closed; r != nil && len(r.Topics) > 0 {
		var no *refusal
		if byID {
			no = ofClosed(r, protocol.KeyProduce, "", [16]byte(text))
		} else if _, closed := r.Topics[string(text)]; closed {
			no = ofClosed(r, protocol.KeyProduce, string(text), [16]byte{})
		}
		if no != nil {
			return no
		}
	}
	if p.see(waves.Writes, byID, text) {
		p.admitted = append(p.admitted[:0], text...)
		p.under = p.Closed
	}
	return nil
}

// see adds a fact to the request's news, unless the door knows it.
func (p *Produce) see(kind waves.Kind, byID bool, name []byte) (known bool) {
	known = p.Door.Knows(kind, byID, name)
	if !known && len(p.News) < maxRefused {
		p.News = append(p.News, waves.Fact{Kind: kind, ByID: byID, Name: string(name)})
	}
	return known
}

func movedAway(code int16, kind, name, mirror string) *refusal {
	what := fmt.Sprintf("the %s %s", kind, problem.Name(name, maxName))
	return &refusal{
		code:  code,
		what:  what,
		about: subject{kind, name},
		why:   fmt.Sprintf("%s has moved to the destination with mirror %s, and this client has not", what, mirror),
	}
}

// ofClosed returns the refusal for a topic in a request of an API, or nil. A topic is closed on the source if another mirror or wave
// has moved it to the destination (Moved), or is moving it. Until it has moved, the client is to try again.
func ofClosed(r *waves.Rules, key int16, name string, id [16]byte) *refusal {
	name, c, closed := r.Topic(name, id)
	switch {
	case !closed:
		return nil
	case key == protocol.KeyMetadata:
		// Some clients fail as a whole if any topic in a Metadata response has an error.
		return nil
	case key == protocol.KeyFetch && !c.Moved:
		// Consumers may stay, because the topic's switch may yet be given up, or a failover is bringing the topic back to the source.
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
			about: subject{"topic", name},
			why: fmt.Sprintf("the topic %s takes no writes while the clients of mirror %s are being switched",
				problem.Quoted(name), c.Mirror),
		}
	}
	return movedAway(never.Code, "topic", name, c.Mirror)
}

func ofClosedGroup(r *waves.Rules, req kmsg.Request) *refusal {
	if r == nil || !NamesGroup(req.Key()) {
		return nil
	}
	group := subjectGroup(req)
	if mirror := r.Groups[group]; mirror != "" {
		return movedAway(kerr.GroupAuthorizationFailed.Code, "group", group, mirror)
	}
	return nil
}

// NamesGroup reports whether an API makes a client a member of a group, or commits for one.
func NamesGroup(key int16) bool {
	switch key {
	case protocol.KeyJoinGroup, protocol.KeyHeartbeat, protocol.KeyConsumerGroupHeartbeat, protocol.KeyStreamsGroupHeartbeat,
		protocol.KeyShareGroupHeartbeat, protocol.KeyOffsetCommit, protocol.KeyTxnOffsetCommit, protocol.KeyAlterShareOffsets:
		return true
	}
	return false
}

// Names returns the group and the transactional id at the start of a request. Each is empty if the API has none there, or if
// the request can't be read.
func Names(hdr protocol.RequestHeader, body []byte) (group, transaction []byte) {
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
	if NamesGroup(hdr.Key) {
		group = next()
	}
	return group, transaction
}

// ChangesTopics reports whether an API other than Produce can change a topic.
func ChangesTopics(key int16) bool { return scopeOf(key)&listed != 0 && key != protocol.KeyMetadata }

// refusalPace keeps a reader from spinning whose topics are all closed.
const refusalPace = 500 * time.Millisecond

// refuseFetch takes the closed topics out of a full Fetch. It ends the fetch session, so that the client names them, and is
// refused, every time.
func refuseFetch(x Exchange, q *kmsg.FetchRequest) {
	q.SessionEpoch = -1
	open := func(t kmsg.FetchRequestTopic) bool { return ofClosed(x.Closed(), q.Key(), t.Topic, t.TopicID) == nil }
	if slices.ContainsFunc(q.Topics, open) {
		decide(x, q, ofNone)
		return
	}
	x.After(min(refusalPace, time.Duration(q.MaxWaitMillis)*time.Millisecond), func() { decide(x, q, ofNone) })
}

// refuseShareFetch refuses the start of a share session that names a topic which has moved. It passes no other topic on, because
// no acknowledgement could follow, and the broker would give those records up.
func refuseShareFetch(x Exchange, q *kmsg.ShareFetchRequest) (refused bool) {
	var found []*refusal
	for _, t := range q.Topics {
		found = append(found, ofClosed(x.Closed(), protocol.KeyFetch, "", t.TopicID))
	}
	refused = cmp.Or(found...) != nil
	if refused {
		vet(x, q, found, func(vetted func(*refusal) *refusal) { answerShareFetch(x, q, found, vetted) })
	}
	return refused
}

func answerShareFetch(x Exchange, q *kmsg.ShareFetchRequest, found []*refusal, vetted func(*refusal) *refusal) {
	var first *refusal
	own := q.ResponseKind().(*kmsg.ShareFetchResponse)
	for i, t := range q.Topics {
		no := vetted(found[i])
		answer := kmsg.NewShareFetchResponseTopic()
		if no == nil {
			continue
		}
		first = cmp.Or(first, no)
		answer.TopicID = t.TopicID
		for _, p := range t.Partitions {
			a := kmsg.NewShareFetchResponseTopicPartition()
			a.Partition = p.Partition
			a.ErrorMessage = no.message()
			a.ErrorCode = no.code
			a.Records = []byte{}
			answer.Partitions = append(answer.Partitions, a)
		}
		own.Topics = append(own.Topics, answer)
	}
	x.Refused(first.told())
	x.After(refusalPace, func() { x.Reply([][]byte{own.AppendTo(nil)}) })
}

func ofNone(string, [16]byte) *refusal { return nil }

// Allowed returns those of a request's facts that the response does not deny, or leave undecided. A fact says that the client uses a
// topic, a group or a transactional id. Without this check, a client could hold up a switch by naming what it may not use.
func Allowed(key, version int16, body []byte, facts []waves.Fact) []waves.Fact {
	answer := kmsg.ResponseForKey(key)
	answer.SetVersion(version)
	if answer.ReadFrom(body) != nil {
		return nil
	}
	a := reflect.ValueOf(answer).Elem()
	denied := map[string]bool{}
	if topics := a.FieldByName("Topics"); topics.IsValid() {
		for _, t := range topics.Seq2() {
			name := text(t, "Topic")
			if id := t.FieldByName("TopicID"); name == "" && id.IsValid() {
				name = string(id.Bytes())
			}
			denied[name] = denies(t, kerr.TopicAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed)
		}
	}
	whole := denies(a, kerr.GroupAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed, kerr.CoordinatorLoadInProgress)
	code := a.FieldByName("ErrorCode")
	unread := code.IsValid() && code.Int() != 0 // the broker has not looked at the topics
	return slices.DeleteFunc(facts, func(f waves.Fact) (drop bool) {
		if whole {
			// The broker has denied the whole request, or its coordinator is still loading, so every fact is dropped.
			return true
		}
		// A fact about a topic is also dropped if the broker has not looked at that topic, or has denied it.
		return f.Kind.OfTopic() && (unread || denied[f.Name])
	})
}

// denies reports whether the first error code of an answer is one of some.
func denies(a reflect.Value, errs ...*kerr.Error) bool {
	if f := a.FieldByName("ErrorCode"); f.IsValid() {
		return slices.ContainsFunc(errs, func(e *kerr.Error) bool { return int64(e.Code) == f.Int() })
	}
	for _, list := range []string{"Topics", "Partitions"} {
		if entries := a.FieldByName(list); entries.IsValid() && entries.Len() > 0 {
			return denies(entries.Index(0), errs...)
		}
	}
	return true // it has done nothing
}
