package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleAlterConfigs refuses every change of a topic that is being mirrored, because this API resets the configs that
// the request does not name.
func (h *Handlers) handleAlterConfigs(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrAlterConfigsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	refused := map[string]refusal{}
	rest, dryRun := *q, *q
	rest.Resources = nil
	dryRun.Resources = nil
	dryRun.ValidateOnly = true
	for _, r := range q.Resources {
		var code int16
		var message string
		if r.ResourceType == kmsg.ConfigResourceTypeTopic && h.view.HasTopic(r.ResourceName) {
			code, message = h.requireFailedOver(r.ResourceName, "replacing all its configs (use an incremental change)")
			for _, c := range r.Configs {
				if code == 0 && c.Value != nil {
					code, message = h.refuseConfig(r.ResourceName, c.Name, *c.Value, false)
				}
			}
		}
		if code == 0 {
			rest.Resources = append(rest.Resources, r)
			continue
		}
		refused[r.ResourceName] = refusal{code, message}
		dryRun.Resources = append(dryRun.Resources, r)
		h.countRefused(r.ResourceName, protocol.KeyAlterConfigs)
	}
	if len(refused) == 0 {
		x.Forward()
		return
	}
	type place struct {
		kind kmsg.ConfigResourceType
		name string
	}
	resp := kmsg.NewPtrAlterConfigsResponse()
	resp.Version = version
	given := map[place]kmsg.AlterConfigsResponseResource{}
	reply := func() {
		for _, r := range q.Resources {
			if a, ok := given[place{r.ResourceType, r.ResourceName}]; ok {
				resp.Resources = append(resp.Resources, a)
			}
		}
		replyKmsg(x, resp)
	}
	sendRequest(x, &dryRun, func(r *kmsg.AlterConfigsResponse) {
		resp.ThrottleMillis = r.ThrottleMillis
		for _, a := range r.Resources {
			no := refused[a.ResourceName]
			if a.ErrorCode == 0 {
				a.ErrorCode = no.code
				a.ErrorMessage = &no.message
			}
			given[place{a.ResourceType, a.ResourceName}] = a
		}
		if len(rest.Resources) == 0 {
			reply()
			return
		}
		sendRequest(x, &rest, func(r *kmsg.AlterConfigsResponse) {
			resp.ThrottleMillis = max(resp.ThrottleMillis, r.ThrottleMillis)
			for _, a := range r.Resources {
				given[place{a.ResourceType, a.ResourceName}] = a
			}
			reply()
		})
	})
}
