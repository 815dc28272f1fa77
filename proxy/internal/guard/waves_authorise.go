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

// A front refuses requests for a topic or group that lives on the other cluster. Such a refusal reveals a mirror's name, and makes the
// client appear in `lockstep status`. So the front first queries the client's rights at the broker. If the client has not logged in, the
// broker closes the connection. If the client is not authorised for the topic or group, it gets only the broker's authorisation error.

// resourceRef identifies a topic or group that the guard refuses to a client because of waves. The guard checks the client's rights on this
// resource before it reveals the reason. In any other refusal, the resourceRef is zero.
type resourceRef struct{ kind, name string }

func (s resourceRef) String() string {
	return fmt.Sprintf("the %s %s", s.kind, problem.Name(s.name, maxName))
}

// authoriseRefusals is called before Lockstep refuses topics or groups to a client. It checks at the broker whether the client is
// authorised for them, and passes a function to the callback. That function turns a refusal into the broker's authorisation error if the
// client is not authorised.
func authoriseRefusals(x Exchange, req kmsg.Request, refusals []*refusal, then func(replace func(*refusal) *refusal)) {
	v := &rightsCheck{x: x, req: req, denied: map[resourceRef]*kerr.Error{}}
	names := map[string]map[string]bool{"topic": {}, "group": {}}
	for _, no := range refusals {
		if no != nil && no.about.kind != "" {
			names[no.about.kind][no.about.name] = true
		}
	}
	v.checkGroups(slices.Sorted(maps.Keys(names["group"])), func() {
		v.checkTopics(slices.Sorted(maps.Keys(names["topic"])), func() { then(v.replace) })
	})
}

// rightsCheck checks at the broker whether a client is authorised for the topics and groups that a front is about to refuse. An
// unauthorised client gets the broker's authorisation error instead, and so learns nothing about mirrors or waves.
type rightsCheck struct {
	x      Exchange
	req    kmsg.Request
	denied map[resourceRef]*kerr.Error
}

func (v *rightsCheck) replace(no *refusal) *refusal {
	if no != nil && v.denied[no.about] != nil {
		return brokerRefusal(v.denied[no.about].Code, nil)
	}
	return no
}

// checkGroups checks the client's right to describe the groups. Any broker can be used, because a broker checks this right before it checks
// whether it is the group's coordinator.
func (v *rightsCheck) checkGroups(names []string, then func()) {
	if len(names) == 0 {
		then()
		return
	}
	q := &kmsg.DescribeGroupsRequest{Groups: names}
	q.Version, _, _ = v.x.UpstreamVersion(q.Key())
	virtual.SendRequest(v.x, q, func(r *kmsg.DescribeGroupsResponse) {
		for _, g := range r.Groups {
			if g.ErrorCode == kerr.GroupAuthorizationFailed.Code {
				v.denied[resourceRef{"group", g.Group}] = kerr.GroupAuthorizationFailed
			}
		}
		then()
	})
}

// checkTopics checks the client's rights on the topics. If the client's request supports ValidateOnly, checkTopics sends the broker a copy
// with that option. Otherwise it reads the rights from a Metadata response. Metadata is the second choice, because it needs the right to
// describe a topic. A client can lack that right and still be allowed to create or configure the topic.
func (v *rightsCheck) checkTopics(names []string, then func()) {
	if len(names) == 0 {
		then()
		return
	}
	if try := dryRun(v.req); try != nil {
		virtual.SendRequest(v.x, try, func(r kmsg.Response) {
			v.readDryRun(reflect.ValueOf(r).Elem())
			then()
		})
		return
	}
	var refs []topicRef
	for _, name := range names {
		refs = append(refs, topicRef{name: name})
	}
	describeTopics(v.x, refs, func(found map[topicRef]topicRights) {
		for ref, t := range found {
			if t.denies(requiredOperation(v.req.Key())) {
				v.denied[resourceRef{"topic", ref.name}] = kerr.TopicAuthorizationFailed
			}
		}
		v.checkTransaction(names, then)
	})
}

// checkTransaction checks the client's right to the transactional id of an AddPartitionsToTxn request. As at a broker, this error takes
// precedence over missing rights on the topics.
func (v *rightsCheck) checkTransaction(topics []string, then func()) {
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
				v.denied[resourceRef{"topic", name}] = kerr.TransactionalIDAuthorizationFailed
			}
		}
		then()
	})
}

// readDryRun reads the response to a request that was sent with ValidateOnly to test the client's rights. It remembers the topics that have
// an authorisation error.
func (v *rightsCheck) readDryRun(a reflect.Value) {
	entries := a.FieldByName("Topics")
	if !entries.IsValid() {
		entries = a.FieldByName("Resources")
	}
	for _, entry := range entries.Seq2() {
		if hasError(entry, kerr.TopicAuthorizationFailed) {
			v.denied[resourceRef{"topic", stringField(entry, "Topic") + stringField(entry, "ResourceName")}] = kerr.TopicAuthorizationFailed
		}
	}
}

// dryRun returns a copy of req with ValidateOnly set, which needs the same rights as req and changes nothing. It returns nil if the API has
// no such option.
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
		try.SetVersion(max(req.GetVersion(), validateOnlyVersion))
	}
	return try
}

// requiredOperation returns the ACL operation that an API requires on a topic. It covers only APIs without a dry run.
func requiredOperation(key int16) kmsg.ACLOperation {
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
