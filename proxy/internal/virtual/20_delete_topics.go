package virtual

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// topicRef identifies a topic in a DeleteTopics request, either by name or by id. It is the key for matching results to the requested
// topics.
type topicRef struct {
	name string
	id   [16]byte
}

func (h *Handlers) handleDeleteTopics(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrDeleteTopicsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	var all []topicRef
	var names []string // the refused topics
	refused := map[topicRef]refusal{}
	stopped := map[string]bool{} // the failed-over topics
	consider := func(t topicRef) bool {
		all = append(all, t)
		name, ok := h.mirrorTopic(t.name, t.id)
		if !ok {
			return false
		}
		code, message := h.requireFailedOver(name, "its deletion")
		if code != 0 {
			refused[t] = refusal{code, message}
			names = append(names, name)
			h.countRefused(name, protocol.KeyDeleteTopics)
		}
		if code == 0 && h.mustAwaitLedger(name) {
			stopped[name] = true
		}
		return code != 0
	}
	rest := *q
	rest.Topics = nil
	rest.TopicNames = nil
	for _, name := range q.TopicNames {
		if !consider(topicRef{name: name}) {
			rest.TopicNames = append(rest.TopicNames, name)
		}
	}
	for _, t := range q.Topics {
		ref := topicRef{id: t.TopicID}
		if t.Topic != nil {
			ref = topicRef{name: *t.Topic}
		}
		if !consider(ref) {
			rest.Topics = append(rest.Topics, t)
		}
	}
	if len(refused)+len(stopped) == 0 {
		x.Forward()
		return
	}
	resp := kmsg.NewPtrDeleteTopicsResponse()
	resp.Version = version
	given := map[topicRef]kmsg.DeleteTopicsResponseTopic{}
	reply := func() {
		for _, ref := range all {
			if t, ok := given[ref]; ok {
				resp.Topics = append(resp.Topics, t)
			}
		}
		replyKmsg(x, resp)
	}
	authorise(x, names, mayDelete, func(denied map[string]int16) {
		for ref, no := range refused {
			t := kmsg.NewDeleteTopicsResponseTopic()
			name, _ := h.mirrorTopic(ref.name, ref.id)
			t.Topic = &name
			t.TopicID = ref.id
			t.ErrorCode = no.code
			t.ErrorMessage = &no.message
			if code, ok := denied[name]; ok {
				t.ErrorCode = code
				t.ErrorMessage = nil
				if ref.name == "" {
					t.Topic = nil // an unauthorised client must not learn the name
				}
			}
			given[ref] = t
		}
		if len(rest.TopicNames)+len(rest.Topics) == 0 {
			reply()
			return
		}
		sendRequest(x, &rest, func(r *kmsg.DeleteTopicsResponse) {
			resp.ThrottleMillis = r.ThrottleMillis
			var deleted []string
			for _, t := range r.Topics {
				if t.Topic != nil && t.ErrorCode == 0 && stopped[*t.Topic] {
					deleted = append(deleted, *t.Topic)
				}
				if t.TopicID != [16]byte{} {
					given[topicRef{id: t.TopicID}] = t
				}
				if t.Topic != nil {
					given[topicRef{name: *t.Topic}] = t
				}
			}
			h.awaitLedger(x, q.TimeoutMillis, func() bool { return !slices.ContainsFunc(deleted, h.view.HasTopic) }, reply)
		})
	})
}
