package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// describeProducers rewrites a DescribeProducers response, by translating the offsets at which open transactions began. An offset that is
// hidden or can't be translated becomes -1 (M13).
func (h *Handlers) describeProducers(version int16, body []byte) ([]byte, error) {
	r := kmsg.NewPtrDescribeProducersResponse()
	if err := protocol.DecodeBody(version, body, r); err != nil {
		return nil, err
	}
	for i := range r.Topics {
		t := &r.Topics[i]
		if !h.view.HasTopic(t.Topic) {
			continue
		}
		for j := range t.Partitions {
			a := &t.Partitions[j]
			p := h.partition(partkey.Of(t.Topic, a.Partition), [16]byte{})
			for k := range a.ActiveProducers {
				at := &a.ActiveProducers[k].CurrentTxnStartOffset
				if *at < 0 {
					continue
				}
				v, ok := int64(-1), false
				if p != nil {
					v, ok = nativeOffset(p, *at)
				}
				*at = v
				if !ok {
					*at = -1
				}
			}
		}
	}
	return r.AppendTo(nil), nil
}
