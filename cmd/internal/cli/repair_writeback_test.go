package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
)

// send writes n equal records as an idempotent producer does.
func (c *side) send(topic string, producer int64, sequence int32, n int) {
	c.t.Helper()
	b := memlog.Batch{Time: 1000, Idempotent: true, Producer: producer, Sequence: sequence}
	for range n {
		b.Records = append(b.Records, memlog.Record{Key: "k", Value: "same"})
	}
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, 10_000
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: topic, TopicID: c.TopicInfo(topic).TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.Bytes()}}},
	}
	resp, err := req.RequestWith(c.t.Context(), c.cl)
	require.NoError(c.t, err)
	require.NoError(c.t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
}

// transact writes n records to each topic in a transaction, and leaves that open.
func (c *side) transact(id string, n int, topics ...string) *kgo.Client {
	c.t.Helper()
	cl := fakekafka.Client(c.t, c.Cluster, kgo.TransactionalID(id))
	require.NoError(c.t, cl.BeginTransaction())
	var records []*kgo.Record
	for _, topic := range topics {
		for i := range n {
			records = append(records, &kgo.Record{Topic: topic, Key: fmt.Append(nil, i)})
		}
	}
	require.NoError(c.t, cl.ProduceSync(c.t.Context(), records...).FirstErr())
	return cl
}

// committed counts the records that a read_committed consumer gets.
func (c *side) committed(topic string) (n int) {
	c.t.Helper()
	cl := fakekafka.Client(c.t, c.Cluster, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	for next, end := int64(0), c.PartitionInfo(topic, 0).HighWatermark; next < end; {
		got := cl.PollFetches(c.t.Context())
		require.NoError(c.t, got.Err())
		for r := range got.RecordsAll() {
			next = r.Offset + 1
			if !r.Attrs.IsControl() {
				n++
			}
		}
	}
	return n
}

// deny refuses writes to a topic while the result is set.
func (c *side) deny(name string) *atomic.Bool {
	denied, id := &atomic.Bool{}, c.TopicInfo(name).TopicID
	denied.Store(true)
	c.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		resp, named := r.ResponseKind().(*kmsg.ProduceResponse), false
		for _, topic := range r.(*kmsg.ProduceRequest).Topics {
			named = named || topic.Topic == name || topic.TopicID == id
			resp.Topics = append(resp.Topics, kmsg.ProduceResponseTopic{
				Topic:      topic.Topic,
				TopicID:    topic.TopicID,
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}},
			})
		}
		return resp, nil, named && denied.Load()
	})
	return denied
}

// asCut returns a file with the diverged records, as an export at the source has them after a failback. changes are patterns and their
// replacements in turn.
func (s *site) asCut(changes ...string) string {
	path := filepath.Join(s.t.TempDir(), "diverged.jsonl")
	s.says("late export --all --output "+path, 0, "")
	exported, err := os.ReadFile(path)
	require.NoError(s.t, err)
	text := strings.ReplaceAll(string(exported), `"origin":"late"`, `"origin":"native"`)
	for i := 0; i < len(changes); i += 2 {
		text = regexp.MustCompile(changes[i]).ReplaceAllString(text, changes[i+1])
	}
	require.NoError(s.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestH19WhatWasSentAgainIsSkipped(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		topics := []string{"t-appended", "t-imported", "t-old"}
		for _, topic := range topics {
			s.src.create(topic, 3)
		}
		s.failedOver(3)
		for _, topic := range topics {
			s.src.send(topic, 7, 0, 2)
			s.src.send(topic, 7, 2, 3) // the response to this write is lost
		}
		file, old := s.asCut(), s.asCut(`,"producer":\{[^}]*\}`, "")
		for _, topic := range topics {
			s.dst.send(topic, (&producers.FailoverState{}).MovedID(7), 2, 3)
			s.dst.send(topic, (&producers.FailoverState{}).MovedID(7), 5, 4)
		}
		s.says("late list --topic t-appended", 0, "has 2 records.*Skipped 3 records that producers have sent again")
		s.says("late append --topic t-appended --json", 0, `"records": 2,.*"sent_again": 3`)
		s.says("late append --topic t-appended", 0, "^Appended 0 records.\nEarlier runs have appended 2 records")
		s.says("diverged import --topic t-imported --dry-run --json -i "+file, 0, `"records": 2,.*"sent_again": 3`)
		s.says("diverged import --topic t-imported -i "+file, 0, "^Imported 2 records.*Skipped 3 records that producers have sent again")
		s.says("diverged import --topic t-old -i "+old, 0, "^Imported 5 records")
		s.says("diverged import --all -i "+file, 0, "^Imported 0 records.\nSkipped 15 records that an import or append")
		s.says("late append --all", 0, "^Appended 0 records")
		require.Equal(t, []int{12, 12, 15}, []int{s.dst.committed(topics[0]), s.dst.committed(topics[1]), s.dst.committed(topics[2])})
	})
}

func TestAnImportSkipsWhatTheMirrorHasCopiedSince(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-1", 3)
		s.failedOver(1)
		s.src.write("t-1", 0, 2)
		file := s.asCut()
		s.start()
		s.says("failback --all", 0, "")
		s.ready(1)
		s.says("stop --all", 0, "Nothing is missing")
		s.says("diverged import --all -i "+file, 0, "^Imported 0 records.\nSkipped 2 records that the cluster already has")
	})
}

