package app

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
)

// H10: until the ledger has been read to its end, the mirror topics are unknown, so no client gets a response. Afterwards every client
// does.
func TestNothingPassesBeforeTheLedgerIsRead(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		defer leaktest.None(t, goleak.IgnoreCurrent())
		src, dst := cluster(t, "S"), cluster(t, "D")
		release := make(chan struct{})
		dst.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			select {
			case <-release:
				return nil, nil, false
			default:
				return nil, errors.New("not now"), true
			}
		})
		r := configure(t, dst, "", everything(src, ", metadata_refresh: 1s")).start()
		cl := fakekafka.ClientAt(t, []string{r.bootstrap})
		short, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		require.Error(t, cl.Ping(short), "a client was answered before the ledger was read")
		code, body := get(t, r.admin+"/readyz")
		require.Equal(t, http.StatusServiceUnavailable, code)
		require.NotEmpty(t, body)
		code, _ = get(t, r.admin+"/livez")
		require.Equal(t, http.StatusOK, code)

		close(release)
		long, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, cl.Ping(long))
		r.awaitReady()
		cl.Close()
		require.NoError(t, r.stop())
		src.Close()
		dst.Close()
	})
}

// What is written to the source is read through the proxy at its own offsets,
// and /v1/status and /metrics speak of it.
func TestMirrorStatusAndMetrics(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		w := fakekafka.Client(t, src)
		_, err := kadm.NewClient(w).CreateTopic(t.Context(), 1, 1, nil, "orders")
		require.NoError(t, err)
		for i := range 10 {
			require.NoError(t, w.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: fmt.Append(nil, i)}).FirstErr())
		}
		require.NoError(t, src.DeleteRecords("orders", 0, 4))
		r := configure(t, dst, "", everything(src, ", metadata_refresh: 1s")).start()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		rd := fakekafka.ClientAt(t, []string{r.bootstrap}, kgo.ConsumeTopics("orders"),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.MetadataMinAge(50*time.Millisecond))
		var got []string
		for len(got) < 6 {
			fs := rd.PollFetches(ctx)
			require.NoError(t, ctx.Err())
			fs.EachRecord(func(x *kgo.Record) { got = append(got, fmt.Sprintf("%d:%s", x.Offset, x.Value)) })
		}
		require.Equal(t, []string{"4:4", "5:5", "6:6", "7:7", "8:8", "9:9"}, got)
		require.Eventually(t, func() bool {
			_, body := get(t, r.admin+"/v1/status")
			return strings.Contains(body, `"state": "MIRRORING"`) && strings.Contains(body, `"position": 10`) && strings.Contains(body, `"lag": 0`)
		}, time.Minute, 50*time.Millisecond)
		_, body := get(t, r.admin+"/metrics")
		require.Contains(t, body, "lockstep_ledger_partitions_owned 50")
		require.Contains(t, body, "lockstep_open_connections")
	})
}
