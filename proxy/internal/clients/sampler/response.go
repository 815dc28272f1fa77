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

// refuses returns the kinds of needs that an error refuses for good. Any other error shows that the broker has taken the request.
func refuses(code int16) []needs.Kind {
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

// errorCodes are those of one answer.
type errorCodes struct {
	by      map[string]int16 // the first of each topic or coordinator's key; "" is the whole answer
	refusal int16            // the first that refuses anything
}

func (e *Ear) collect(v reflect.Value, name string, into *errorCodes) {
	for _, field := range []string{"Topic", "Key"} {
		if f := reflect.Indirect(v.FieldByName(field)); f.Kind() == reflect.String {
			name = f.String()
		}
	}
	if id := v.FieldByName("TopicID"); id.IsValid() {
		name = e.topic(name, id.Interface().([16]byte))
	}
	if f := v.FieldByName("ErrorCode"); f.IsValid() && f.Int() != 0 {
		code := int16(f.Int())
		into.by[name] = cmp.Or(into.by[name], code)
		if refuses(code) != nil {
			into.refusal = cmp.Or(into.refusal, code)
		}
	}
	if v.Type() == reflect.TypeFor[kmsg.MetadataResponseTopic]() {
		return // a partition without a leader must not read as a new topic
	}
	for _, field := range []string{"Topics", "Partitions", "Coordinators"} {
		if list := v.FieldByName(field); list.Kind() == reflect.Slice && list.Type().Elem().Kind() == reflect.Struct {
			for _, item := range list.Seq2() {
				e.collect(item, name, into)
			}
		}
	}
}

// Answer takes the broker's answer to a request that the ear awaits. body is nil if it is too large to be a refusal.
func (e *Ear) Answer(key, version int16, corr int32, body []byte) {
	i := e.find(key, corr)
	if e.questions[i].refused { // the front has asked twice for one request
		return
	}
	q := e.take(i)
	if key == protocol.KeySaslHandshake || key == protocol.KeySaslAuthenticate {
		e.loginAnswered(key, version, body)
		return
	}
	if key == protocol.KeyApiVersions {
		return
	}
	// A broker that is in the middle of a login answers any request once, with an error for which not every answer has room.
	if e.sasl.unfinished(e.Login) && !e.admitted {
		return
	}
	e.admit()
	e.To.Heard(e.speaks(q.Request), "")
	codes := e.codesIn(q, version, body)
	doubted := question{Request: q.Request, refused: true}
	for _, n := range q.needs {
		code := codes.of(n)
		absent := code == kerr.UnknownTopicOrPartition.Code || code == kerr.LeaderNotAvailable.Code || code == kerr.UnknownTopicID.Code
		switch refused := refuses(code); {
		case slices.Contains(refused, n.Kind):
			doubted.needs = append(doubted.needs, n)
		case refused == nil && n.Kind != needs.Finds && absent == (n.Kind == needs.Creates):
			e.To.Heard(n, "")
		}
	}
	if len(doubted.needs) > 0 {
		e.questions = slices.Insert(e.questions, 0, doubted)
	}
}

// Told takes an answer as the client gets it. Only now does a broker's refusal count, because the front may have caused it and
// kept it from the client. For example, it tests the right to write with an empty Produce.
func (e *Ear) Told(key, version int16, corr int32, body ...[]byte) {
	if e.find(key, corr) != 0 || !e.questions[0].refused {
		return
	}
	q := e.take(0)
	codes := e.codesIn(q, version, slices.Concat(body...))
	unwritten := map[string]bool{}
	for _, n := range q.needs {
		if code := codes.of(n); slices.Contains(refuses(code), n.Kind) {
			e.To.Heard(n, kerr.TypedErrorForCode(code).Message)
		}
		if n.Kind == needs.Writes {
			unwritten[n.Name] = true
		}
	}
	// The next write may succeed, and be the last one for hours.
	maps.DeleteFunc(e.written, func(_ ledger.TopicHash, topic string) bool { return unwritten[topic] })
}

// take removes a question together with the older ones, which the front has answered itself.
func (e *Ear) take(i int) question {
	q := e.questions[i]
	e.questions = e.questions[i+1:]
	if len(e.questions) == 0 {
		e.questions = nil
	}
	return q
}

func (e *Ear) codesIn(q question, version int16, body []byte) errorCodes {
	codes := errorCodes{by: map[string]int16{}}
	if answer := kmsg.ResponseForKey(q.Key); len(q.needs) > 0 && body != nil && protocol.DecodeBody(version, body, answer) == nil {
		if produced, ok := answer.(*kmsg.ProduceResponse); ok && version >= namesRecordsFrom {
			passOverEmpty(produced)
		}
		e.collect(reflect.ValueOf(answer).Elem(), "", &codes)
	}
	return codes
}

// namesRecordsFrom is the version of Produce from which a broker names the records that it finds invalid (KIP-467).
const namesRecordsFrom = 8

// passOverEmpty removes each INVALID_RECORD that names no record. That is any broker's answer to a partition without a batch, which
// franz-go sends if it aborts a transaction while it writes the request. So it tells nothing about the cluster.
func passOverEmpty(a *kmsg.ProduceResponse) {
	for _, t := range a.Topics {
		for i, p := range t.Partitions {
			if p.ErrorCode == kerr.InvalidRecord.Code && len(p.ErrorRecords) == 0 {
				t.Partitions[i].ErrorCode = 0
			}
		}
	}
}

func (c errorCodes) of(n needs.Need) int16 {
	if n.Kind == needs.Writes || n.Kind == needs.Reads || n.Kind == needs.Finds || n.Kind == needs.Creates {
		return cmp.Or(c.by[""], c.by[n.Name])
	}
	return c.refusal
}

func (e *Ear) speaks(r Request) needs.Need {
	n := needs.Need{Kind: needs.Assumes, API: r.Key, Value: int64(r.Version)}
	if e.asked {
		n.Kind = needs.Speaks
	}
	return n
}

// Closed says that the broker has ended the connection in place of an answer. That is how it refuses a client without a login, a
// bare SASL token, and a version that it lacks.
func (e *Ear) Closed(key int16, corr int32) {
	i := e.find(key, corr)
	switch {
	case key == protocol.KeyApiVersions, key == protocol.KeySaslHandshake:
		// A broker answers these for anybody. So it is down, and a proxy in front of it has taken the connection.
	case !e.admitted && e.sasl.tokens > 0:
		e.To.Heard(e.LogsIn(), needs.Closed)
	case !e.admitted:
		e.To.Heard(e.Login.Entrance(), needs.Closed)
		fallthrough
	default:
		if i >= 0 && !e.asked {
			e.To.Heard(e.speaks(e.questions[i].Request), needs.Closed)
		}
	}
}
