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

// Record is a record with the offset and leader epoch that it had in its own history.
type Record struct {
	*kgo.Record
	Producer *Producer // nil if the log doesn't tell
}

// Producer says which idempotent or transactional producer has written a record.
type Producer struct {
	ID       int64 `json:"id"`
	Epoch    int16 `json:"epoch"`
	Sequence int32 `json:"sequence"`
	// Commit is the offset of the marker that has committed the record's transaction. It is 0 without a transaction,
	// because a marker follows its records.
	Commit int64 `json:"commit,omitempty"`
}

func (r Record) transactional() bool { return r.Producer != nil && r.Producer.Commit > 0 }

func (r Record) idempotent() bool { return r.Producer != nil && r.Producer.Commit == 0 }

// size counts a little for each record too, so that empty ones have some weight.
func (r Record) size() int {
	n := 32 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

// Records calls f for the records of a batch without a stamp. They lack topic and partition, and alias the batch. commit
// is the offset of its transaction's marker, or 0.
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

// Content stands for what a record says. Two values are equal only for equal records.
type Content struct {
	digest [16]byte // of key, value and headers
	time   int64
}

// Content returns the record's content.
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
