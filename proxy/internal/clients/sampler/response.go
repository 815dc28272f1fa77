package sampler

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// refusedKinds returns the kinds of needs (things that a client relies on) that an error code refuses permanently. It returns nil for any
// other error, because such an error shows that the broker permits the request.
func refusedKinds(code int16) []needs.Kind {
	switch code {
	case kerr.TopicAuthorizationFailed.Code:
		return []needs.Kind{needs.Writes, needs.Reads, needs.Finds, needs.Replicas, needs.Deletes}
	case kerr.GroupAuthorizationFailed.Code, kerr.GroupMaxSizeReached.Code:
		return []needs.Kind{needs.Joins, needs.Finds}
	case kerr.TransactionalIDAuthorizationFailed.Code:
		return []needs.Kind{needs.Transacts, needs.Writes, needs.Finds}
	case kerr.MessageTooLarge.Code, kerr.RecordListTooLarge.Code, kerr.InvalidTimestamp.Code, kerr.InvalidRecord.Code,
		kerr.UnsupportedCompressionType.Code, kerr.UnsupportedForMessageFormat.Code, kerr.ClusterAuthorizationFailed.Code:
		return []needs.Kind{needs.Writes, needs.Reads}
	case kerr.InvalidTransactionTimeout.Code:
		return []needs.Kind{needs.TransactionTimeout}
	case kerr.InvalidSessionTimeout.Code:
		return []needs.Kind{needs.SessionTimeout}
	case kerr.UnsupportedAssignor.Code:
		return []needs.Kind{needs.Assignor}
	case kerr.UnsupportedVersion.Code:
		return []needs.Kind{needs.Protocol}
	case kerr.OffsetMetadataTooLarge.Code:
		return []needs.Kind{needs.CommitBytes}
	case kerr.InvalidReplicationFactor.Code, kerr.PolicyViolation.Code:
		return []needs.Kind{needs.Replicas}
	case kerr.TopicDeletionDisabled.Code:
		return []needs.Kind{needs.Deletes}
	}
	return nil
}

// errorCodes holds the error codes of one Kafka response. The sampler uses them to decide which parts of the request the broker has
// refused.
type errorCodes struct {
	// byName has the first error code for each topic or coordinator key. The name "" stands for the whole response.
	byName  map[string]int16
	refusal int16 // the first error code that is a permanent refusal; see refusedKinds
}

func (e *Sampler) collectErrorCodes(v reflect.Value, name string, into *errorCodes) {
	for _, field := range []string{"Topic", "Key"} {
		if f := reflect.Indirect(v.FieldByName(field)); f.Kind() == reflect.String {
			name = f.String()
		}
	}
	if id := v.FieldByName("TopicID"); id.IsValid() {
		name = e.topicName(name, id.Interface().([16]byte))
	}
	if f := v.FieldByName("ErrorCode"); f.IsValid() && f.Int() != 0 {
		code := int16(f.Int())
		into.byName[name] = cmp.Or(into.byName[name], code)
		if refusedKinds(code) != nil {
			into.refusal = cmp.Or(into.refusal, code)
		}
	}
	if v.Type() == reflect.TypeFor[kmsg.MetadataResponseTopic]() {
		// Skip the partitions' errors. A partition without a leader has LEADER_NOT_AVAILABLE, which would make the topic look newly
		// created.
		return
	}
	for _, field := range []string{"Topics", "Partitions", "Coordinators"} {
		if list := v.FieldByName(field); list.Kind() == reflect.Slice && list.Type().Elem().Kind() == reflect.Struct {
			for _, item := range list.Seq2() {
				e.collectErrorCodes(item, name, into)
			}
		}
	}
}

// ObserveBrokerResponse reads the broker's response to a sampled request, and reports the request's accepted needs (things that the client
// relies on) to the listener. It may be called only if [Sampler.AwaitsResponse] is true. body is nil if the response is too large to be a
// refusal.
func (e *Sampler) ObserveBrokerResponse(key, version int16, corr int32, body []byte) {
	i := e.findPending(key, corr)
	if e.pending[i].refused { // the front has sent two requests to the broker for one request of the client
		return
	}
	q := e.popPending(i)
	if key == protocol.KeySaslHandshake || key == protocol.KeySaslAuthenticate {
		e.observeLoginResponse(key, version, body)
		return
	}
	if key == protocol.KeyApiVersions {
		return
	}
	// In the middle of a login, a broker responds once to any request, with an error. Some responses have no field for that error, so this
	// response doesn't prove that the client is logged in.
	if e.sasl.countResponse(e.Login) && !e.loggedIn {
		return
	}
	e.acceptLogin()
	e.Listener.OnNeed(e.versionNeed(q.Request), "")
	codes := e.codesIn(q, version, body)
	refusedRequest := pendingRequest{Request: q.Request, refused: true}
	for _, n := range q.needs {
		code := codes.forNeed(n)
		absent := code == kerr.UnknownTopicOrPartition.Code || code == kerr.LeaderNotAvailable.Code || code == kerr.UnknownTopicID.Code
		switch refused := refusedKinds(code); {
		case slices.Contains(refused, n.Kind):
			refusedRequest.needs = append(refusedRequest.needs, n)
		case refused == nil && n.Kind != needs.Finds && absent == (n.Kind == needs.Creates):
			e.Listener.OnNeed(n, "")
		}
	}
	if len(refusedRequest.needs) > 0 {
		e.pending = slices.Insert(e.pending, 0, refusedRequest)
	}
}

