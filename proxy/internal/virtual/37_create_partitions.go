package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func (h *Handlers) handleCreatePartitions(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrCreatePartitionsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	refused := map[string]refusal{}
	rest, trial := *q, *q
	rest.Topics, trial.Topics = nil, nil
	trial.ValidateOnly = true
	for _, t := range q.Topics {
		code, message := h.notStopped(t.Topic, "adding partitions")
		if code == 0 {
			rest.Topics = append(rest.Topics, t)
			continue
		}
		refused[t.Topic] = refusal{code, message}
		trial.Topics = append(trial.Topics, t)
		h.countRefused(t.Topic, protocol.KeyCreatePartitions)
	}
	if len(refused) == 0 {
		x.Forward()
		return
	}
	resp := kmsg.NewPtrCreatePartitionsResponse()
	resp.Version = version
	given := map[string]kmsg.CreatePartitionsResponseTopic{}
	reply := func() {
		for _, t := range q.Topics {
			if a, ok := given[t.Topic]; ok {
				resp.Topics = append(resp.Topics, a)
			}
		}
		replyKmsg(x, resp)
	}
	ask(x, &trial, func(r *kmsg.CreatePartitionsResponse) {
		resp.ThrottleMillis = r.ThrottleMillis
		for _, t := range r.Topics {
			if no := refused[t.Topic]; t.ErrorCode == 0 {
				t.ErrorCode, t.ErrorMessage = no.code, &no.message
			}
			given[t.Topic] = t
		}
		if len(rest.Topics) == 0 {
			reply()
			return
		}
		ask(x, &rest, func(r *kmsg.CreatePartitionsResponse) {
			resp.ThrottleMillis = max(resp.ThrottleMillis, r.ThrottleMillis)
			for _, t := range r.Topics {
				given[t.Topic] = t
			}
			reply()
		})
	})
}
