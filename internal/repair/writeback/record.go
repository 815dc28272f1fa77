package writeback

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Record is a diverged Kafka record that is to be appended to the cluster in use. It carries its original offset and leader epoch, and its
// producer if that is known.
type Record struct {
	*kgo.Record
	Producer *Producer // nil if the batch doesn't identify the producer
}

// Producer identifies the idempotent or transactional producer that wrote a record, with the record's sequence number. It is used to
// recognise the producer's retries, and to keep its transactions whole.
type Producer struct {
	ID       int64 `json:"id"`
	Epoch    int16 `json:"epoch"`
	Sequence int32 `json:"sequence"`
	// Commit is the offset of the marker that committed the record's transaction, or 0 without a transaction. A real marker can't have the
	// offset 0, because it follows its records.
	Commit int64 `json:"commit,omitempty"`
}

func (r Record) transactional() bool { return r.Producer != nil && r.Producer.Commit > 0 }

func (r Record) idempotent() bool { return r.Producer != nil && r.Producer.Commit == 0 }

// size estimates the record's size in bytes. It includes a fixed overhead, so that empty records count too.
func (r Record) size() int {
	n := 32 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

// Records calls f for each record of a batch. If the mirror has encoded the source's offset and epoch in the batch's header, the caller
// must first restore the header. The records share the batch's memory, and their topic and partition are not set. commit is the offset of
// the batch's commit marker, or 0.
func Records(b protocol.Batch, commit int64, f func(Record) error) error {
	if !b.CheckCRC() {
		return fmt.Errorf("the batch at offset %d: %w", b.BaseOffset(), protocol.ErrCRC)
	}
	var stopped, unread error
	err := protocol.Records(b, func(v protocol.RecordView) bool {
		r := Record{Record: &kgo.Record{
			Offset: b.BaseOffset() + int64(v.OffsetDelta), LeaderEpoch: b.PartitionLeaderEpoch(),
			Timestamp: time.UnixMilli(b.Timestamp(v)), Key: v.Key, Value: v.Value,
		}}
		if b.ProducerID() >= 0 && b.BaseSequence() >= 0 {
			r.Producer = &Producer{
				ID:       producers.ClientProducerID(b.ProducerID()),
				Epoch:    b.ProducerEpoch(),
				Sequence: sequenceAt(b, v.OffsetDelta),
				Commit:   commit,
			}
		}
		unread = v.EachHeader(func(key, value []byte) bool {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: string(key), Value: value})
			return true
		})
		if unread == nil {
			stopped = f(r)
		}
		return stopped == nil && unread == nil
	})
	err = cmp.Or(err, unread)
	if err != nil {
		return fmt.Errorf("the batch at offset %d: %w", b.BaseOffset(), err)
	}
	return stopped
}

// sequenceAt returns the sequence number of a batch's record. The numbers wrap at 2^31.
func sequenceAt(b protocol.Batch, delta int32) int32 {
	return (b.BaseSequence() + delta) & math.MaxInt32
}

// Content is a fingerprint of a record's key, value, headers and timestamp. It is used to compare records without keeping them in memory:
// two Content values are equal only for equal records.
type Content struct {
	digest [16]byte // of key, value and headers
	time   int64
}

// Content returns the record's fingerprint.
func (r Record) Content() Content {
	h := sha256.New()
	var length [8]byte
	field := func(b []byte) {
		n := uint64(len(b))
		if b == nil {
			n = math.MaxUint64
		}
		h.Write(binary.BigEndian.AppendUint64(length[:0], n))
		h.Write(b)
	}
	field(r.Key)
	field(r.Value)
	for _, header := range r.Headers {
		field(append([]byte{}, header.Key...))
		field(header.Value)
	}
	return Content{digest: [16]byte(h.Sum(nil)), time: r.Timestamp.UnixMilli()}
}
