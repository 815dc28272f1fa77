package world

import (
	"fmt"
	"net/url"
	"path/filepath"
	"reflect"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file reads kfake's unexported state, as coordinator.go does. Such reads take no virtual time, and work while the brokers are down.

// inspect runs f on kfake's own goroutine.
func (c *Cluster) inspect(f func(fake reflect.Value)) {
	fake, done := reflect.ValueOf(c.Cluster), make(chan struct{})
	field(fake, "adminCh").Interface().(chan func()) <- func() { defer close(done); f(fake) }
	<-done
}

// partitionEntry returns a partition's entry in one of kfake's tables. The result is the invalid Value if the table has no such entry.
func partitionEntry(table reflect.Value, topic string, partition int32) reflect.Value {
	of := table.MapIndex(reflect.ValueOf(topic))
	if !of.IsValid() {
		return of
	}
	return of.MapIndex(reflect.ValueOf(partition))
}

func logOf(fake reflect.Value, topic string, partition int32) reflect.Value {
	return partitionEntry(field(field(fake, "data").Addr(), "tps"), topic, partition)
}

func shareGroups(fake reflect.Value) reflect.Value {
	return field(field(fake, "shareGroups").Addr(), "gs")
}

// Stored returns the records on a partition's disk, at the brokers' own offsets. They include aborted records, and records that Lockstep
// hides from clients.
func (c *Cluster) Stored(topic string, partition int32) []*kgo.Record {
	c.w.Helper()
	return c.StoredFrom(topic, partition, 0)
}

// StoredFrom is like [Cluster.Stored], but begins at the brokers' offset from.
func (c *Cluster) StoredFrom(topic string, partition int32, from int64) []*kgo.Record {
	c.w.Helper()
	var batches []byte
	var start int64
	c.inspect(func(fake reflect.Value) {
		log := logOf(fake, topic, partition)
		if !log.IsValid() {
			return
		}
		start = max(from, field(log, "logStartOffset").Int())
		dir := filepath.Join(field(fake, "storageDir").String(), "partitions", fmt.Sprintf("%s-%d", url.PathEscape(topic), partition))
		files := field(field(fake, "fs").Elem(), "files")
		for _, segment := range field(log, "segments").Seq2() {
			if index := segment.FieldByName("index"); index.Len() > 0 {
				file := files.MapIndex(reflect.ValueOf(filepath.Join(dir, fmt.Sprint(segment.FieldByName("base").Int(), ".dat"))))
				batches = append(batches, field(file, "data").Bytes()[index.Index(0).FieldByName("segPos").Int():]...)
			}
		}
	})
	read, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Topic: topic, Partition: partition, Offset: start},
		&kmsg.FetchResponseTopicPartition{Partition: partition, RecordBatches: batches}, kgo.DefaultDecompressor(), nil)
	require.NoError(c.w, read.Err)
	return read.Records
}

// ShareStart returns a share group's start offset for a partition, as the brokers count offsets. It returns -1 if the group has no start
// offset.
func (c *Cluster) ShareStart(group, topic string, partition int32) int64 {
	start := int64(-1)
	c.inspect(func(fake reflect.Value) {
		if g := shareGroups(fake).MapIndex(reflect.ValueOf(group)); g.IsValid() {
			if p := partitionEntry(field(g, "partitions"), topic, partition); p.IsValid() {
				start = field(p, "spso").Int()
			}
		}
	})
	return start
}

// raiseShareStarts makes kfake raise a share group's start offset to the log's start offset, as Kafka does. Otherwise kfake would lock the
// log's first records without sending them, until it gives up on these records.
func raiseShareStarts(fake *kfake.Cluster) {
	intercept(fake, func(r *kmsg.ShareFetchRequest) kmsg.Response {
		if r.GroupID == nil {
			return nil
		}
		g := shareGroups(reflect.ValueOf(fake)).MapIndex(reflect.ValueOf(*r.GroupID))
		if !g.IsValid() {
			return nil
		}
		for topic, partitions := range field(g, "partitions").Seq2() {
			for number, p := range partitions.Seq2() {
				if log := logOf(reflect.ValueOf(fake), topic.String(), int32(number.Int())); log.IsValid() {
					raiseShareStart(p, field(log, "logStartOffset").Int())
				}
			}
		}
		return nil
	})
}

func raiseShareStart(p reflect.Value, start int64) {
	if field(p, "spso").Int() >= start {
		return
	}
	for _, name := range []string{"spso", "scanOffset", "acquireEnd"} {
		field(p, name).SetInt(max(field(p, name).Int(), start))
	}
	records := field(p, "records")
	for _, offset := range records.MapKeys() {
		if offset.Int() < start {
			records.SetMapIndex(offset, reflect.Value{})
		}
	}
}
