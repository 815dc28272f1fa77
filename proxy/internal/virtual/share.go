package virtual

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Share groups (KIP-932) keep physical offsets, locks and deliveries on the
// broker: a hidden batch would be acquired and never be acknowledged. So they
// are refused on mirror topics, partition by partition (M12).

var shareRefusal = kerr.InvalidRequest.Code

func shareMessage(topic string) string {
	return fmt.Sprintf("topic %s is a mirror topic: share groups can't read it, use a consumer group", topic)
}

// shareTopics returns the names of the mirror topics among ids, by id and as a list.
func (h *Handlers) shareTopics(ids [][16]byte) (names map[[16]byte]string, all []string) {
	names = map[[16]byte]string{}
	for _, id := range ids {
		if name, ok := h.mirrorTopic("", id); ok && names[id] == "" {
			names[id] = name
			all = append(all, name)
		}
	}
	return names, all
}

// refuseShare is the answer to one partition of a mirror topic.
func refuseShare(name string, denied map[string]int16) (code int16, message *string) {
	if code, ok := denied[name]; ok {
		return code, nil
	}
	m := shareMessage(name)
	return shareRefusal, &m
}

// askShare sends a share request and puts the proxy's addresses into the answer. The answer's records stay valid until
// the exchange ends.
func askShare[R kmsg.Response](x Exchange, req kmsg.Request, cb func(R)) {
	x.Ask(req, func(body []byte, err error) {
		if err == nil {
			if to := addresses(x); to != nil {
				body, err = protocol.RewriteAddresses(req.Key(), req.GetVersion(), body, to)
			}
		}
		resp := req.ResponseKind()
		if err == nil {
			err = resp.ReadFrom(body)
		}
		if err != nil {
			if !errors.Is(err, ErrExchangeOver) {
				x.Close(FaultProtocolError, err)
			}
			return
		}
		cb(resp.(R))
	})
}