// ObserveClientResponse reads a response as the client gets it, and reports the refused needs (things that the client relies on) to the
// listener. A broker's refusal is reported only now, because the front may have caused the refusal itself and hidden it from the client.
// For example, the front tests the right to write with an empty Produce.
func (e *Sampler) ObserveClientResponse(key, version int16, corr int32, body ...[]byte) {
	if e.findPending(key, corr) != 0 || !e.pending[0].refused {
		return
	}
	q := e.popPending(0)
	codes := e.codesIn(q, version, slices.Concat(body...))
	unwritten := map[string]bool{}
	for _, n := range q.needs {
		if code := codes.forNeed(n); slices.Contains(refusedKinds(code), n.Kind) {
			e.Listener.OnNeed(n, kerr.TypedErrorForCode(code).Message)
		}
		if n.Kind == needs.Writes {
			unwritten[n.Name] = true
		}
	}
	// Forget the refused topics, so that the next write to them is sampled. That write may succeed, and may be the last one for hours.
	maps.DeleteFunc(e.written, func(_ ledger.TopicHash, topic string) bool { return unwritten[topic] })
}

// popPending removes and returns the pending request at index i. It also drops all older pending requests, because the front has responded
// to them itself.
func (e *Sampler) popPending(i int) pendingRequest {
	q := e.pending[i]
	e.pending = e.pending[i+1:]
	if len(e.pending) == 0 {
		e.pending = nil
	}
	return q
}

func (e *Sampler) codesIn(q pendingRequest, version int16, body []byte) errorCodes {
	codes := errorCodes{byName: map[string]int16{}}
	if resp := kmsg.ResponseForKey(q.Key); len(q.needs) > 0 && body != nil && protocol.DecodeBody(version, body, resp) == nil {
		if produced, ok := resp.(*kmsg.ProduceResponse); ok && version >= recordErrorsVersion {
			ignoreEmptyPartitionErrors(produced)
		}
		e.collectErrorCodes(reflect.ValueOf(resp).Elem(), "", &codes)
	}
	return codes
}

// recordErrorsVersion is the first version of Produce whose response lists the records that the broker finds invalid (KIP-467).
const recordErrorsVersion = 8

// ignoreEmptyPartitionErrors clears each INVALID_RECORD error that lists no record. Every broker returns this error for a partition without
// a batch, so the error says nothing about the cluster. franz-go sends such a partition if it aborts a transaction while it writes the
// request.
func ignoreEmptyPartitionErrors(a *kmsg.ProduceResponse) {
	for _, t := range a.Topics {
		for i, p := range t.Partitions {
			if p.ErrorCode == kerr.InvalidRecord.Code && len(p.ErrorRecords) == 0 {
				t.Partitions[i].ErrorCode = 0
			}
		}
	}
}

func (c errorCodes) forNeed(n needs.Need) int16 {
	if n.Kind == needs.Writes || n.Kind == needs.Reads || n.Kind == needs.Finds || n.Kind == needs.Creates {
		return cmp.Or(c.byName[""], c.byName[n.Name])
	}
	return c.refusal
}

func (e *Sampler) versionNeed(r Request) needs.Need {
	n := needs.Need{Kind: needs.Assumes, API: r.Key, Value: int64(r.Version)}
	if e.sentAPIVersions {
		n.Kind = needs.Speaks
	}
	return n
}

// ObserveClose is called when the broker has closed the connection instead of responding to a request. A broker closes the connection to
// refuse a client without a login, a SASL token sent outside SaslAuthenticate, or an unsupported API version.
func (e *Sampler) ObserveClose(key int16, corr int32) {
	i := e.findPending(key, corr)
	switch {
	case key == protocol.KeyApiVersions, key == protocol.KeySaslHandshake:
		// A running broker responds to these requests for any client. So the broker is down, and the connection was accepted by a proxy in
		// front of it.
	case !e.loggedIn && e.sasl.tokens > 0:
		e.Listener.OnNeed(e.LoginNeed(), needs.Closed)
	case !e.loggedIn:
		e.Listener.OnNeed(e.Login.Entrance(), needs.Closed)
		fallthrough
	default:
		if i >= 0 && !e.sentAPIVersions {
			e.Listener.OnNeed(e.versionNeed(e.pending[i].Request), needs.Closed)
		}
	}
}
