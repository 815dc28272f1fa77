//go:build long

//test:part rest

package proxy

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Producers of all kinds write to a STOPPED partition, on real Kafka.
func TestStoppedOverKafka(t *testing.T) {
	testkafka.Require(t, "python3")
	c := testkafka.Start(t, testkafka.Options{})
	writeStoppedWithFranz(t, c.Seeds(), func(ctx context.Context, addr string, kept []int64, lmo int64) (more []int64) {
		type producer = func(context.Context, string, string, int32, int, ...string) ([]clients.Meta, error)
		for _, produce := range []producer{clients.JavaProduce, clients.PythonProduce} {
			lines, err := produce(ctx, addr, "m", 0, 4)
			require.NoError(t, err)
			require.Len(t, lines, 4)
			for _, l := range lines {
				require.Empty(t, l.Error)
				more = append(more, l.Offset)
			}
		}
		want := append(slices.Clone(kept), more...)
		for _, r := range clients.Readers() {
			res, err := r.Read(ctx, clients.Read{
				Bootstrap: addr, Topic: "m", Isolation: oracle.ReadCommitted, From: fmt.Sprint("offset:", lmo), Expect: len(want),
			})
			require.NoError(t, err, r.Name)
			var got []int64
			for _, rec := range res.Of(0) {
				got = append(got, rec.Offset)
			}
			require.Equal(t, want, got, r.Name)
		}
		return more
	})
}
