package guard

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// While only some mirrors or waves of a source have moved, each topic and group lives on one cluster, its home. The other cluster may have
// a copy or a leftover of it. The brokers would accept a change to the copy, but the change would be lost. So fronts refuse such changes,
// on either cluster.

// WaveExchange is a client request (an [Exchange]) at a front whose source may have other mirrors or waves. It adds the methods that the
// guard needs to refuse requests for topics and groups that live on the other cluster.
type WaveExchange interface {
	Exchange
	// Homes returns an index that says on which cluster each topic and group lives. The index is nil unless another mirror or wave of the
	// same source may have its clients on the other cluster. side is the cluster that the connection leads to.
	Homes() (_ waves.Homes, side epoch.Side)
	// Joined reports whether the client has already been accepted into the group on this connection.
	Joined(group string) bool
	// TopicNames returns the connection's cache of topic names by id.
	TopicNames() *TopicNameCache
	// RunOffLoop runs its first argument on another goroutine, and afterwards its second argument on the event loop.
	RunOffLoop(work func(context.Context), then func())
	// LogHomeRefusal logs why a request for a topic or group of the other cluster was refused.
	LogHomeRefusal(why string)
}

// NeedsHomes reports whether requests of this API must be checked for topics and groups that live on the other cluster. side is the
// client's cluster. The check applies only while some clients of a source have moved to the destination and others have not.
func NeedsHomes(key int16, side epoch.Side) bool {
	api, _ := protocol.LookupAPI(key)
	return api.Apart > protocol.ApartUse && (api.Apart != protocol.ApartCopy || side == epoch.SideSource)
}

// homeChecker wraps one client request while the waves of a source are on different clusters. It refuses the request's topics and groups
// that live on the other cluster. A nil homeChecker refuses nothing. resolveHomes creates the homeChecker, and looks up in advance where
// the request's groups live.
type homeChecker struct {
	WaveExchange
	homes    waves.Homes
	side     epoch.Side
	readOnly bool // the request changes nothing
	groups   map[string]*refusal
	// the refusal, or nil, for each topic that this request has tried to reserve for the client's cluster
	topics map[string]*refusal

	validateOnly bool // the request is a CreateTopics with ValidateOnly
}

// resolveHomes prepares the check that refuses topics and groups which live on the other cluster, while clients use both clusters. It looks
// up the cluster of each group in the request. It passes the callback a wrapper of x that makes the check, or x itself if the request needs
// no check.
func resolveHomes(x Exchange, req kmsg.Request, then func(Exchange)) {
	l := &homeChecker{groups: map[string]*refusal{}, topics: map[string]*refusal{}}
	l.WaveExchange, _ = x.(WaveExchange)
	if l.WaveExchange != nil {
		l.homes, l.side = l.Homes()
	}
	if l.homes == nil || !NeedsHomes(req.Key(), l.side) {
		then(x)
		return
	}
	api, _ := protocol.LookupAPI(req.Key())
	l.readOnly = api.Apart == protocol.ApartCopy || api.Apart == protocol.ApartHome
	var unsure, deleted []string
	for _, group := range groupsToCheck(req) {
		if home, sure := l.homes.Group(group); sure {
			l.groups[group] = l.checkHome(home, "group", group)
		} else if !l.Joined(group) {
			unsure = append(unsure, group)
		}
		if _, deletes := req.(*kmsg.DeleteGroupsRequest); deletes && l.side == epoch.SideSource && l.groups[group] == nil {
			deleted = append(deleted, group)
		}
	}
	if len(unsure)+len(deleted) == 0 {
		then(l)
		return
	}
	// Send an empty Metadata request first. The broker closes a connection that has not logged in, so an unauthenticated client can't make
	// Lockstep query the source.
	virtual.SendRequest(x, &kmsg.MetadataRequest{
		Version: autoCreateFlagVersion,
		Topics:  []kmsg.MetadataRequestTopic{},
	}, func(*kmsg.MetadataResponse) {
		l.querySource(unsure, deleted, func() { then(l) })
	})
}

// querySource queries the source to decide whether a client's request may use some groups. unsure lists the groups whose cluster is not
// known yet. deleted lists the groups that the client wants to delete on the source. For each group, querySource stores an error in
// l.groups, or nil if the request may use the group. Finally it runs the callback.
func (l *homeChecker) querySource(unsure, deleted []string, then func()) {
	var found map[string]waves.Home
	var anchors map[string]string
	var err error
	l.RunOffLoop(func(ctx context.Context) {
		if len(unsure) > 0 {
			found, err = l.homes.Find(ctx, unsure)
		} else {
			anchors, err = l.homes.Anchors(ctx, deleted)
		}
	}, func() {
		for _, group := range slices.Concat(unsure, deleted) {
			home, known := found[group]
			l.groups[group] = l.checkHome(home, "group", group)
			switch {
			case anchors[group] != "":
				why := fmt.Sprintf("the group %.*q has offsets in the topic %q, which has moved to the destination, "+
					"so it can be deleted once it has moved too",
					maxName, group, anchors[group])
				l.groups[group] = homeRefusal(kerr.GroupAuthorizationFailed, resourceRef{"group", group}, why)
			case err != nil && !known:
				l.groups[group] = homeRefusal(kerr.CoordinatorLoadInProgress, resourceRef{"group", group},
					fmt.Sprintf("the source does not say what it has of the group %.*q: %v", maxName, group, err))
			}
		}
		then()
	})
}

