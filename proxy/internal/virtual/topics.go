package virtual

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// DeleteTopics and CreatePartitions: refused on a topic of which a partition is
// mirrored (M17). What the broker itself says against it comes first.

// mirrored are the partitions of a mirror topic.
func (h *Handlers) mirrored(topic string) (out []*ledger.Partition) {
	for _, p := range h.view.All() {
		if p.Topic == topic {
			out = append(out, p)
		}
	}
	return out
}

// notStopped says why a change that a mirror would not survive is refused on a
// topic; code 0: it isn't.
func (h *Handlers) notStopped(topic, what string) (code int16, message string) {
	if !h.view.Topic(topic) {
		return 0, ""
	}
	if !h.view.Fresh() {
		return kerr.RequestTimedOut.Code, fmt.Sprintf("topic %s belongs to a mirror whose state is not known right now", topic)
	}
	for _, p := range h.mirrored(topic) {
		switch {
		case p.Err != nil || p.Record == nil:
			return kerr.PolicyViolation.Code, fmt.Sprintf("topic %s belongs to a mirror whose state can't be read: %s is refused", topic, what)
		case p.Record.State != epoch.StateStopped:
			return kerr.PolicyViolation.Code, fmt.Sprintf("topic %s is mirrored by mirror %q, its partition %d is %s: %s is refused until the mirror is stopped",
				topic, p.Record.Mirror, p.Partition, p.Record.State, what)
		}
	}
	return 0, ""
}

func (h *Handlers) countRefused(topic string, key int16) {
	if h.count.Refused != nil {
		api, _ := protocol.LookupAPI(key)
		h.count.Refused(topic, -1, api.Name)
	}
}

// refusal is an answer of ours.
type refusal struct {
	code    int16
	message string
}
