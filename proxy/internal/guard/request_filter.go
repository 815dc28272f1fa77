package guard

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// refusal is the error code and message with which the guard rejects a request, or one topic or group in it. A nil refusal means that the
// request or entry is allowed.
type refusal struct {
	code int16
	// what (for the log) is a description of the refused resource, such as `the topic "__lockstep_ledger"`. It is empty if no warning
	// should be logged.
	what string
	// The error message for the client. It is empty for a resource that Lockstep itself uses, because such resources get a standard
	// message.
	why        string
	fromBroker bool // the error code and the message are the broker's own

	about resourceRef
	// byHome is set if the refusal has to do with the resource's cluster: the resource lives on the other cluster, is being moved, or its
	// cluster is unknown.
	byHome bool
	// wrongCluster is set if the client has tried to change a resource that lives on the other cluster. `lockstep status` lists such
	// clients.
	wrongCluster bool
}

// brokerRefusal returns a refusal with the error that the broker has returned, or would return. message may be nil.
func brokerRefusal(code int16, message *string) *refusal {
	return &refusal{code: code, why: *cmp.Or(message, new("")), fromBroker: true}
}

func (r *refusal) message() *string {
	if r.fromBroker && r.why == "" {
		return nil
	}
	return new(cmp.Or(r.why,
		r.what+" is Lockstep's own, and clients of its listeners can only read it; an administrator can change it at the brokers"))
}

func (r *refusal) withError(err *kerr.Error) *refusal {
	if r == nil || r.fromBroker {
		return r
	}
	other := *r
	other.code = err.Code
	return &other
}

func refuseIf(own bool, err *kerr.Error, kind, name string) *refusal {
	if !own {
		return nil
	}
	return &refusal{code: err.Code, what: fmt.Sprintf("the %s %s", kind, problem.Name(name, maxName))}
}

func checkOwnTopic(name string) *refusal {
	return refuseIf(ledger.IsLockstepTopic(name), kerr.PolicyViolation, "topic", name)
}

func checkOwnGroup(name string) *refusal {
	return refuseIf(name == ledger.Group, kerr.GroupAuthorizationFailed, "group", name)
}

func checkOwnTxnID(id string) *refusal {
	return refuseIf(strings.HasPrefix(id, ledger.TransactionalIDPrefix), kerr.TransactionalIDAuthorizationFailed, "transactional id", id)
}

// checkOwnIDs returns a refusal if v has Lockstep's own group or one of Lockstep's transactional ids. v is a request or an entry of a
// request.
func checkOwnIDs(v reflect.Value) *refusal {
	return cmp.Or(checkOwnTxnID(stringField(v, "TransactionalID")),
		checkOwnGroup(stringField(v, "Group")), checkOwnGroup(stringField(v, "GroupID")))
}

// stringField returns the value of the named field of v if the field is a string or points to one. Otherwise it returns "".
func stringField(v reflect.Value, field string) string {
	if f := reflect.Indirect(v.FieldByName(field)); f.Kind() == reflect.String {
		return f.String()
	}
	return ""
}

// listFields returns the names of the kmsg fields that hold lists, such as a request's topics. Each entry of such a list can get its own
// error in the response.
func listFields() []string {
	return []string{"Topics", "TopicNames", "Groups", "GroupIDs", "Resources", "Markers", "Transactions", "Dirs", "Partitions", "Members"}
}

// groupOf returns the name of the group in v, or "" if there is none. v is a request or an entry of a request.
func groupOf(v reflect.Value) string {
	if v.Kind() == reflect.String {
		return v.String()
	}
	return cmp.Or(stringField(v, "Group"), stringField(v, "GroupID"))
}

// requestFilter removes the refused topics and groups from a decoded Kafka request, and builds the error responses for them. It uses
// reflection, so that one filter serves all APIs.
type requestFilter struct {
	topic func(name string, id [16]byte) *refusal
	group func(name string) *refusal
	first *refusal
	// finalise is applied to the result of each check, and returns the refusal that takes effect. Its argument and its result may be nil.
	finalise func(*refusal) *refusal
}

func (s *requestFilter) checkEntry(list string, entry reflect.Value) *refusal {
	switch list {
	case "TopicNames":
		return s.topic(entry.String(), [16]byte{})
	case "Groups", "GroupIDs":
		return s.group(groupOf(entry))
	case "Resources":
		name := stringField(entry, "ResourceName")
		switch kmsg.ConfigResourceType(entry.FieldByName("ResourceType").Int()) {
		case kmsg.ConfigResourceTypeTopic:
			return s.topic(name, [16]byte{})
		case kmsg.ConfigResourceTypeGroupConfig:
			return s.group(name)
		}
		return nil
	case "Topics":
		var id [16]byte
		if f := entry.FieldByName("TopicID"); f.IsValid() {
			id = f.Interface().([16]byte)
		}
		return s.topic(stringField(entry, "Topic"), id)
	}
	return checkOwnIDs(entry)
}

