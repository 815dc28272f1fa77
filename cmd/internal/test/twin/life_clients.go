package twin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const directPrefix = "direct-"

func isDirect(s plot.Step) bool { return strings.HasPrefix(s.Verb, directPrefix) }

// doOnBoth performs an action on the plain cluster, and then through a front or at the brokers in use. It must end alike on both.
func (l *life) doOnBoth(ctx context.Context, s plot.Step, a action) error {
	want := a(ctx, l.plain)
	return l.compareOutcome(s, l.doInUse(ctx, s, a, !isUnknownTopic(want)), want)
}

func (l *life) doInUse(ctx context.Context, s plot.Step, a action, topicExists bool) error {
	c, limit := l.front, afterFront
	if isDirect(s) {
		c, limit = &client{address: l.used.cluster.Addr(0)}, afterDirect
		defer c.close()
	}
	c.retryUnknownTopic = topicExists
	defer func() { c.retryUnknownTopic = false }()
	defer l.expectReadyIn(limit)
	return a(ctx, c)
}

func (l *life) compareOutcome(s plot.Step, got, want error) error {
	if outcome(got) == outcome(want) {
		return nil
	}
	short, _, _ := strings.Cut(outcome(got), " (")
	return plot.Faultf(s.Verb+" ends with "+short, "it ends with %s instead of %s", outcome(got), outcome(want))
}

// newBatchSpec describes the batch that the current step writes.
func (l *life) newBatchSpec(topic string, partition, n int) batchSpec {
	b := batchSpec{topic: topic, partition: int32(partition), n: max(n, 1), label: fmt.Sprint(labelPrefix, l.step)}
	// The records of a batch are 1 ms apart. kfake's retention needs timestamps that never fall.
	time.Sleep(time.Duration(b.n) * time.Millisecond)
	b.time = time.Now().UnixMilli() - int64(b.n)
	if p := l.plainCluster.PartitionInfo(topic, b.partition); p != nil {
		b.offset = p.HighWatermark
	}
	return b
}

func (l *life) write(ctx context.Context, s plot.Step) error {
	b := l.newBatchSpec(s.Args[0], s.Number(1), s.Number(2))
	a := write(b)
	switch s.Verb {
	case "transact", "abort":
		// client.read takes all later batches of a producer that has aborted for aborted too, so each outcome has its own producer.
		b.writer = s.Verb + "er"
		a = transact(b, s.Verb == "transact")
	case "transact-once":
		a = transact(b, true)
	}
	err := l.doOnBoth(ctx, s, a)
	l.acknowledged[b.label] = time.Now()
	return err
}

// offsetAfterStart returns the plain cluster's log start offset of a partition plus n, but at most its end offset.
func (l *life) offsetAfterStart(topic string, partition int32, n int) int64 {
	p := l.plainCluster.PartitionInfo(topic, partition)
	if p == nil {
		return 0
	}
	return min(p.LogStartOffset+int64(n), p.HighWatermark)
}

func (l *life) commit(ctx context.Context, s plot.Step) error {
	k := keyOf(s)
	l.committedSinceLook[k.group] = true
	return l.doOnBoth(ctx, s, commitOffset(k, l.offsetAfterStart(k.topic, k.partition, s.Number(3)), true))
}

func (l *life) deleteGroup(ctx context.Context, s plot.Step) error {
	return l.doOnBoth(ctx, s, deleteGroupIfAny(s.Args[0]))
}

// deleteGroupIfAny is like deleteGroup, but succeeds if the group doesn't exist. A group without offsets may or may not exist.
func deleteGroupIfAny(group string) action {
	return func(ctx context.Context, c *client) error {
		if err := deleteGroup(group)(ctx, c); !errors.Is(err, kerr.GroupIDNotFound) {
			return err
		}
		return nil
	}
}

// visit lets a client with a new id write a record, and commit for a new group. It is a client of franz-go, so it needs the brokers' ports.
func (l *life) visit(ctx context.Context, s plot.Step) error {
	name := fmt.Sprint("visitor", l.step)
	b := l.newBatchSpec(lastingName(0), 0, 1)
	for _, address := range []string{l.plain.address, frontAddress} {
		if err := l.writeAs(ctx, name, address, b); err != nil {
			return plot.Faultf("a new client can't write", "at %s: %v", address, err)
		}
	}
	l.acknowledged[b.label] = time.Now()
	return l.doOnBoth(ctx, s, func(ctx context.Context, c *client) error {
		visitor := &client{address: c.address, suffix: name}
		defer visitor.close()
		return commitOffset(offsetKey{name, b.topic, b.partition}, b.offset, false)(ctx, visitor)
	})
}

