//go:build long

//test:part incidents

package e2e_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// appendNumbers writes one batch whose keys and values are the numbers from first up to end, and returns its offset.
func appendNumbers(ctx context.Context, t *testing.T, at, topic string, first, end int) int64 {
	t.Helper()
	var kvs []string
	for i := first; i < end; i++ {
		kvs = append(kvs, fmt.Sprintf("%d=%d", i, i))
	}
	base, err := content.Produce(ctx, at, topic, 0, content.BatchOf(0, time.Now().UnixMilli(), 0, kvs...))
	require.NoError(t, err)
	return base
}

// The ledger is deleted under a running instance, and once more while none runs. Clients get either what they got
// before, or an error.
func TestLostLedger(t *testing.T) {
	const running, stopped, twice, compacted, aged, ordinary = "lostl-running", "lostl-stopped", "lostl-twice", "lostl-compacted", "lostl-aged", "ordinary"
	ctx := withTimeout(t, 3*time.Minute)
	src, dst := sharedSource(t), destination(t, 1)
	for _, topic := range []string{running, stopped, twice, aged} {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
		appendNumbers(ctx, t, src.Bootstrap(), topic, 0, 100)
		appendNumbers(ctx, t, src.Bootstrap(), topic, 100, 110)
		require.NoError(t, content.DeleteRecords(ctx, src.Bootstrap(), topic, 0, 100))
	}
	kind, err := content.Get("compacted")
	require.NoError(t, err)
	require.NoError(t, kind.Create(ctx, src, compacted))
	require.NoError(t, content.CreateTopic(ctx, dst.Bootstrap(), ordinary, 1, nil))
	appendNumbers(ctx, t, dst.Bootstrap(), ordinary, 0, 3)
	l := e2e.Start(t, &binary, e2e.Setup{
		Older:       e2e.WithoutFront,
		Source:      src,
		Destination: dst,
		Include:     []string{"lostl-.*"},
		Front:       true,
		Limits:      []string{"drain_timeout: 1s"},
	})
	proxy := l.Bootstrap()
	adm := adminAt(t, dst.Bootstrap())
	dir := t.TempDir()
	all := []string{running, stopped, twice, compacted, aged}
	for _, topic := range all {
		l.WaitCaughtUp(ctx, topic, 1)
	}
	says := func(code int, args []string, texts ...string) string {
		t.Helper()
		out, got := l.CLI(ctx, args...)
		require.Equal(t, code, got)
		for _, text := range texts {
			require.Contains(t, out, text)
		}
		return out
	}
	soon := func(what string, ok func() bool) {
		t.Helper()
		await.Poll{Every: 200 * time.Millisecond}.Until(ctx, t, what, ok)
	}
	status := func(text string) (out string) {
		t.Helper()
		soon("status says "+text, func() bool { out, _ = l.CLI(ctx, "status", "--json"); return strings.Contains(out, text) })
		return out
	}
	deleteLedger := func() {
		_, err := adm.DeleteTopic(ctx, ledger.Topic)
		require.NoError(t, err)
	}

	old, remembered := filepath.Join(dir, "old.json"), filepath.Join(dir, "remembered.json")
	says(0, []string{"ledger", "export", "--output", old})
	l.Verb(ctx, nil, "stop", "--topic", stopped, "--topic", twice, "--topic", aged)
	for _, topic := range []string{stopped, twice, aged} {
		appendNumbers(ctx, t, proxy, topic, 500, 505)
	}
	appendNumbers(ctx, t, src.Bootstrap(), twice, 110, 120)
	l.Verb(ctx, nil, "start", "--topic", twice) // hides the five local records
	l.Verb(ctx, nil, "stop", "--topic", twice)
	appendNumbers(ctx, t, proxy, twice, 600, 602)
	appendNumbers(ctx, t, proxy, aged, 505, 510)
	require.NoError(t, content.DeleteRecords(ctx, proxy, aged, 0, 115)) // no stamp is left
	shown := map[string][]oracle.Rec{}
	for _, topic := range all {
		shown[topic] = recordsAt(ctx, t, proxy, topic)
	}
	require.NoError(t, adm.CommitAllOffsets(ctx, "reader", kadm.Offsets{
		aged: {0: {Topic: aged, At: 116, LeaderEpoch: shown[aged][0].LeaderEpoch}},
	}))
	same := func(topics ...string) {
		t.Helper()
		for _, topic := range topics {
			soon(topic+" is served", func() bool { _, err := oracle.VisibleEnd(ctx, proxy, topic, 0); return err == nil })
			require.Empty(t, oracle.Diff(shown[topic], recordsAt(ctx, t, proxy, topic)), topic)
		}
	}
	refused := func(topics ...string) {
		t.Helper()
		known, err := adm.ListTopics(ctx, topics...)
		require.NoError(t, err)
		for _, topic := range topics {
			req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
			p.PartitionMaxBytes = 1 << 20
			req.Topics = []kmsg.FetchRequestTopic{
				{Topic: topic, TopicID: known[topic].ID, Partitions: []kmsg.FetchRequestTopicPartition{p}},
			}
			resp, err := req.RequestWith(ctx, clientAt(t, proxy).Broker(1))
			require.NoError(t, err)
			answer := resp.Topics[0].Partitions[0]
			require.Empty(t, answer.RecordBatches, topic)
			require.True(t, kerr.IsRetriable(kerr.ErrorForCode(answer.ErrorCode)), "%s: error code %d", topic, answer.ErrorCode)
		}
	}

	deleteLedger()
	status("the ledger was deleted")
	says(0, []string{"ledger", "export", "--output", remembered})
	says(0, []string{"ledger", "import", "--input", remembered})
	status(`"STOPPED"`)
	same(all...)
	appendNumbers(ctx, t, src.Bootstrap(), running, 110, 115)
	shown[running] = l.RequireSame(ctx, proxy, src.Bootstrap(), running, 0)

	l.Stop()
	deleteLedger()
	out := says(1, []string{"check", "--json"}, "[lostl-aged lostl-compacted lostl-running lostl-stopped lostl-twice] were mirrored here")
	require.NotContains(t, out, "another origin")
	l.Launch()
	require.NotRegexp(t, `another origin|delete (it|them|the)`, status("lost with the ledger"))
	refused(all...)
	require.Len(t, recordsAt(ctx, t, proxy, ordinary), 3)
	require.Contains(t, l.Log(), "the front stays shut until the ledger is imported")

	says(1, []string{
		"ledger", "import", "--input", old, "--wide",
	}, "lostl-stopped-0 is not back, because it was failed over",
		"lostl-running-0 is not back, because its mirroring was restarted or its log truncated")
	refused(running, stopped, twice, aged)
	says(1, []string{"ledger", "rebuild"}) // it must be told where the front's clients are
	refused(stopped)
	says(0, []string{"ledger", "rebuild", "--clients-on", "source"})
	same(all...)
	require.EqualValues(t, 115, appendNumbers(ctx, t, proxy, stopped, 505, 506))
	l.WaitState(ctx, running, 1, "PAUSED")
	l.Verb(ctx, nil, "resume", "--topic", running)
	appendNumbers(ctx, t, src.Bootstrap(), running, 115, 120)
	require.Len(t, l.RequireSame(ctx, proxy, src.Bootstrap(), running, 0), 20)
	require.Len(t, recordsAt(ctx, t, l.Front(), stopped), 10, "the front shows the source")

	// Without the descriptions, only a group's leader epoch shows that there was a failover.
	l.Stop()
	deleteLedger()
	_, err = adm.DeleteTopic(ctx, ledger.FailoversTopic)
	require.NoError(t, err)
	l.Launch()
	status("lost with the ledger")
	says(1, []string{
		"ledger", "rebuild", "--clients-on", "source", "--wide",
	}, "lostl-aged-0 is not back, because clients have written to it")
	refused(aged, stopped)
	says(0, []string{"ledger", "rebuild", "--as-is", "--topic", aged})
	shown[aged] = recordsAt(ctx, t, dst.Bootstrap(), aged)
	same(aged)
}
