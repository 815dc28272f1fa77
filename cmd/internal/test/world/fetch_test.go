package world

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAFullAnswerListsItsAbortedTransactions(t *testing.T) {
	Run(t, Options{}, func(w *World) {
		const topic = "aborted"
		c := w.Cluster(ClusterOptions{ID: "fake", IP: "127.0.0.1", Brokers: 1})
		require.NoError(w, c.CreateTopic(topic, 1, nil))
		cl := w.Client(w.Net.Host("", "test"), c.Addr(0), kgo.TransactionalID(topic))
		require.NoError(w, cl.BeginTransaction())
		require.NoError(w, cl.ProduceSync(w.Context(), &kgo.Record{Topic: topic}).FirstErr())
		require.NoError(w, cl.EndTransaction(w.Context(), kgo.TryAbort))

		partition := kmsg.NewFetchRequestTopicPartition()
		partition.PartitionMaxBytes = 1 << 20
		fetch := kmsg.NewPtrFetchRequest()
		fetch.IsolationLevel = 1
		fetch.MaxBytes = 1
		fetch.SessionEpoch = -1
		fetch.Topics = []kmsg.FetchRequestTopic{{
			Topic: topic, TopicID: c.TopicInfo(topic).TopicID, Partitions: []kmsg.FetchRequestTopicPartition{partition},
		}}
		answer, err := fetch.RequestWith(w.Context(), cl.Broker(0))
		require.NoError(w, err)

		got := answer.Topics[0].Partitions[0]
		require.Len(w, got.AbortedTransactions, 1)
		var first kmsg.RecordBatch
		require.NoError(w, first.ReadFrom(got.RecordBatches))
		require.Len(w, got.RecordBatches, len(first.AppendTo(nil)), "the limit leaves room for no second batch")
	})
}
