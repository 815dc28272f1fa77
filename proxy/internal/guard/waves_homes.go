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

// While mirrors of one source are apart, each cluster has copies or leftovers of what lives on the other one. The brokers
// would accept a change of those, and it would be lost. So a front refuses it, on whichever side it is.

// Housed is an [Exchange] of a front that may have siblings.
type Housed interface {
	Exchange
	// Homes returns nil unless the front is apart from a sibling. side is the one that the connection leads to.
	Homes() (_ waves.Homes, side epoch.Side)
	// Joined reports whether the connection has been let into a group before.
	Joined(group string) bool
	// Written returns the connection's memory of topic ids.
	Written() *Written
	// Aside runs work off the event loop, and then calls then on it.
	Aside(work func(context.Context), then func())
	// RefusedFromAfar hears why a request was refused.
	RefusedFromAfar(why string)
}

// NeedsHomes reports whether the guard must see a request of an API on a side, while mirrors are apart.
func NeedsHomes(key int16, side epoch.Side) bool {
	api, _ := protocol.LookupAPI(key)
	return api.Apart > protocol.ApartUse && (api.Apart != protocol.ApartCopy || side == epoch.SideSource)
}

// located is an exchange for which the homes of the request's groups are known. A nil one refuses nothing.
type located struct {
	Housed
	homes  waves.Homes
	side   epoch.Side
	asks   bool // the request changes nothing
	groups map[string]*refusal
	topics map[string]*refusal // those that it has tried to claim

	validation bool // it is a CreateTopics that creates nothing
}

// locate calls then with an exchange that knows what the request may not change, or not ask about.
func locate(x Exchange, req kmsg.Request, then func(Exchange)) {
	l := &located{groups: map[string]*refusal{}, topics: map[string]*refusal{}}
	l.Housed, _ = x.(Housed)
	if l.Housed != nil {
		l.homes, l.side = l.Homes()
	}
	if l.homes == nil || !NeedsHomes(req.Key(), l.side) {
		then(x)
		return
	}
	api, _ := protocol.LookupAPI(req.Key())
	l.asks = api.Apart == protocol.ApartCopy || api.Apart == protocol.ApartHome
	var unsure, deleted []string
	for _, group := range judgedGroups(req) {
		if home, sure := l.homes.Group(group); sure {
			l.groups[group] = l.ofHome(home, "group", group)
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
	// The broker closes a connection that has not logged in, so such a client can't have Lockstep ask the source.
	virtual.SendRequest(x, &kmsg.MetadataRequest{Version: createsOnRequest, Topics: []kmsg.MetadataRequestTopic{}}, func(*kmsg.MetadataResponse) {
		l.find(unsure, deleted, func() { then(l) })
	})
}

// find asks the source about groups that may live there, and about those that are to be deleted there.
func (l *located) find(unsure, deleted []string, then func()) {
	var found map[string]waves.Home
	var anchors map[string]string
	var err error
	l.Aside(func(ctx context.Context) {
		if len(unsure) > 0 {
			found, err = l.homes.Find(ctx, unsure)
		} else {
			anchors, err = l.homes.Anchors(ctx, deleted)
		}
	}, func() {
		for _, group := range slices.Concat(unsure, deleted) {
			home, told := found[group]
			l.groups[group] = l.ofHome(home, "group", group)
			switch {
			case anchors[group] != "":
				why := fmt.Sprintf("the group %.*q has offsets in the topic %q, which has moved to the destination, "+
					"so it can be deleted once it has moved too",
					maxName, group, anchors[group])
				l.groups[group] = fromAfar(kerr.GroupAuthorizationFailed, subject{"group", group}, why)
			case err != nil && !told:
				l.groups[group] = fromAfar(kerr.CoordinatorLoadInProgress, subject{"group", group},
					fmt.Sprintf("the source does not say what it has of the group %.*q: %v", maxName, group, err))
			}
		}
		then()
	})
}

// judgedGroups returns the groups that a request changes from outside, or asks about. A member's commit belongs to the cluster that it has joined.
func judgedGroups(req kmsg.Request) (groups []string) {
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
	if group := subjectGroup(req); group != "" {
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

func subjectGroup(req kmsg.Request) string { return groupOf(reflect.ValueOf(req).Elem()) }

// ofHome returns the refusal for a topic or a group, or nil if the request may pass. home says on which cluster it lives, and whether a
// switch is moving it. The other cluster has at most a copy, whose changes would be lost.
func (l *located) ofHome(home waves.Home, kind, name string) *refusal {
	if !home.Away(l.side) {
		// It is on the client's cluster, and no other mirror's switch is taking it away.
		return nil
	}
	if l.asks && !home.Elsewhere(l.side) {
		// It is being moved, but still lives here. The request only asks, so the broker's response is still true.
		return nil
	}

	later := kerr.RequestTimedOut
	never := kerr.PolicyViolation
	verb := "change"
	if l.asks {
		never = kerr.TopicAuthorizationFailed
		verb = "ask about"
	}
	if kind == "group" {
		later = kerr.CoordinatorLoadInProgress
		never = kerr.GroupAuthorizationFailed
	}
	what := subject{kind, name}
	if home.Moving {
		return fromAfar(later, what,
			fmt.Sprintf("no client can %s %v while those of mirror %s are being switched", verb, what, home.Mirror))
	}
	no := fromAfar(never, what,
		fmt.Sprintf("%v lives on the %v with mirror %s, so only a client there can %s it", what, home.Side, home.Mirror, verb))
	no.stray = !l.asks // a console asks about everything all day
	return no
}

func fromAfar(err *kerr.Error, about subject, why string) *refusal {
	return &refusal{code: err.Code, why: why, about: about, afar: true}
}

// said tells the log and the status of a refusal that the client gets.
func (l *located) said(no *refusal) *refusal {
	if no != nil && no.afar {
		l.RefusedFromAfar(no.why)
		if no.stray {
			virtual.ReportRefusal(l.Housed, no.about.String())
		}
	}
	return no
}

func (l *located) topic(name string, id [16]byte) *refusal {
	switch {
	case l == nil:
		return nil
	case l.Header().Key == kmsg.CreateTopics.Int16():
		return l.creation(name)
	case name == "":
		name = l.homes.Name(id)
	}
	no := cmp.Or(l.topics[name], l.ofHome(l.homes.Topic(name, id), "topic", name))
	if l.Header().Key == protocol.KeyAddPartitionsToTxn { // its marker would be written into the copy
		return no.as(unlessPassing(no, kerr.ConcurrentTransactions))
	}
	return no
}

// unlessPassing returns the error for a topic in a request of a transaction or a group, which know no other lasting one.
func unlessPassing(no *refusal, passing *kerr.Error) *kerr.Error {
	if no != nil && no.code == kerr.RequestTimedOut.Code {
		return passing
	}
	return kerr.TopicAuthorizationFailed
}

// freezes reports whether a request changes a group's offsets on the source from outside. Those in moved topics are the destination's
// by then, so they stay as they are until the group has followed.
func (l *located) freezes(req kmsg.Request) bool {
	return l != nil && l.side == epoch.SideSource && len(judgedGroups(req)) > 0
}

func (l *located) offsetsIn(name string, id [16]byte) *refusal {
	no := l.topic(name, id)
	return no.as(unlessPassing(no, kerr.CoordinatorLoadInProgress))
}

func (l *located) group(name string) *refusal {
	if l == nil {
		return nil
	}
	return l.groups[name]
}
