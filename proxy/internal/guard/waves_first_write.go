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

// The destination may have a topic that has no home yet, because a reader has named it. A moved client's first write claims it.
// That write waits for the outcome, because a refusal would lose it with acks=0, and let the next batch overtake it.

// Written has the names of the topics that a connection writes by an id which the ledger lacks. Its zero value is ready.
type Written struct{ names map[[16]byte]string }

// maxWritten bounds those. Further names are looked up for each write.
const maxWritten = 4096

func (w *Written) learn(id [16]byte, name string) {
	if w.names == nil {
		w.names = map[[16]byte]string{}
	}
	if len(w.names) < maxWritten {
		w.names[id] = name
	}
}

// NeedsHome reports whether a Produce on the destination needs [Handle] for one of its topics.
func (w *Written) NeedsHome(h waves.Homes, byID bool, topic []byte) bool {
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

// houseWrites admits a Produce once each of its topics has a home, and refuses those whose home is the source.
func houseWrites(x Housed) {
	l := &located{Housed: x, topics: map[string]*refusal{}}
	l.homes, l.side = x.Homes()
	if l.homes == nil {
		x.Admit(nil, nil)
		return
	}
	var open []topicRef
	walk(x, func(byID bool, topic []byte) *refusal {
		if x.Written().NeedsHome(l.homes, byID, topic) {
			open = append(open, refOf(byID, topic))
		}
		return nil
	}, func(moved.Edit) {
		l.claimByWrite(open, func(refused map[topicRef]*refusal) {
			walk(x, func(byID bool, topic []byte) *refusal {
				no := refused[refOf(byID, topic)]
				if no != nil && no.code == kerr.RequestTimedOut.Code { // that would leave the producer in doubt about its batch
					no = no.as(kerr.NotEnoughReplicas)
				}
				return l.said(no)
			}, func(answer moved.Edit) {
				if answer == nil {
					x.Admit(nil, nil)
				} else {
					x.Admit(x.Frame()[x.Header().HeaderLen:], answer)
				}
			})
		})
	})
}

// walk has each topic of a whole Produce judged, and calls then with the change to its answer, or nil.
func walk(x Exchange, judge func(byID bool, topic []byte) *refusal, then func(moved.Edit)) {
	const beforeClientID = 8
	p := Produce{further: judge}
	p.Begin(x.Header().Version, new(IDs), beforeClientID)
	if err := p.Feed(x.Frame()); err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	_, answer := p.End()
	then(answer)
}

// claimByWrite claims those of some topics that have no home, if the client may write them. A topic that the broker does not know is
// refused too, because it could appear before the write arrives.
func (l *located) claimByWrite(topics []topicRef, then func(refused map[topicRef]*refusal)) {
	describe(l, topics, func(found map[topicRef]described) {
		refused := map[topicRef]*refusal{}
		homeless := map[string]topicRef{}
		for ref, t := range found {
			if ref.name == "" && t.name != "" {
				l.Written().learn(ref.id, t.name)
			}
			switch {
			case t.name != "" && !l.homes.Homeless(t.name):
			case t.denies(kmsg.ACLOperationWrite):
				refused[ref] = likeBroker(kerr.TopicAuthorizationFailed.Code, nil)
			case t.code != 0 || t.name == "":
				refused[ref] = likeBroker(cmp.Or(t.code, kerr.UnknownTopicID.Code), nil)
			default:
				homeless[t.name] = ref
			}
		}
		l.settle(slices.Sorted(maps.Keys(homeless)), false, func() {
			for name, ref := range homeless {
				refused[ref] = l.topics[name]
			}
			then(refused)
		})
	})
}

// claimByTransaction counts it as a write that a transaction adds a topic, because its marker will be one.
func (l *located) claimByTransaction(q *kmsg.AddPartitionsToTxnRequest, then func()) {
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
