// Package memlog provides a partition's log in memory, for tests that need every kind of batch but no broker.
package memlog

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Record describes one Kafka record of a [Batch] that a test builds.
type Record struct {
	Key, Value string
	Removed    bool // the log cleaner has removed the record
}

// Batch describes a Kafka record batch that a test wants to build. The batch has no producer id unless Idempotent or Transactional is set.
type Batch struct {
	Records                   []Record
	Time                      int64
	Idempotent, Transactional bool
	AppendTime                bool // the topic has LogAppendTime
	Producer                  int64
	Epoch                     int16
	Sequence                  int32
}

// These are bits of a batch's attributes.
const (
	appendTime    = 1 << 3
	transactional = 1 << 4
	control       = 1 << 5
)

// Bytes returns the batch as a producer sends it.
func (b Batch) Bytes() protocol.Batch { return b.encode(0) }

// Marker returns the batch that ends a producer's transaction.
func Marker(producer int64, commit bool) protocol.Batch {
	key := "\x00\x00\x00\x00"
	if commit {
		key = "\x00\x00\x00\x01"
	}
	return Batch{
		Records:       []Record{{Key: key, Value: "\x00\x00\x00\x00\x00\x00"}},
		Transactional: true,
		Producer:      producer,
		Sequence:      -1,
	}.encode(control)
}

func (b Batch) encode(attributes int16) protocol.Batch {
	rb := kmsg.RecordBatch{
		Magic: 2, Attributes: attributes, LastOffsetDelta: int32(len(b.Records) - 1), FirstTimestamp: b.Time, MaxTimestamp: b.Time,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
	}
	if b.Idempotent || b.Transactional {
		rb.ProducerID = b.Producer
		rb.ProducerEpoch = b.Epoch
		rb.FirstSequence = b.Sequence
	}
	if b.Transactional {
		rb.Attributes |= transactional
	}
	if b.AppendTime {
		rb.Attributes |= appendTime
	}
	for i, r := range b.Records {
		if !r.Removed {
			rec := kmsg.Record{OffsetDelta: int32(i), Key: []byte(r.Key), Value: []byte(r.Value)}
			rec.Length = int32(len(rec.AppendTo(nil)) - 1)
			rb.Records, rb.NumRecords = rec.AppendTo(rb.Records), rb.NumRecords+1
		}
	}
	out := rb.AppendTo(nil)
	binary.BigEndian.PutUint32(out[8:], uint32(len(out)-12))
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}

// Log is a partition's log in memory, with the batches and offsets as a broker would store them. Tests use it in place of a broker. The
// zero value is an empty log.
type Log struct {
	All        []protocol.Batch
	Start, End int64
	Epoch      int32 // the current leader epoch
}

// Append writes a copy of b, and returns its base offset.
func (l *Log) Append(b protocol.Batch) int64 {
	b = slices.Clone(b)
	b.SetBase(l.End, l.Epoch)
	l.All, l.End = append(l.All, b), b.NextOffset()
	return b.BaseOffset()
}

// Ends returns the log start and the high watermark.
func (l *Log) Ends(context.Context) (start, end int64, _ error) { return l.Start, l.End, nil }

// Batches calls f with a copy of each batch that overlaps the offsets [from, to).
func (l *Log) Batches(_ context.Context, from, to int64, f func(protocol.Batch) error) error {
	for _, b := range l.All {
		if from < to && b.NextOffset() > from && b.BaseOffset() < to {
			if err := f(slices.Clone(b)); err != nil {
				return err
			}
		}
	}
	return nil
}
