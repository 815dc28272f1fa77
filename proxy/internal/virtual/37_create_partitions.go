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
	grown := map[string]int32{} // the failed-over topics, with their new numbers of partitions
	rest, dryRun := *q, *q
	rest.Topics = nil
	dryRun.Topics = nil
	dryRun.ValidateOnly = true
	for _, t := range q.Topics {
		code, message := h.requireFailedOver(t.Topic, "adding partitions")
		if code == 0 {
			if h.mustAwaitLedger(t.Topic) && !q.ValidateOnly {
				grown[t.Topic] = t.Count
			}
			rest.Topics = append(rest.Topics, t)
			continue
		}
		refused[t.Topic] = refusal{code, message}
		dryRun.Topics = append(dryRun.Topics, t)
		h.countRefused(t.Topic, protocol.KeyCreatePartitions)
	}
	if len(refused)+len(grown) == 0 {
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
	allowed := func() {
		if len(rest.Topics) == 0 {
			reply()
			return
		}
		sendRequest(x, &rest, func(r *kmsg.CreatePartitionsResponse) {
			resp.ThrottleMillis = max(resp.ThrottleMillis, r.ThrottleMillis)
			for _, t := range r.Topics {
				given[t.Topic] = t
				if t.ErrorCode != 0 {
					delete(grown, t.Topic)
				}
			}
			h.awaitLedger(x, q.TimeoutMillis, func() bool { return h.ledgerHasPartitions(grown) }, reply)
		})
	}
	if len(refused) == 0 {
		allowed()
		return
	}
	sendRequest(x, &dryRun, func(r *kmsg.CreatePartitionsResponse) {
		resp.ThrottleMillis = r.ThrottleMillis
		for _, t := range r.Topics {
			no := refused[t.Topic]
			if t.ErrorCode == 0 {
				t.ErrorCode = no.code
				t.ErrorMessage = &no.message
			}
			given[t.Topic] = t
		}
		allowed()
	})
}

// ledgerHasPartitions reports whether the ledger has an entry for every partition. counts gives each topic's number of partitions.
func (h *Handlers) ledgerHasPartitions(counts map[string]int32) bool {
	for topic, n := range counts {
		for p := range n {
			if h.view.Partition(topic, p) == nil {
				return false
			}
		}
	}
	return true
}