// sentAtATime is how many records the writer of both verbs sends at a time.
const sentAtATime = 10_000

func TestH20TransactionsAreWrittenWhole(t *testing.T) {
	t.Run("late append", func(t *testing.T) { writtenWhole(t, "late append", sentAtATime+500) })
	t.Run("diverged import", func(t *testing.T) { writtenWhole(t, "diverged import", 50) })
}

// writtenWhole has a transaction with so many records in each of two topics.
func writtenWhole(t *testing.T, verb string, many int) {
	onSite(t, func(t *world.World, s *site) {
		for _, topic := range []string{"t-a", "t-b", "t-c"} {
			s.src.create(topic, 0)
			s.src.write(topic, 0, 1)
		}
		s.failedOver(3)
		s.src.transact("hangs", 1, "t-a")
		require.NoError(t, s.src.transact("app", many, "t-a", "t-c").EndTransaction(t.Context(), kgo.TryCommit))
		s.src.write("t-b", 0, 2)
		s.says("late list", 0,
			fmt.Sprintf("has %d records.*t-a-0: a transaction that is open on the source holds back 1 more offset", 2*many+2))
		line := verb + " --all"
		failure := "Appended 2 records.*t-a-0: it shares transactions with t-c-0.*t-c-0: [^\n]*TOPIC_AUTHORIZATION_FAILED"
		if verb == "diverged import" {
			line, failure = line+" -i "+s.asCut(), "TOPIC_AUTHORIZATION_FAILED"
			s.says(line+" --dry-run --key 1", 0,
				"^Would import 1 record.*Skipped 2 records of transactions that the flags choose only in part")
		}
		denied := s.dst.deny("t-c")
		s.says(line, 1, failure)
		if many > sentAtATime {
			require.Greater(t, s.dst.PartitionInfo("t-a", 0).HighWatermark, int64(sentAtATime), "the first part was sent")
		}
		require.Equal(t, 1, s.dst.committed("t-a"))
		denied.Store(false)
		s.says(line, 0, "")
		s.says(line, 0, "ed 0 records")
		require.Equal(t, []int{1 + many, 3, 1 + many}, []int{s.dst.committed("t-a"), s.dst.committed("t-b"), s.dst.committed("t-c")})
	})
}

// The clients have been on the other side in between, so only the source's log names the producer of the retry.
func TestH19ARetryThatTheMirrorHasBrought(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-1", 3)
		s.src.ShufflePartitionLeaders() // raises the leader epoch
		s.src.send("t-1", (&producers.FailoverState{}).MovedID(7), 1, 1)
		s.failedOver(1)
		const line = `{"topic":"t-1","partition":0,"offset":%d,"epoch":0,"timestamp":1000,"key":"aw==","value":"c2FtZQ==","producer":{"id":7,"epoch":0,"sequence":%d}}` + "\n"
		file := filepath.Join(t.TempDir(), "diverged.jsonl")
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, line+line, 3, 0, 4, 1), 0o600))
		s.says("diverged import --all --dry-run --without-source -i "+file, 0, "^Would import 2 records")
		s.says("diverged import --all -i "+file, 0, "^Imported 1 record.\nSkipped 1 record that producers have sent again")
	})
}

func TestAnImportWritesOnlyWhatIsSafeUnlessAsked(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-log", 1)
		s.src.create("t-table", 1, "cleanup.policy", "compact")
		s.failedOver(2)
		s.src.write("t-log", 0, 1)
		s.src.write("t-table", 0, 1)
		require.NoError(t, s.src.transact("plain", 2, "t-log").EndTransaction(t.Context(), kgo.TryCommit))
		require.NoError(t, s.src.transact("stateful", 4, "t-log", "t-table").EndTransaction(t.Context(), kgo.TryCommit))
		line := "diverged import --all -i " + s.asCut()
		for _, step := range []struct {
			flags, says string
			log, table  int
		}{
			{
				" --skip-transactions",
				`^Imported 1 record.\nSkipped 10 records that transactions.*Skipped 1 record of compacted topics \(t-table\)`, 2, 1,
			},
			{
				"", "^Imported 2 records.*Transactions had written 2 of them.*Skipped 5 records of compacted.*add --compacted.*Skipped 4 records of transactions", 4, 1,
			},
			{" --compacted", "^Imported 9 records", 8, 6},
			{"", "^Imported 0 records.\nSkipped 12 records that an import[^!]*$", 8, 6},
		} {
			dry := s.says(line+step.flags+" --dry-run", 0, "^Would import")
			require.Equal(t, strings.Replace(dry, "Would import", "Imported", 1), s.says(line+step.flags, 0, step.says))
			require.Equal(t, []int{step.log, step.table}, []int{s.dst.committed("t-log"), s.dst.committed("t-table")}, step.flags)
		}
	})
}

func TestADryImportIsRefusedLikeARealOne(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-1", 1, "max.message.bytes", "1000")
		s.failedOver(1)
		s.src.write("t-1", 0, 2)
		line := "diverged import --all -i " + s.asCut(`("key":"MQ==","value":)"eA=="`, `$1"`+strings.Repeat("eHh4", 500)+`"`)
		require.Equal(t, s.says(line+" --dry-run", 1, "offset 2 has 1501 bytes, and max.message.bytes is 1000"), s.says(line, 1, ""))
		require.Equal(t, 1, s.dst.committed("t-1"))
	})
}
