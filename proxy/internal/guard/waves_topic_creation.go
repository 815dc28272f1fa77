package guard

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// filterMetadata keeps a Metadata request from auto-creating two kinds of topics: Lockstep's own topics, which would get the brokers'
// defaults, and topics that are to live on the other cluster.
func filterMetadata(x Exchange, q *kmsg.MetadataRequest) {
	hc, _ := x.(*homeChecker)
	lookup := kmsg.NewPtrMetadataRequest()
	lookup.Version = max(q.Version, autoCreateFlagVersion)
	lookup.AllowAutoTopicCreation = false
	for _, t := range q.Topics {
		if t.Topic != nil && (ledger.IsLockstepTopic(*t.Topic) || hc.mayLiveElsewhere(*t.Topic)) {
			lookup.Topics = append(lookup.Topics, kmsg.MetadataRequestTopic{Topic: t.Topic})
		}
	}
	forbidsCreation := q.Version >= autoCreateFlagVersion && !q.AllowAutoTopicCreation
	if len(lookup.Topics) == 0 || forbidsCreation {
		// The request passes unchanged, because it can't create topics, or lists only topics that may be created on this cluster.
		x.Admit(nil, nil)
		return
	}
	virtual.SendRequest(x, lookup, func(r *kmsg.MetadataResponse) {
		absent := map[string]bool{}
		create := &kmsg.CreateTopicsRequest{TimeoutMillis: 5000}
		for _, t := range r.Topics {
			if t.Topic != nil && t.ErrorCode == kerr.UnknownTopicOrPartition.Code {
				absent[*t.Topic] = true
				create.Topics = append(create.Topics, kmsg.CreateTopicsRequestTopic{
					Topic:             *t.Topic,
					NumPartitions:     1,
					ReplicationFactor: -1,
				})
			}
		}
		_, newest, _ := x.UpstreamVersion(create.Key())
		create.Version = min(newest, create.MaxVersion())
		hc.claimNewTopics(create, true, func() {
			(&requestFilter{topic: func(name string, _ [16]byte) *refusal {
				if absent[name] && (ledger.IsLockstepTopic(name) || hc.mayLiveElsewhere(name)) {
					// no warning is logged, because the request may come from a mere consumer
					return &refusal{code: kerr.UnknownTopicOrPartition.Code}
				}
				return nil
			}}).apply(x, q)
		})
	})
}

// mayLiveElsewhere reports whether the client's cluster must not auto-create a topic, because the topic's name may be reserved for the
// other cluster. While clients use both clusters, a new topic's name is first reserved for its creator's cluster, so that only one cluster
// gets the topic (W40). The result is false for a mirrored topic that both clusters already have.
func (l *homeChecker) mayLiveElsewhere(name string) bool {
	if l == nil {
		return false
	}
	if no, claimed := l.topics[name]; claimed {
		return no != nil
	}
	home, sure := l.homes.Birthplace(name)
	if !sure {
		// The name is not reserved for either cluster yet, so a client of the other cluster may be creating the topic right now.
		return true
	}
	// Away means that the topic belongs on the other cluster, or is being moved. Copied means that both clusters have it already.
	return home.Away(l.side) && !home.Copied
}

// claimNewTopics keeps a new topic from being created on both clusters while waves of clients use both. It reserves the names in a
// CreateTopics request for the client's cluster, and afterwards runs the callback. It skips names that already belong to a cluster.
//
// The broker validates the creation first, so only a client with the right to create a topic can reserve its name. autoCreate says that the
// client has only named the topics in a Metadata request.
func (l *homeChecker) claimNewTopics(q *kmsg.CreateTopicsRequest, autoCreate bool, then func()) {
	if l == nil {
		then()
		return
	}
	l.validateOnly = q.ValidateOnly
	try := *q
	try.Version = max(q.Version, validateOnlyVersion)
	try.ValidateOnly = true
	try.Topics = slices.DeleteFunc(slices.Clone(q.Topics), func(t kmsg.CreateTopicsRequestTopic) bool {
		_, sure := l.homes.Birthplace(t.Topic)
		return sure
	})
	if len(try.Topics) == 0 || q.ValidateOnly {
		then()
		return
	}
	virtual.SendRequest(l, &try, func(r *kmsg.CreateTopicsResponse) {
		var valid []string
		for _, t := range r.Topics {
			switch {
			case autoCreate && (t.ErrorCode == kerr.TopicAuthorizationFailed.Code || t.ErrorCode == kerr.InvalidTopicException.Code):
				l.topics[t.Topic] = nil // the broker will refuse the topic itself, in its Metadata response
			case autoCreate, t.ErrorCode == 0:
				// Reserve the name if the validation has passed. For auto-creation, ignore all remaining errors, such as NOT_CONTROLLER or
				// an invalid replication factor. Any broker can auto-create a topic, and uses its own defaults for it.
				valid = append(valid, t.Topic)
			default:
				// Return the validation's error. If the real request were forwarded, it could create the topic although the name is not
				// reserved for this cluster.
				l.topics[t.Topic] = brokerRefusal(t.ErrorCode, t.ErrorMessage)
			}
		}
		l.claimTopics(valid, autoCreate, then)
	})
}

// claimTopics tries to reserve the topics' names for the client's cluster, so that clients of the other cluster can't create the same
// topics. It stores each topic's outcome in l.topics, and afterwards runs the callback.
func (l *homeChecker) claimTopics(topics []string, autoCreate bool, then func()) {
	if len(topics) == 0 {
		then()
		return
	}
	var homes map[string]waves.Home
	var err error
	l.RunOffLoop(func(ctx context.Context) { homes, err = l.homes.Claim(ctx, l.side, topics, autoCreate) }, func() {
		for _, name := range topics {
			switch home, decided := homes[name]; {
			case !decided:
				l.topics[name] = undecidedRefusal(name, err)
			case home.Elsewhere(l.side) && l.Header().Key == kmsg.CreateTopics.Int16() && l.side == epoch.SideDestination:
				l.topics[name] = homeRefusal(kerr.TopicAlreadyExists, resourceRef{"topic", name},
					fmt.Sprintf("the topic %q exists on the source, and is about to be mirrored", name))
			default:
				l.topics[name] = l.checkHome(home, "topic", name)
			}
		}
		then()
	})
}

func undecidedRefusal(topic string, why error) *refusal {
	return homeRefusal(kerr.RequestTimedOut, resourceRef{"topic", topic},
		fmt.Sprintf("the topic %q can't be given a home now: %v", topic, why))
}

// validateOnlyVersion is the first version of CreateTopics with ValidateOnly.
const validateOnlyVersion = 1

// checkCreation returns the refusal for a topic of a CreateTopics request, or nil.
func (l *homeChecker) checkCreation(name string) *refusal {
	if no, claimed := l.topics[name]; claimed {
		return no
	}
	home, sure := l.homes.Birthplace(name)
	if home.Copied && l.side == epoch.SideDestination {
		// Let the broker respond. Many applications create their topics at each start, and expect TOPIC_ALREADY_EXISTS.
		return nil
	}
	switch {
	case sure:
		return l.checkHome(home, "topic", name)
	case l.validateOnly:
		return nil
	}
	return undecidedRefusal(name, errors.New("a wave has just been switched"))
}
