package virtual

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// DeleteTopics and CreatePartitions are refused while any partition of the topic is being mirrored (M17). An error from
// the broker takes precedence.

// partitionsOf returns the ledger states of a mirror topic's partitions, in order.
func (h *Handlers) partitionsOf(topic string) (out []*ledger.Partition) {
	h.view.Each(func(p *ledger.Partition) {
		if p.Topic == topic {
			out = append(out, p)
		}
	})
	slices.SortFunc(out, func(a, b *ledger.Partition) int { return cmp.Compare(a.Partition, b.Partition) })
	return out
}

// requireFailedOver returns an error if a topic is still being mirrored. Callers use it to refuse changes that would break the mirror. The
// code is 0 if the topic doesn't belong to a mirror, or if all its partitions have failed over.
func (h *Handlers) requireFailedOver(topic, what string) (code int16, message string) {
	if !h.view.HasTopic(topic) {
		return 0, ""
	}
	if !h.view.Fresh() {
		return kerr.RequestTimedOut.Code, fmt.Sprintf("topic %s belongs to a mirror whose state is not known right now", topic)
	}
	if deletenote.Of(h.notes, topic).RemovesEntries() {
		return 0, "" // The copy is gone, and its entries are being removed. So the brokers have a new, ordinary topic of this name, or none.
	}
	if h.isHidden(topic) {
		return kerr.UnknownTopicOrPartition.Code, fmt.Sprintf("topic %s has been deleted", topic)
	}
	for _, p := range h.partitionsOf(topic) {
		switch {
		case p.Err != nil || p.Record == nil:
			return kerr.PolicyViolation.Code, fmt.Sprintf("topic %s belongs to a mirror whose state can't be read: %s is refused",
				topic, what)
		case p.Record.State != epoch.StateStopped && !h.clientsOf(p).RoleOf(p).FailoverDue():
			return kerr.PolicyViolation.Code,
				fmt.Sprintf("topic %s is mirrored by mirror %q, its partition %d is %s: %s is refused until it is failed over",
					topic, p.Record.Mirror, p.Partition, p.Record.State, what)
		case !h.writable(p):
			return h.readOnlyError(p), fmt.Sprintf("a switch of mirror %q holds topic %s: %s is refused until its clients are here",
				p.Record.Mirror, topic, what)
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

// refusal is an error code and message with which the proxy itself rejects an administrator's change of a topic, instead of letting the
// broker apply it.
type refusal struct {
	code    int16
	message string
}
