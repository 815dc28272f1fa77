package virtual

import (
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// incrementalAlter holds the state of one client's IncrementalAlterConfigs request. Its methods refuse the changes that would break a
// mirror, and pass the other changes on to the broker.
type incrementalAlter struct {
	h *Handlers
	x Exchange
	q *kmsg.IncrementalAlterConfigsRequest
}

func (h *Handlers) handleIncrementalAlterConfigs(x Exchange, version int16, body []byte) {
	f := &incrementalAlter{h: h, x: x, q: kmsg.NewPtrIncrementalAlterConfigsRequest()}
	if err := protocol.DecodeBody(version, body, f.q); err != nil {
		badRequest(x, err)
		return
	}
	sizes := kmsg.NewPtrDescribeConfigsRequest()
	for _, r := range f.q.Resources {
		if r.ResourceType != kmsg.ConfigResourceTypeTopic || !h.view.HasTopic(r.ResourceName) {
			continue
		}
		for _, c := range r.Configs {
			if c.Name == maxMessageBytes && c.Value != nil {
				d := kmsg.NewDescribeConfigsRequestResource()
				d.ResourceType = r.ResourceType
				d.ResourceName = r.ResourceName
				d.ConfigNames = []string{maxMessageBytes}
				sizes.Resources = append(sizes.Resources, d)
			}
		}
	}
	_, hi, ok := x.UpstreamVersion(sizes.Key())
	if len(sizes.Resources) == 0 || !ok {
		f.checkChanges(nil)
		return
	}
	sizes.Version = min(hi, 4)
	sendRequest(x, sizes, func(r *kmsg.DescribeConfigsResponse) {
		now := map[string]int64{}
		for _, d := range r.Resources {
			for _, c := range d.Configs {
				if c.Name == maxMessageBytes && c.Value != nil {
					if n, err := strconv.ParseInt(*c.Value, 10, 64); err == nil {
						now[d.ResourceName] = n
					}
				}
			}
		}
		f.checkChanges(now)
	})
}

// mayLowerSize reports whether c may lower max.message.bytes. If known is set, now is the current value.
func mayLowerSize(c *kmsg.IncrementalAlterConfigsRequestResourceConfig, now int64, known bool) bool {
	if c.Op != kmsg.IncrementalAlterConfigOpSet || c.Value == nil || !known {
		return true
	}
	n, err := strconv.ParseInt(*c.Value, 10, 64)
	return err == nil && n < now
}

func (f *incrementalAlter) checkChanges(now map[string]int64) {
	h, q := f.h, f.q
	refused := map[string]refusal{}
	rest, dryRun := *q, *q
	rest.Resources = nil
	dryRun.Resources = nil
	dryRun.ValidateOnly = true
	for _, r := range q.Resources {
		var no refusal
		if r.ResourceType == kmsg.ConfigResourceTypeTopic && h.view.HasTopic(r.ResourceName) {
			for i := range r.Configs {
				c := &r.Configs[i]
				value := ""
				if c.Value != nil && c.Op != kmsg.IncrementalAlterConfigOpSubtract {
					value = *c.Value
				}
				size, known := now[r.ResourceName]
				if code, message := h.refuseConfig(r.ResourceName, c.Name, value, mayLowerSize(c, size, known)); code != 0 {
					no = refusal{code, message}
					break
				}
			}
		}
		if no.code == 0 {
			rest.Resources = append(rest.Resources, r)
			continue
		}
		refused[r.ResourceName] = no
		dryRun.Resources = append(dryRun.Resources, r)
		h.countRefused(r.ResourceName, protocol.KeyIncrementalAlterConfigs)
	}
	if len(refused) == 0 {
		f.x.Forward()
		return
	}
	f.sendAndMerge(&rest, &dryRun, refused)
}

func (f *incrementalAlter) sendAndMerge(rest, dryRun *kmsg.IncrementalAlterConfigsRequest, refused map[string]refusal) {
	type place struct {
		kind kmsg.ConfigResourceType
		name string
	}
	resp := kmsg.NewPtrIncrementalAlterConfigsResponse()
	resp.Version = f.q.Version
	given := map[place]kmsg.IncrementalAlterConfigsResponseResource{}
	reply := func() {
		for _, r := range f.q.Resources {
			if a, ok := given[place{r.ResourceType, r.ResourceName}]; ok {
				resp.Resources = append(resp.Resources, a)
			}
		}
		replyKmsg(f.x, resp)
	}
	sendRequest(f.x, dryRun, func(r *kmsg.IncrementalAlterConfigsResponse) {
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
		sendRequest(f.x, rest, func(r *kmsg.IncrementalAlterConfigsResponse) {
			resp.ThrottleMillis = max(resp.ThrottleMillis, r.ThrottleMillis)
			for _, a := range r.Resources {
				given[place{a.ResourceType, a.ResourceName}] = a
			}
			reply()
		})
	})
}
