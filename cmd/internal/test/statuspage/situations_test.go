//go:build stories

package statuspage_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
)

func TestAFirstStartShowsNothingSerious(t *testing.T) {
	o := operator{testbrowser.Start(t), t}
	primary, _, link := twoSites(t, ", max_bytes_per_second: 64KiB, fetch_partition_max_bytes: 64KiB",
		func(broker string, link *relay.Relay) {
			cl := fakekafka.ClientAt(t, []string{broker}, kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
			for range 500 {
				require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 30_000)}).FirstErr())
			}
			link.SetDown(true)
		})
	o.Open("http://" + primary.admin)
	o.Shows(".verdict.busy h1, .advice, .badge.bad", "^Starting: [^\n]*\nNext: Wait[^\n]*$")
	o.Shows("#table", "^Not known until the ledger of cluster standby is read")
	link.SetDown(false)
	o.Shows(".verdict.busy h1, .advice", "^Copying: [^\n]* records to go[^\n]*\nNext: Wait[^\n]*$")
	o.Shows("#table .badge.warn + .note", "^behind$")
}
