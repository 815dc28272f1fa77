package guard

import (
	"cmp"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// This file handles the first write to a new topic while clients use both clusters. Each topic must then be assigned to one cluster. But a
// consumer's request can create a topic on the destination without assigning it. So when a client on the destination first writes to such a
// topic, the front tries to assign the topic to the destination.
//
// The write waits for the result instead of being refused. A refusal would lose a write with acks=0, and would let the next batch overtake
// the refused batch.

// TopicNameCache maps topic ids to names for one client connection. It holds only topics that the client writes by id and that the ledger
// doesn't list. Later writes to these topics then need no look-up at the broker. The zero value is ready for use.
type TopicNameCache struct{ names map[[16]byte]string }

// maxCachedNames bounds the size of a [TopicNameCache]. Further names are looked up for each write.
const maxCachedNames = 4096

func (w *TopicNameCache) learn(id [16]byte, name string) {
	if w.names == nil {
		w.names = map[[16]byte]string{}
	}
	if len(w.names) < maxCachedNames {
		w.names[id] = name
	}
}

// NeedsHome reports whether a topic of a Produce request on the destination is possibly still unassigned. While clients use both clusters,
// each topic must be assigned to one of them, its home, before it is written. If NeedsHome returns true, the request must go through
// [Handle].
func (w *TopicNameCache) NeedsHome(h waves.Homes, byID bool, topic []byte) bool {
	if !byID {
		return h.Homeless(string(topic))
	}
	if name, known := w.names[[16]byte(topic)]; known {
		return h.Homeless(name)
	}
	return h.Name([16]byte(topic)) == ""
}

func refOf(byID bool, topic []byte) topicRef {
	if byID {
		return topicRef{id: [16]byte(topic)}
	}
	return topicRef{name: string(topic)}
}

// assignProduceHomes handles a Produce request on the destination while other clients still use the source. Each topic may then be written
// on only one cluster. assignProduceHomes tries to assign the request's unassigned topics to the destination, and refuses those that turn
// out to belong to the source. It passes the rest of the request on.
func assignProduceHomes(x WaveExchange) {
	l := &homeChecker{WaveExchange: x, topics: map[string]*refusal{}}
	l.homes, l.side = x.Homes()
	if l.homes == nil {
		x.Admit(nil, nil)
		return
	}
	var open []topicRef
	scanProduce(x, func(byID bool, topic []byte) *refusal {
		if x.TopicNames().NeedsHome(l.homes, byID, topic) {
			open = append(open, refOf(byID, topic))
		}
		return nil
	}, func(moved.Edit) {
		l.claimByWrite(open, func(refused map[topicRef]*refusal) {
			scanProduce(x, func(byID bool, topic []byte) *refusal {
				no := refused[refOf(byID, topic)]
				if no != nil && no.code == kerr.RequestTimedOut.Code {
					// REQUEST_TIMED_OUT would leave the producer unsure whether its batch was written
					no = no.withError(kerr.NotEnoughReplicas)
				}
				return l.report(no)
			}, func(edit moved.Edit) {
				if edit == nil {
					x.Admit(nil, nil)
				} else {
					x.Admit(x.Frame()[x.Header().HeaderLen:], edit)
				}
			})
		})
	})
}

// scanProduce calls check for each topic of a complete Produce request. check may return an error with which to refuse the topic. The last
// callback gets an edit that puts these errors into the broker's response, or nil if no topic was refused.
func scanProduce(x Exchange, check func(byID bool, topic []byte) *refusal, then func(moved.Edit)) {
	const beforeClientID = 8
	p := ProduceScanner{extraCheck: check}
	p.Begin(x.Header().Version, new(OwnTopicIDs), beforeClientID)
	if err := p.Feed(x.Frame()); err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	_, edit := p.End()
	then(edit)
}

// claimByWrite assigns topics to the cluster that the writing client is connected to, so that clients of the other cluster can't write them
// too. It skips topics that are already assigned to a cluster. The callback gets an error for each topic that could not be assigned, for
// example because the client has no right to write it. A topic that the broker doesn't have also gets an error, because it could be created
// before the write arrives.
func (l *homeChecker) claimByWrite(topics []topicRef, then func(refused map[topicRef]*refusal)) {
	describeTopics(l, topics, func(found map[topicRef]topicRights) {
		refused := map[topicRef]*refusal{}
		homeless := map[string]topicRef{}
		for ref, t := range found {
			if ref.name == "" && t.name != "" {
				l.TopicNames().learn(ref.id, t.name)
			}
			switch {
			case t.name != "" && !l.homes.Homeless(t.name):
			case t.denies(kmsg.ACLOperationWrite):
				refused[ref] = brokerRefusal(kerr.TopicAuthorizationFailed.Code, nil)
			case t.code != 0 || t.name == "":
				refused[ref] = brokerRefusal(cmp.Or(t.code, kerr.UnknownTopicID.Code), nil)
			default:
				homeless[t.name] = ref
			}
		}
		l.claimTopics(slices.Sorted(maps.Keys(homeless)), false, func() {
			for name, ref := range homeless {
				refused[ref] = l.topics[name]
			}
			then(refused)
		})
	})
}

// claimByTransaction handles the topics of an AddPartitionsToTxn request that are not yet assigned to either cluster. If the client is on
// the destination, it assigns them to the destination, as a first write would. Adding a topic counts as a write, because the transaction's
// marker will be written to the topic.
func (l *homeChecker) claimByTransaction(q *kmsg.AddPartitionsToTxnRequest, then func()) {
	var open []topicRef
	for _, t := range q.Topics {
		if l != nil && l.side == epoch.SideDestination && l.homes.Homeless(t.Topic) {
			open = append(open, topicRef{name: t.Topic})
		}
	}
	if len(open) == 0 {
		then()
		return
	}
	l.claimByWrite(open, func(refused map[topicRef]*refusal) {
		for ref, no := range refused {
			l.topics[ref.name] = no
		}
		then()
	})
}
