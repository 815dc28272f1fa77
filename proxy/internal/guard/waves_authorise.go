package guard

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// A refusal that comes from the waves names a mirror, and puts the client into the status. So the broker has the first word: it closes
// a connection that has not logged in, and a client without the right gets the broker's error and nothing else.

// subject is the topic or the group that such a refusal is about. It is zero for any other refusal.
type subject struct{ kind, name string }

func (s subject) String() string {
	return fmt.Sprintf("the %s %s", s.kind, problem.Name(s.name, maxName))
}

// vet asks the broker about the subjects of some refusals, and calls then with the function that puts its errors in their place.
func vet(x Exchange, req kmsg.Request, refusals []*refusal, then func(vetted func(*refusal) *refusal)) {
	v := &vetting{x: x, req: req, denied: map[subject]*kerr.Error{}}
	names := map[string]map[string]bool{"topic": {}, "group": {}}
	for _, no := range refusals {
		if no != nil && no.about.kind != "" {
			names[no.about.kind][no.about.name] = true
		}
	}
	v.groups(slices.Sorted(maps.Keys(names["group"])), func() {
		v.topics(slices.Sorted(maps.Keys(names["topic"])), func() { then(v.vetted) })
	})
}

type vetting struct {
	x      Exchange
	req    kmsg.Request
	denied map[subject]*kerr.Error
}

func (v *vetting) vetted(no *refusal) *refusal {
	if no != nil && v.denied[no.about] != nil {
		return likeBroker(v.denied[no.about].Code, nil)
	}
	return no
}

// groups asks for the right to describe them. A broker checks that before it knows whether it is their coordinator.
func (v *vetting) groups(names []string, then func()) {
	if len(names) == 0 {
		then()
		return
	}
	q := &kmsg.DescribeGroupsRequest{Groups: names}
	q.Version, _, _ = v.x.UpstreamVersion(q.Key())
	virtual.SendRequest(v.x, q, func(r *kmsg.DescribeGroupsResponse) {
		for _, g := range r.Groups {
			if g.ErrorCode == kerr.GroupAuthorizationFailed.Code {
				v.denied[subject{"group", g.Group}] = kerr.GroupAuthorizationFailed
			}
		}
		then()
	})
}

// topics prefers a dry run, because the rights to create and to configure don't include the one that Metadata needs.
func (v *vetting) topics(names []string, then func()) {
	if len(names) == 0 {
		then()
		return
	}
	if try := dryRun(v.req); try != nil {
		virtual.SendRequest(v.x, try, func(r kmsg.Response) {
			v.heed(reflect.ValueOf(r).Elem())
			then()
		})
		return
	}
	var refs []topicRef
	for _, name := range names {
		refs = append(refs, topicRef{name: name})
	}
	describe(v.x, refs, func(found map[topicRef]described) {
		for ref, t := range found {
			if t.denies(needs(v.req.Key())) {
				v.denied[subject{"topic", ref.name}] = kerr.TopicAuthorizationFailed
			}
		}
		v.transaction(names, then)
	})
}

// transaction lets a missing right on the transactional id come before those on the topics, as a broker does.
func (v *vetting) transaction(topics []string, then func()) {
	q, ok := v.req.(*kmsg.AddPartitionsToTxnRequest)
	if !ok {
		then()
		return
	}
	const withType, ofTransaction = 1, 1
	find := &kmsg.FindCoordinatorRequest{Version: withType, CoordinatorType: ofTransaction, CoordinatorKey: q.TransactionalID}
	virtual.SendRequest(v.x, find, func(r *kmsg.FindCoordinatorResponse) {
		for _, name := range topics {
			if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
				v.denied[subject{"topic", name}] = kerr.TransactionalIDAuthorizationFailed
			}
		}
		then()
	})
}

// heed takes the missing rights from the answer to a dry run.
func (v *vetting) heed(a reflect.Value) {
	entries := a.FieldByName("Topics")
	if !entries.IsValid() {
		entries = a.FieldByName("Resources")
	}
	for _, entry := range entries.Seq2() {
		if denies(entry, kerr.TopicAuthorizationFailed) {
			v.denied[subject{"topic", text(entry, "Topic") + text(entry, "ResourceName")}] = kerr.TopicAuthorizationFailed
		}
	}
}

// dryRun returns a form of a request that is authorised like it and changes nothing, or nil.
func dryRun(req kmsg.Request) kmsg.Request {
	q := reflect.ValueOf(req).Elem()
	if !q.FieldByName("ValidateOnly").IsValid() {
		return nil
	}
	try := kmsg.RequestForKey(req.Key())
	to := reflect.ValueOf(try).Elem()
	to.Set(q)
	to.FieldByName("ValidateOnly").SetBool(true)
	if req.Key() == kmsg.CreateTopics.Int16() {
		try.SetVersion(max(req.GetVersion(), validates))
	}
	return try
}

// needs returns the right on a topic that an API without a dry run needs.
func needs(key int16) kmsg.ACLOperation {
	switch kmsg.Key(key) {
	case kmsg.AddPartitionsToTxn:
		return kmsg.ACLOperationWrite
	case kmsg.DeleteTopics, kmsg.DeleteRecords:
		return kmsg.ACLOperationDelete
	case kmsg.Fetch, kmsg.ShareFetch, kmsg.DescribeProducers,
		kmsg.OffsetCommit, kmsg.OffsetDelete, kmsg.AlterShareGroupOffsets, kmsg.DeleteShareGroupOffsets:
		return kmsg.ACLOperationRead
	}
	return kmsg.ACLOperationDescribe
}
