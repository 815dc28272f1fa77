package world

import (
	"hash/crc32"
	"reflect"
	"slices"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	offsetsTopicName = "__consumer_offsets"
	offsetsRetention = 7 * 24 * time.Hour
)

// OffsetKey identifies a committed offset by its group, topic and partition.
type OffsetKey struct {
	Group, Topic string
	Partition    int32
}

// storedCommit is a committed offset as kfake, the fake Kafka, holds it.
type storedCommit struct {
	offset int64
	at     time.Time
}

// offsetsTopic writes a fake cluster's __consumer_offsets, as Kafka's coordinators do: a record for each commit, and a tombstone for each
// offset that is deleted or has expired. The topic has one partition. Only kfake's own goroutine uses written.
type offsetsTopic struct {
	fake    reflect.Value
	written map[OffsetKey]storedCommit
}

//go:linkname pushBatch github.com/twmb/franz-go/pkg/kfake.(*Cluster).pushBatch
func pushBatch(fake, log unsafe.Pointer, bytes int, b kmsg.RecordBatch, inTransaction bool) int64

//go:linkname expireGroupOffsets github.com/twmb/franz-go/pkg/kfake.(*Cluster).expireGroupOffsets
func expireGroupOffsets(fake *kfake.Cluster)

func newOffsetsTopic(fake *kfake.Cluster) (*offsetsTopic, error) {
	t := &offsetsTopic{fake: reflect.ValueOf(fake)}
	fake.Fault(kfake.Fault{
		Keys:  []kmsg.Key{kmsg.OffsetCommit, kmsg.OffsetDelete, kmsg.DeleteGroups, kmsg.DeleteTopics},
		When:  t.catchUpSoon,
		Count: -1,
	})
	return t, fake.CreateTopic(offsetsTopicName, 1, map[string]string{"cleanup.policy": "compact", "kfake.is_internal": "true"})
}

// catchUpSoon writes the records of a request that kfake is about to carry out. It always returns false, and is the condition of a kfake
// fault only because kfake has no hook after a request. The fake clock advances only when the request is done, and its response is still
// on its way then.
func (t *offsetsTopic) catchUpSoon(kmsg.Request) bool {
	time.AfterFunc(time.Nanosecond, func() {
		select {
		case field(t.fake, "adminCh").Interface().(chan func()) <- t.catchUp:
		case <-field(t.fake, "die").Interface().(chan struct{}):
		}
	})
	return false
}

// catchUp writes a record for each offset that has changed since the last call.
func (t *offsetsTopic) catchUp() {
	now := storedCommits(t.fake)
	for k := range t.written {
		if _, ok := now[k]; !ok {
			t.write(k, nil)
		}
	}
	for k, c := range now {
		if t.written[k] != c {
			value := kmsg.OffsetCommitValue{Version: 3, Offset: c.offset, LeaderEpoch: -1, CommitTimestamp: c.at.UnixMilli()}
			t.write(k, value.AppendTo(nil))
		}
	}
	t.written = now
}

func (t *offsetsTopic) write(k OffsetKey, value []byte) {
	key := kmsg.OffsetCommitKey{Version: 1, Group: k.Group, Topic: k.Topic, Partition: k.Partition}
	now := time.Now().UnixMilli()
	b := kmsg.RecordBatch{FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1}
	raw := EncodeBatch(&b, kmsg.Record{Key: key.AppendTo(nil), Value: value})
	pushBatch(t.fake.UnsafePointer(), logOf(t.fake, offsetsTopicName, 0).UnsafePointer(), len(raw), b, false)
}

// EncodeBatch puts records into b, sets the fields of b that follow from them, and returns the batch's bytes.
func EncodeBatch(b *kmsg.RecordBatch, records ...kmsg.Record) []byte {
	const (
		lengthEnd = 12 // The length counts the bytes after it.
		crcEnd    = 21 // So does the checksum.
	)
	b.Magic = 2
	b.NumRecords = int32(len(records))
	b.LastOffsetDelta = b.NumRecords - 1
	for i, r := range records {
		r.OffsetDelta = int32(i)
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	raw := b.AppendTo(nil)
	b.Length = int32(len(raw) - lengthEnd)
	b.CRC = int32(crc32.Checksum(raw[crcEnd:], crc32.MakeTable(crc32.Castagnoli)))
	return b.AppendTo(nil)
}

// eachCommit calls f with a pointer to each of kfake's committed offsets.
func eachCommit(fake reflect.Value, f func(OffsetKey, reflect.Value)) {
	for name, g := range field(field(fake, "groups").Addr(), "gs").Seq2() {
		for topic, partitions := range field(g, "commits").Seq2() {
			for number, commit := range partitions.Seq2() {
				f(OffsetKey{name.String(), topic.String(), int32(number.Int())}, commit)
			}
		}
	}
}

func storedCommits(fake reflect.Value) map[OffsetKey]storedCommit {
	all := map[OffsetKey]storedCommit{}
	eachCommit(fake, func(k OffsetKey, commit reflect.Value) {
		all[k] = storedCommit{field(commit, "offset").Int(), field(commit, "lastCommit").Interface().(time.Time)}
	})
	return all
}

// ExpireOffsets removes the offsets that were committed a week ago, as the coordinators do by default, and returns them. It does so even if
// the cluster's own retention is years. The offsets of the named groups count as that old, however recent they are.
func (c *Cluster) ExpireOffsets(groups ...string) (expired []OffsetKey) {
	c.inspect(func(fake reflect.Value) {
		eachCommit(fake, func(k OffsetKey, commit reflect.Value) {
			at := field(commit, "lastCommit").Addr().Interface().(*time.Time)
			if slices.Contains(groups, k.Group) || time.Since(*at) >= offsetsRetention {
				*at = time.Unix(0, 0)
			}
		})
		before := storedCommits(fake)
		expireGroupOffsets(c.Cluster)
		after := storedCommits(fake)
		for k := range before {
			if _, ok := after[k]; !ok {
				expired = append(expired, k)
			}
		}
		if c.offsetsTopic != nil {
			c.offsetsTopic.catchUp()
		}
	})
	return expired
}
