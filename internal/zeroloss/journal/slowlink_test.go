package journal

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	m.Run()
}

func TestAJournalIsWrittenAndReadOverASlowLink(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t)
		t.Net.SetLink(simnet.Anywhere, simnet.Anywhere, simnet.Link{Rate: 10_000})
		j := open(t, c, brokerlogin.Options(t.Net.Host("far", "front"), c.ListenAddrs(), brokerlogin.Security{})...)
		many := []zeroloss.Entry{claim(), mark(7)}
		for range 5000 {
			many = append(many, zeroloss.Entry{Takeover: &zeroloss.Takeover{Topic: rand.Text(), Token: 1, History: "h"}})
		}
		began := time.Now()
		_, err := j.Write(t.Context(), many...)
		require.NoError(t, err)
		require.Greater(t, time.Since(began), fetchMaxWait+requestTimeout)
		awaitSafe(t, j, 7)
	})
}
