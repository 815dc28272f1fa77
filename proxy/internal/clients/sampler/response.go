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

// refusedKinds says what a broker denies to a client when it returns the given error code. The result lists kinds of things that clients
// rely on, such as writing to a topic. It is nil if the error is not a permanent refusal, and the request then counts as permitted.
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

// ObserveBrokerResponse reads the broker's response to a request for which [Sampler.AwaitsResponse] is true. It calls [Listener.OnNeed] for
// each thing that the request relies on and that the broker has accepted. The caller may pass a nil body for a large response. Refusals are
// small, so such a response is assumed to have no errors.
func (e *Sampler) ObserveBrokerResponse(key, version int16, corr int32, body []byte) {
	i := e.findPending(key, corr)
	if e.pending[i].refused {
		// The front has sent the broker two requests for this one client request. The first response was a refusal, so the second is
		// ignored.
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
	// If a login is unfinished, the broker rejects the next ordinary request with an error. But some APIs have no field for that error, so
	// the rejection can look like a success. The first response to an ordinary request therefore doesn't prove that the client is logged
	// in.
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

// ObserveClientResponse reads a response in the form in which the client gets it. If the response still contains a refusal from the broker,
// ObserveClientResponse reports the refusal to [Listener.OnNeed].
//
// Refusals are not reported straight from the broker's response, because the front may provoke a refusal itself and hide it from the
// client. For example, the front tests the right to write with an empty Produce.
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
	// The sampler skips writes to the topics in e.written. Remove the refused topics from that map, so that the client's next write to them
	// is examined. That write may succeed, and the client may not write again for hours.
	maps.DeleteFunc(e.written, func(_ ledger.TopicHash, topic string) bool { return unwritten[topic] })
}

// popPending removes and returns the pending request at index i. It also drops all older pending requests. Responses arrive in order, so
// the broker will never respond to those requests: the front has responded to them itself.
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

// ObserveClose is called when the broker has closed the connection instead of responding to a request. A broker refuses a client in this
// way in three cases:
//   - The client has not logged in.
//   - The broker rejects a SASL token that was sent outside SaslAuthenticate.
//   - The broker doesn't support the request's API version.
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
