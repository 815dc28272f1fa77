package oracle

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// WithinLimits checks that a Fetch response respects the request's limits in bytes. The request must list all its partitions. Only the
// response's first batch may exceed the partition's limit or the request's limit (KIP-74).
func WithinLimits(q *kmsg.FetchRequest, r *kmsg.FetchResponse) error {
	total := 0
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			n := len(p.RecordBatches)
			first := total == 0 && n >= batchHeader && n == 12+int(binary.BigEndian.Uint32(p.RecordBatches[8:]))
			total += n
			if n == 0 || first {
				continue
			}
			if most := partitionLimit(q, t, p.Partition); n > most {
				return fmt.Errorf("an answer has %d bytes of partition %d, and the request allows %d", n, p.Partition, most)
			}
			if total > int(q.MaxBytes) {
				return fmt.Errorf("an answer has at least %d bytes of records, and the request allows %d", total, q.MaxBytes)
			}
		}
	}
	return nil
}

func partitionLimit(q *kmsg.FetchRequest, of kmsg.FetchResponseTopic, partition int32) int {
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			sameTopic := t.Topic == of.Topic
			if of.Topic == "" {
				sameTopic = t.TopicID == of.TopicID // From version 13 on, a Fetch names topics only by their ids.
			}
			if p.Partition == partition && sameTopic {
				return int(p.PartitionMaxBytes)
			}
		}
	}
	return 0
}
