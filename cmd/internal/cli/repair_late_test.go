package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// failedOver returns a site whose topics, of 3 records each, are STOPPED. No Lockstep runs, so nothing new is mirrored.
func (s *site) failedOver(topics int) {
	s.start()
	s.ready(topics)
	s.says("stop --all", 0, "Nothing is missing")
	s.end()
}

func TestLateBesideTopicsThatChange(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		for _, topic := range []string{"t-again", "t-gone", "t-plain", "t-wide"} {
			s.src.create(topic, 3)
		}
		s.failedOver(4)
		_, err := s.src.adm.DeleteTopic(t.Context(), "t-gone")
		require.NoError(t, err)
		s.src.write("t-plain", 0, 7)
		s.src.grow("t-wide")
		s.src.write("t-wide", 1, 9)
		s.src.create("t-new", 5)
		s.src.create("unselected", 100)
		s.says("late list", 0,
			`has 21 records.*t-new +│ +0 │ +5 .*t-plain +│ +0 │ +7 .*t-wide +│ +1 │ +9 .*t-gone-0: the topic was deleted on the source`)
		s.says("late list --topic t-new", 0, "has 5 records")
		s.says("late list --topic t-wide --partition 1", 0, "has 9 records")
		s.says("late list --topic t-typo", 1, "^the ledger has no topic t-typo")
		require.Equal(t, 21, strings.Count(s.says("late export --all", 0, ""), `"origin":"late"`))

		out := s.says("late append --all", 1,
			`Appended 7 records.*t-new-0: [^\n]*--create --topic t-new --partitions 1.*t-wide-1: [^\n]*--alter --topic t-wide --partitions 2`)
		s.dst.grow("t-wide")
		s.dst.create("t-new", 0)
		s.says("late append --all", 1, `Appended 9 records.*t-new-0: the topic was never mirrored`)
		s.says(s.advice(out, "t-new-0"), 0, "Appended 5 records")
		s.says("late append --all", 0, "Appended 0 records.*Earlier runs have appended 21 records")
		require.EqualValues(t, 9+1, s.dst.PartitionInfo("t-wide", 1).HighWatermark, "the records and their marker")

		_, err = s.src.adm.DeleteTopic(t.Context(), "t-again")
		require.NoError(t, err)
		s.src.create("t-again", 0)
		s.src.write("t-wide", 1, 2)
		s.says("late list", 1, `has 2 records.*t-again-0: the source's topic was deleted and created again`)
	})
}

func TestLateAppendBesideBadTopics(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-compacted", 3, "cleanup.policy", "compact")
		s.src.create("t-denied", 3)
		s.src.create("t-plain", 3)
		s.failedOver(3)
		txn := fakekafka.Client(t, s.src.Cluster, kgo.TransactionalID("app"))
		require.NoError(t, txn.BeginTransaction())
		require.NoError(t, txn.ProduceSync(t.Context(), &kgo.Record{Topic: "t-compacted", Key: []byte("k")}).FirstErr())
		require.NoError(t, txn.EndTransaction(t.Context(), kgo.TryAbort))
		s.src.write("t-plain", 0, 2)
		s.says("late append --all", 0, "^Appended 2 records")

		for _, topic := range []string{"t-compacted", "t-denied", "t-plain"} {
			s.src.write(topic, 0, 4)
		}
		denied := s.dst.TopicInfo("t-denied").TopicID
		s.dst.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
			topic := r.(*kmsg.ProduceRequest).Topics[0]
			resp := r.ResponseKind().(*kmsg.ProduceResponse)
			resp.Topics = []kmsg.ProduceResponseTopic{{
				Topic:      topic.Topic,
				TopicID:    topic.TopicID,
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}},
			}}
			return resp, nil, topic.Topic == "t-denied" || topic.TopicID == denied
		})
		out := s.says("late append --all", 1,
			"Appended 4 records.*t-compacted-0: the topic is compacted.*t-denied-0: [^\n]*TOPIC_AUTHORIZATION_FAILED")
		s.says(s.advice(out, "t-compacted-0"), 0, "Appended 4 records")
		s.says("late append --all", 0, "Appended 4 records")
	})
}

func TestATopicDeletedHereIsNotLate(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-deleted", 3)
		s.src.create("t-wide", 3)
		s.start()
		s.ready(2)
		s.says("stop --all", 0, "Nothing is missing")
		_, err := s.dst.adm.DeleteTopic(t.Context(), "t-deleted")
		require.NoError(t, err)
		s.comesTo("status --check", exitFailedOver, "can write to 1 topic here")
		s.says("late list", 0, "no diverged records to read for 1 partition")

		s.src.grow("t-wide")
		s.src.write("t-wide", 1, 9)
		out := s.comesTo("status --check", exitFailedOver, "! 1 topic with new partitions on the source")
		s.says(s.advice(out, "Cause"), 0, "has 9 records")
		s.dst.grow("t-wide")
		time.Sleep(2 * time.Minute) // the append would wait that long for the producer
		s.comesTo("late append --all", 0, "Appended 9 records")
		s.comesTo("status --check", exitFailedOver, "^[^!]*$")
	})
}
