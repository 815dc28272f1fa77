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

// refusal is the answer to a part of a request. A nil refusal admits it.
type refusal struct {
	code  int16
	what  string // as in `the topic "__lockstep_ledger"`; empty if the refusal is worth no warning
	why   string // the whole message, unless the thing is Lockstep's own
	plain bool   // the broker would answer the same, and why is its message

	about subject
	afar  bool // it comes from the homes
	stray bool // and shows a client on the wrong side
}

// likeBroker returns the refusal that the broker has given, or would give. Its message may be nil.
func likeBroker(code int16, message *string) *refusal {
	return &refusal{code: code, why: *cmp.Or(message, new("")), plain: true}
}

func (r *refusal) message() *string {
	if r.plain && r.why == "" {
		return nil
	}
	return new(cmp.Or(r.why,
		r.what+" is Lockstep's own, and clients of its listeners can only read it; an administrator can change it at the brokers"))
}

func (r *refusal) as(err *kerr.Error) *refusal {
	if r == nil || r.plain {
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

func ofTopic(name string) *refusal {
	return refuseIf(ledger.IsLockstepTopic(name), kerr.PolicyViolation, "topic", name)
}

func ofGroup(name string) *refusal {
	return refuseIf(name == ledger.Group, kerr.GroupAuthorizationFailed, "group", name)
}

func ofTransaction(id string) *refusal {
	return refuseIf(strings.HasPrefix(id, ledger.TransactionalIDPrefix), kerr.TransactionalIDAuthorizationFailed, "transactional id", id)
}

// ofOwner judges the group and the transactional id in a request, or in an entry of it.
func ofOwner(v reflect.Value) *refusal {
	return cmp.Or(ofTransaction(text(v, "TransactionalID")), ofGroup(text(v, "Group")), ofGroup(text(v, "GroupID")))
}

// text returns a field that is a string or points to one, or else "".
func text(v reflect.Value, field string) string {
	if f := reflect.Indirect(v.FieldByName(field)); f.Kind() == reflect.String {
		return f.String()
	}
	return ""
}

// lists are the fields of requests and answers whose entries are judged or answered one by one.
func lists() []string {
	return []string{"Topics", "TopicNames", "Groups", "GroupIDs", "Resources", "Markers", "Transactions", "Dirs", "Partitions", "Members"}
}

// groupOf returns the group that a request or an entry of it is about, or "".
func groupOf(v reflect.Value) string {
	if v.Kind() == reflect.String {
		return v.String()
	}
	return cmp.Or(text(v, "Group"), text(v, "GroupID"))
}

// sifter takes the refused entries out of a request.
type sifter struct {
	topic func(name string, id [16]byte) *refusal
	group func(name string) *refusal
	first *refusal
	// final has the last word on each refusal, which may be nil.
	final func(*refusal) *refusal
}

func (s *sifter) judge(list string, entry reflect.Value) *refusal {
	switch list {
	case "TopicNames":
		return s.topic(entry.String(), [16]byte{})
	case "Groups", "GroupIDs":
		return s.group(groupOf(entry))
	case "Resources":
		name := text(entry, "ResourceName")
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
		return s.topic(text(entry, "Topic"), id)
	}
	return ofOwner(entry)
}

// sift moves the refused entries of q into the answer a, and returns how many entries are left.
func (s *sifter) sift(q, a reflect.Value) (left int) {
	for _, list := range lists() {
		entries := q.FieldByName(list)
		if list == "Partitions" || !entries.IsValid() || entries.Len() == 0 {
			continue
		}
		kept := reflect.MakeSlice(entries.Type(), 0, entries.Len())
		for i := range entries.Len() {
			if entry := entries.Index(i); s.keeps(list, entry, a) {
				kept = reflect.Append(kept, entry)
			}
		}
		entries.Set(kept)
		left += kept.Len()
	}
	return left
}

func (s *sifter) keeps(list string, entry, a reflect.Value) bool {
	answers := a.FieldByName(strings.NewReplacer("TopicNames", "Topics", "GroupIDs", "Groups").Replace(list))
	if no := s.final(s.judge(list, entry)); no != nil {
		s.first = cmp.Or(s.first, no)
		answers.Set(reflect.Append(answers, answerTo(entry, answers, no)))
		return false
	}
	switch {
	case list == "Groups":
		// A group is judged as a whole, whichever topics its entry names.
		return true
	case entry.Kind() != reflect.Struct || !entry.FieldByName("Topics").IsValid() || entry.FieldByName("Topics").Len() == 0:
		// The entry has no topics of its own to judge.
		return true
	case !answers.IsValid(): // AlterReplicaLogDirs is asked by directory, and answered by topic
		return s.sift(entry, a) > 0
	}
	inner := blank(answers)
	identify(entry, inner)
	left := s.sift(entry, inner)
	if inner.FieldByName("Topics").Len() > 0 {
		answers.Set(reflect.Append(answers, inner))
	}
	return left > 0
}

// blank returns a new entry for a list, with Kafka's defaults.
func blank(list reflect.Value) reflect.Value {
	p := reflect.New(list.Type().Elem())
	p.Interface().(interface{ Default() }).Default()
	return p.Elem()
}

func answerTo(entry, answers reflect.Value, no *refusal) reflect.Value {
	a := blank(answers)
	echo(entry, a, no)
	return a
}

// identify copies the fields by which a client finds the answer a to its question q, which may be a bare name or number.
func identify(q, a reflect.Value) {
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

// assign bridges the difference between a string that may be null and one that may not.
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

// echo makes a refuse all that q asks, at every level that has an error code.
func echo(q, a reflect.Value, no *refusal) {
	identify(q, a)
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
		f.SetBytes([]byte{}) // as from a broker; some clients can't read null
	}
	if q.Kind() != reflect.Struct {
		return
	}
	for _, list := range lists() {
		entries := q.FieldByName(list)
		answers := a.FieldByName(list)
		if entries.Kind() != reflect.Slice || answers.Kind() != reflect.Slice {
			continue
		}
		for i := range entries.Len() {
			answers.Set(reflect.Append(answers, answerTo(entries.Index(i), answers, no)))
		}
	}
}

// merge adds the entries of the answer own to the broker's. A producer or a transaction that both have stays one entry.
func merge(own, all reflect.Value) {
	for _, list := range lists() {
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
				merge(entry, to.Index(k))
			} else {
				to.Set(reflect.Append(to, entry))
			}
		}
	}
}
