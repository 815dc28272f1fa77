package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// describeShareOffsets hides a share group's offsets on mirror topics. They are physical, and the group can't read
// those topics anyway (M12).
func (h *Handlers) describeShareOffsets(version int16, body []byte) ([]byte, error) {
	r := kmsg.NewPtrDescribeShareGroupOffsetsResponse()
	if err := protocol.DecodeBody(version, body, r); err != nil {
		return nil, err
	}
	for i := range r.Groups {
		for j := range r.Groups[i].Topics {
			t := &r.Groups[i].Topics[j]
			if !h.view.Topic(t.Topic) {
				continue
			}
			for k := range t.Partitions {
				a := &t.Partitions[k]
				if a.ErrorCode != 0 {
					continue // the broker's error carries no offset
				}
				a.StartOffset, a.LeaderEpoch = -1, -1
				if version >= 1 {
					a.Lag = -1
				}
				m := shareMessage(t.Topic)
				a.ErrorCode, a.ErrorMessage = shareRefusal, &m
			}
		}
	}
	return r.AppendTo(nil), nil
}
