package app

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestReplacedDestination(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, port := cluster(t, "S"), ports(t, 1)
		destination := func(id string) *kfake.Cluster {
			return fakekafka.Start(t, kfake.ClusterID(id), kfake.Ports(port))
		}
		client := func(c *kfake.Cluster) *kgo.Client {
			return fakekafka.Client(t, c, kgo.MetadataMinAge(50*time.Millisecond))
		}
		mirrored := func(c *kfake.Cluster) {
			adm := kadm.NewClient(client(c))
			require.Eventually(t, func() bool {
				ends, _ := adm.ListEndOffsets(t.Context(), "orders")
				return ends["orders"][0].Offset == 1
			}, 2*time.Minute, 50*time.Millisecond)
		}
		_, err := kadm.NewClient(client(src)).CreateTopic(t.Context(), 1, 1, nil, "orders")
		require.NoError(t, err)
		require.NoError(t, client(src).ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
		dst := destination("old")
		r := configure(t, dst, "", everything(src, ", metadata_refresh: 1s")).start()
		mirrored(dst)

		dst.Close()
		dst = destination("new")
		mirrored(dst)
		_, body := get(t, r.admin+"/v1/topics")
		require.Contains(t, body, "its id was old and is new")

		// A ledger that is deleted under its mirror topics is not replaced by an empty one.
		adm := kadm.NewClient(client(dst))
		_, err = adm.DeleteTopic(t.Context(), ledger.Topic)
		require.NoError(t, err)
		require.Never(t, func() bool {
			_, body := get(t, r.admin+"/readyz")
			return strings.Contains(body, "shutting down") || dst.TopicInfo(ledger.Topic) != nil
		}, (replacedThreshold+2)*destinationCheckInterval, 50*time.Millisecond)
		require.NoError(t, r.stop())
	})
}