// filter removes the refused entries from the request q, and adds their errors to the response a. It returns the number of entries that
// remain in q.
func (s *requestFilter) filter(q, a reflect.Value) (left int) {
	for _, list := range listFields() {
		entries := q.FieldByName(list)
		if list == "Partitions" || !entries.IsValid() || entries.Len() == 0 {
			continue
		}
		kept := reflect.MakeSlice(entries.Type(), 0, entries.Len())
		for i := range entries.Len() {
			if entry := entries.Index(i); s.keepEntry(list, entry, a) {
				kept = reflect.Append(kept, entry)
			}
		}
		entries.Set(kept)
		left += kept.Len()
	}
	return left
}

func (s *requestFilter) keepEntry(list string, entry, a reflect.Value) bool {
	responses := a.FieldByName(strings.NewReplacer("TopicNames", "Topics", "GroupIDs", "Groups").Replace(list))
	if no := s.finalise(s.checkEntry(list, entry)); no != nil {
		s.first = cmp.Or(s.first, no)
		responses.Set(reflect.Append(responses, refusedEntry(entry, responses, no)))
		return false
	}
	switch {
	case list == "Groups":
		// A group is checked as a whole, so the topics in its entry are not checked.
		return true
	case entry.Kind() != reflect.Struct || !entry.FieldByName("Topics").IsValid() || entry.FieldByName("Topics").Len() == 0:
		// The entry has no nested topics to check.
		return true
	case !responses.IsValid(): // AlterReplicaLogDirs lists directories in its request, but topics in its response
		return s.filter(entry, a) > 0
	}
	inner := newEntry(responses)
	copyKeys(entry, inner)
	left := s.filter(entry, inner)
	if inner.FieldByName("Topics").Len() > 0 {
		responses.Set(reflect.Append(responses, inner))
	}
	return left > 0
}

// newEntry returns a new element for list, with Kafka's default values.
func newEntry(list reflect.Value) reflect.Value {
	p := reflect.New(list.Type().Elem())
	p.Interface().(interface{ Default() }).Default()
	return p.Elem()
}

func refusedEntry(entry, responses reflect.Value, no *refusal) reflect.Value {
	a := newEntry(responses)
	fillRefusal(entry, a, no)
	return a
}

// copyKeys copies the identifying fields, such as topic and partition, from the request entry q to the response entry a. The client matches
// the entries by these fields. q may also be a bare name or number.
func copyKeys(q, a reflect.Value) {
	for _, field := range []string{
		"Topic", "Group", "GroupID", "Partition", "TopicID", "ResourceType",
		"ResourceName", "TransactionalID", "ProducerID", "MemberID", "InstanceID",
	} {
		if q.Kind() != reflect.Struct {
			if to := a.FieldByName(field); to.IsValid() {
				assign(to, q)
				return
			}
		} else if from, to := q.FieldByName(field), a.FieldByName(field); from.IsValid() && to.IsValid() {
			assign(to, from)
		}
	}
}

// assign copies the value of its second argument into its first. Either may be a pointer, because some of Kafka's strings are nullable.
func assign(to, from reflect.Value) {
	from = reflect.Indirect(from)
	if !from.IsValid() {
		return
	}
	if to.Kind() == reflect.Pointer {
		to.Set(reflect.New(from.Type()))
	}
	reflect.Indirect(to).Set(from)
}

// fillRefusal fills the response a so that it refuses everything in the request q. It sets the error at every level that has an error code.
func fillRefusal(q, a reflect.Value, no *refusal) {
	copyKeys(q, a)
	if f := a.FieldByName("ErrorCode"); f.IsValid() {
		f.SetInt(int64(no.code))
	}
	if f := a.FieldByName("ErrorMessage"); f.IsValid() {
		assign(f, reflect.ValueOf(no.message()))
	}
	for _, field := range []string{"LowWatermark", "HighWatermark", "Offset", "StartOffset"} {
		if f := a.FieldByName(field); f.IsValid() {
			f.SetInt(-1)
		}
	}
	if f := a.FieldByName("RecordBatches"); f.IsValid() {
		f.SetBytes([]byte{}) // empty as in a broker's response, because some clients can't read null
	}
	if q.Kind() != reflect.Struct {
		return
	}
	for _, list := range listFields() {
		entries := q.FieldByName(list)
		responses := a.FieldByName(list)
		if entries.Kind() != reflect.Slice || responses.Kind() != reflect.Slice {
			continue
		}
		for i := range entries.Len() {
			responses.Set(reflect.Append(responses, refusedEntry(entries.Index(i), responses, no)))
		}
	}
}

// mergeResponses adds the errors for the refused parts of a request to the broker's response. The first argument is the response that
// Lockstep has built for those parts, and the second is the broker's response. If both have an entry for the same producer or transaction,
// the two entries are merged.
func mergeResponses(own, all reflect.Value) {
	for _, list := range listFields() {
		from := own.FieldByName(list)
		to := all.FieldByName(list)
		if !from.IsValid() {
			continue
		}
		at := map[any]int{}
		if list == "Markers" || list == "Transactions" {
			for i := range to.Len() {
				at[to.Index(i).Field(0).Interface()] = i
			}
		}
		for i := range from.Len() {
			entry := from.Index(i)
			if k, ok := at[entry.Field(0).Interface()]; ok {
				mergeResponses(entry, to.Index(k))
			} else {
				to.Set(reflect.Append(to, entry))
			}
		}
	}
}
