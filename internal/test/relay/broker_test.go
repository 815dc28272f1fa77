package relay

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestABrokerLooksOlderAndMissesRequests(t *testing.T) {
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, l.Close())
	r := ToBroker(t, l.Addr().String(), c.ListenAddrs()[0])
	r.SetMaxFetch(11)
	conn, err := new(kconn.Dialer).Init().Dial(t.Context(), l.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	fetch := kmsg.NewPtrFetchRequest()
	fetch.Version, err = conn.Version(fetch.Key(), 4, 16)
	require.NoError(t, err)
	_, err = conn.Request(t.Context(), fetch)
	require.NoError(t, err)
	require.Equal(t, map[int16]int{11: 1}, r.Fetches())

	r.OnRequest(func(key int16, _ []byte) bool { return key != fetch.Key() })
	_, err = conn.Request(t.Context(), fetch)
	require.Error(t, err)
}