func (l *life) writeAs(ctx context.Context, id, address string, b batchSpec) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ClientID(id), kgo.Dialer(l.clients.DialContext), kgo.DisableClientMetrics(),
		kgo.ProducerLinger(0), kgo.MetadataMinAge(250*time.Millisecond))
	if err != nil {
		return err
	}
	defer cl.Close()
	// An idempotent producer never gives up a record that it has sent, unless it is closed.
	defer context.AfterFunc(ctx, cl.Close)()
	r := &kgo.Record{Topic: b.topic, Key: []byte(id), Value: []byte(b.value(0)), Timestamp: time.UnixMilli(b.time)}
	if err := cl.ProduceSync(ctx, r).FirstErr(); err != nil {
		return err
	}
	return expect("offset", r.Offset, b.offset)
}

func (l *life) create(ctx context.Context, s plot.Step) error {
	if len(s.Args) == 1 {
		return l.doOnBoth(ctx, s, autoCreateTopic(s.Args[0]))
	}
	return l.doOnBoth(ctx, s, createTopic(s.Args[0], s.Number(1)))
}

// autoCreateTopic returns an action that creates a topic as a producer does, by asking for its metadata.
func autoCreateTopic(topic string) action {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}, AllowAutoTopicCreation: true}
		if _, err := request(ctx, c, req, 12, func(r *kmsg.MetadataResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.awaitPartitions(ctx, topic, 1)
	}
}

func (l *life) grow(ctx context.Context, s plot.Step) error {
	return l.doOnBoth(ctx, s, growTopic(s.Args[0]))
}

func (l *life) configure(ctx context.Context, s plot.Step) error {
	// A longer retention doesn't bring back what the copy has already deleted.
	if _, err := l.snapshotPlain(ctx, s.Args[0]); err != nil {
		return err
	}
	if err := l.applyFormerRetention(ctx, s); err != nil {
		return err
	}
	a := setConfig(s.Args[0], s.Args[1])
	got := l.doInUse(ctx, s, a, l.plainCluster.TopicInfo(s.Args[0]) != nil)
	if errors.Is(got, kerr.PolicyViolation) && strings.Contains(s.Args[1], "compact") {
		l.Count(plot.Excuses, "a topic with hidden records can't become compacted", 1)
		return nil
	}
	return l.compareOutcome(s, got, a(ctx, l.plain))
}

func (l *life) trim(ctx context.Context, s plot.Step) error {
	topic, partition := s.Args[0], int32(s.Number(1))
	below := l.offsetAfterStart(topic, partition, s.Number(2))
	if !isDirect(s) {
		return l.doOnBoth(ctx, s, deleteRecords(topic, partition, below))
	}
	// After a switch the brokers have other offsets than the clients, so the first record that stays is found by its value.
	v, err := l.snapshotPlain(ctx, topic)
	if err != nil {
		return err
	}
	records := v.partition(topic, partition).records
	stays := slices.IndexFunc(records, func(r oracle.Rec) bool { return r.Offset >= below })
	if stays < 0 {
		return l.skip(s, "no record would stay")
	}
	copied := storedValues(l.copy, topic)
	mustBeCopied := records[:stays]
	if stays == 0 || records[stays-1].Offset+1 < records[stays].Offset {
		// Aborted records or markers may come last. They are never copied, so only a later record shows that the mirror has fetched them.
		mustBeCopied = records[:stays+1]
	}
	if slices.ContainsFunc(mustBeCopied, func(r oracle.Rec) bool { return !copied[string(r.Value)] }) {
		// Lockstep can't tell such a deletion from a retention that outruns the mirror, and rightly warns for an hour.
		return l.skip(s, "the copy lacks some of the records")
	}
	stored := l.used.cluster.Stored(topic, partition)
	at := slices.IndexFunc(stored, func(r *kgo.Record) bool { return string(r.Value) == string(records[stays].Value) })
	if at < 0 {
		return l.skip(s, "the record has expired")
	}
	if err := l.doInUse(ctx, s, deleteRecords(topic, partition, stored[at].Offset), true); err != nil {
		return l.skip(s, "it ends with "+outcome(err))
	}
	id := partitionID{v.topics[topic].id, partition}
	l.removableBelow[id] = max(l.removableBelow[id], records[stays].Offset)
	return l.followRemovals(ctx, topic)
}

func (l *life) changeRight(ctx context.Context, s plot.Step) error {
	switch {
	case !l.Has(withACLs):
		return l.skip(s, "the clusters have no authorizer")
	case len(s.Args) == 2:
		return l.doOnBoth(ctx, s, setQuota(s.Args[0], s.Number(1)))
	}
	return l.doOnBoth(ctx, s, setACL(s.Args[0], strings.HasSuffix(s.Verb, "allow")))
}
