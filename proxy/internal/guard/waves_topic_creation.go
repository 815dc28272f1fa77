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

// createsNone keeps a Metadata request from creating one of Lockstep's topics with the brokers' defaults, or a topic that is to
// live on the other cluster.
func createsNone(x Exchange, q *kmsg.MetadataRequest) {
	far, _ := x.(*located)
	look := kmsg.NewPtrMetadataRequest()
	look.Version = max(q.Version, createsOnRequest)
	look.AllowAutoTopicCreation = false
	for _, t := range q.Topics {
		if t.Topic != nil && (ledger.IsLockstepTopic(*t.Topic) || far.mayLiveAfar(*t.Topic)) {
			look.Topics = append(look.Topics, kmsg.MetadataRequestTopic{Topic: t.Topic})
		}
	}
	forbidsCreation := q.Version >= createsOnRequest && !q.AllowAutoTopicCreation
	if len(look.Topics) == 0 || forbidsCreation {
		// The request names no topic that must not be created here, or can't create any. So it passes unchanged.
		x.Admit(nil, nil)
		return
	}
	virtual.SendRequest(x, look, func(r *kmsg.MetadataResponse) {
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
		far.claim(create, true, func() {
			(&sifter{topic: func(name string, _ [16]byte) *refusal {
				if absent[name] && (ledger.IsLockstepTopic(name) || far.mayLiveAfar(name)) {
					return &refusal{code: kerr.UnknownTopicOrPartition.Code} // a reader may have asked, so that is worth no warning
				}
				return nil
			}}).refuse(x, q)
		})
	})
}

// mayLiveAfar reports whether a topic without a copy may belong on the other cluster, so that this one must not create it. While
// clients use both clusters, the creator of a new topic first claims its name, so that only one cluster gets the topic (W40).
func (l *located) mayLiveAfar(name string) bool {
	if l == nil {
		return false
	}
	if no, claimed := l.topics[name]; claimed {
		return no != nil
	}
	home, sure := l.homes.Birthplace(name)
	if !sure {
		// Nobody has claimed the name yet, so a client of the other cluster may be creating the topic right now.
		return true
	}
	// Away means that the topic belongs on the other cluster, or is being moved. Copied means that both clusters have it already.
	return home.Away(l.side) && !home.Copied
}

// claim claims the topics that need it, and then calls then. The broker validates the creation first, so only a client with the
// right to create a topic decides where it lives.
func (l *located) claim(q *kmsg.CreateTopicsRequest, unasked bool, then func()) {
	if l == nil {
		then()
		return
	}
	l.validation = q.ValidateOnly
	try := *q
	try.Version = max(q.Version, validates)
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
			case unasked && (t.ErrorCode == kerr.TopicAuthorizationFailed.Code || t.ErrorCode == kerr.InvalidTopicException.Code):
				l.topics[t.Topic] = nil // the broker refuses that again, in the words of Metadata
			case unasked, t.ErrorCode == 0: // on demand, a broker takes its own defaults, and need not be the controller
				valid = append(valid, t.Topic)
			default: // a second try could succeed, and would have no claim
				l.topics[t.Topic] = likeBroker(t.ErrorCode, t.ErrorMessage)
			}
		}
		l.settle(valid, unasked, then)
	})
}

// settle enters the outcome of a claim in l.topics, and then calls then.
func (l *located) settle(topics []string, unasked bool, then func()) {
	if len(topics) == 0 {
		then()
		return
	}
	var homes map[string]waves.Home
	var err error
	l.Aside(func(ctx context.Context) { homes, err = l.homes.Claim(ctx, l.side, topics, unasked) }, func() {
		for _, name := range topics {
			switch home, decided := homes[name]; {
			case !decided:
				l.topics[name] = undecided(name, err)
			case home.Elsewhere(l.side) && l.Header().Key == kmsg.CreateTopics.Int16() && l.side == epoch.SideDestination:
				l.topics[name] = fromAfar(kerr.TopicAlreadyExists, subject{"topic", name},
					fmt.Sprintf("the topic %q exists on the source, and is about to be mirrored", name))
			default:
				l.topics[name] = l.ofHome(home, "topic", name)
			}
		}
		then()
	})
}

func undecided(topic string, why error) *refusal {
	return fromAfar(kerr.RequestTimedOut, subject{"topic", topic}, fmt.Sprintf("the topic %q can't be given a home now: %v", topic, why))
}

// validates is the first version of CreateTopics that can leave it at a validation.
const validates = 1

// creation judges a topic of a CreateTopics request.
func (l *located) creation(name string) *refusal {
	if no, claimed := l.topics[name]; claimed {
		return no
	}
	home, sure := l.homes.Birthplace(name)
	if home.Copied && l.side == epoch.SideDestination { // many applications create their topics at each start, and expect to hear that they exist
		return nil
	}
	switch {
	case sure:
		return l.ofHome(home, "topic", name)
	case l.validation:
		return nil
	}
	return undecided(name, errors.New("a wave has just been switched"))
}