// groupsToCheck returns the groups of a request that must live on the client's cluster. These are the groups that the request reads, or
// that it changes without coming from a member, as an admin tool's request does. A member's offset commit is exempt, because the commit
// belongs on the cluster where the member has joined.
func groupsToCheck(req kmsg.Request) (groups []string) {
	switch q := req.(type) {
	case *kmsg.OffsetCommitRequest:
		if q.Generation >= 0 {
			return nil
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		for _, r := range q.Resources {
			if r.ResourceType == kmsg.ConfigResourceTypeGroupConfig {
				groups = append(groups, r.ResourceName)
			}
		}
	}
	if group := requestGroup(req); group != "" {
		return []string{group}
	}
	for _, list := range []string{"Groups", "GroupIDs"} {
		if entries := reflect.ValueOf(req).Elem().FieldByName(list); entries.IsValid() {
			for _, entry := range entries.Seq2() {
				groups = append(groups, groupOf(entry))
			}
		}
	}
	return groups
}

func requestGroup(req kmsg.Request) string { return groupOf(reflect.ValueOf(req).Elem()) }

// checkHome returns the refusal for a topic or a group, or nil if the request may pass. home says on which cluster the topic or group
// lives, and whether a switch is moving it. The other cluster has at most a copy, and changes to a copy would be lost.
func (l *homeChecker) checkHome(home waves.Home, kind, name string) *refusal {
	if !home.Away(l.side) {
		// The topic or group lives on the client's cluster, and no switch of another mirror or wave is moving it away.
		return nil
	}
	if l.readOnly && !home.Elsewhere(l.side) {
		// The topic or group is being moved, but still lives on the client's cluster. The request only reads, so the broker's response is
		// still true.
		return nil
	}

	later := kerr.RequestTimedOut
	never := kerr.PolicyViolation
	verb := "change"
	if l.readOnly {
		never = kerr.TopicAuthorizationFailed
		verb = "ask about"
	}
	if kind == "group" {
		later = kerr.CoordinatorLoadInProgress
		never = kerr.GroupAuthorizationFailed
	}
	what := resourceRef{kind, name}
	if home.Moving {
		return homeRefusal(later, what,
			fmt.Sprintf("no client can %s %v while those of mirror %s are being switched", verb, what, home.Mirror))
	}
	no := homeRefusal(never, what,
		fmt.Sprintf("%v lives on the %v with mirror %s, so only a client there can %s it", what, home.Side, home.Mirror, verb))
	// a read-only request doesn't show that the client uses the wrong cluster, because admin consoles query everything all the time
	no.wrongCluster = !l.readOnly
	return no
}

func homeRefusal(err *kerr.Error, about resourceRef, why string) *refusal {
	return &refusal{code: err.Code, why: why, about: about, byHome: true}
}

// report logs the given refusal if its cause is the location of a topic or group. If the refusal shows that the client uses the wrong
// cluster, the client is also listed in `lockstep status`. The refusal is returned unchanged.
func (l *homeChecker) report(no *refusal) *refusal {
	if no != nil && no.byHome {
		l.LogHomeRefusal(no.why)
		if no.wrongCluster {
			virtual.ReportRefusal(l.WaveExchange, no.about.String())
		}
	}
	return no
}

func (l *homeChecker) checkTopic(name string, id [16]byte) *refusal {
	switch {
	case l == nil:
		return nil
	case l.Header().Key == kmsg.CreateTopics.Int16():
		return l.checkCreation(name)
	case name == "":
		name = l.homes.Name(id)
	}
	no := cmp.Or(l.topics[name], l.checkHome(l.homes.Topic(name, id), "topic", name))
	if l.Header().Key == protocol.KeyAddPartitionsToTxn {
		// Adding a topic to a transaction is refused like a write, because the transaction's marker would be written into the copy. But
		// this API needs its own error codes.
		return no.withError(retriableOrDenied(no, kerr.ConcurrentTransactions))
	}
	return no
}

// retriableOrDenied chooses the error code with which a front refuses a topic in a request about a transaction or a group. For a temporary
// refusal, it returns its second argument. Otherwise it returns TOPIC_AUTHORIZATION_FAILED, because these APIs have no other permanent
// error for a topic.
func retriableOrDenied(no *refusal, retriable *kerr.Error) *kerr.Error {
	if no != nil && no.code == kerr.RequestTimedOut.Code {
		return retriable
	}
	return kerr.TopicAuthorizationFailed
}

// altersSourceOffsets reports whether a non-member, such as an admin tool, changes a group's offsets on the source with this request. The
// topics of such a request must be checked. Once a topic has moved to the destination, the group's offsets for that topic must not change
// on the source until the group has moved too.
func (l *homeChecker) altersSourceOffsets(req kmsg.Request) bool {
	return l != nil && l.side == epoch.SideSource && len(groupsToCheck(req)) > 0
}

func (l *homeChecker) checkOffsetsTopic(name string, id [16]byte) *refusal {
	no := l.checkTopic(name, id)
	return no.withError(retriableOrDenied(no, kerr.CoordinatorLoadInProgress))
}

func (l *homeChecker) checkGroup(name string) *refusal {
	if l == nil {
		return nil
	}
	return l.groups[name]
}
