package worlds

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// idleFront is a time after which a front without clients has promised to show nothing more.
const idleFront = 11 * time.Second

// annex is a second instance of the primary's site, with a link of its own to the standby.
type annex struct {
	*twoSites
	address string
}

func runWithAnnex(t *testing.T, f func(s *twoSites, a annex, producer *kgo.Client)) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		n := *s.node(primary)
		n.ID = "annex"
		n.IP = "127.0.1.12"
		n.Dir = s.dir
		require.NoError(s, n.Save(n.File()))
		i, err := s.Serve("annex", filepath.Join(n.Dir, "lockstep.yaml"), filepath.Join(n.Dir, "log"))
		require.NoError(s, err)
		require.NoError(s, i.AwaitReady(20*time.Second))
		time.Sleep(idleFront)
		s.awaitProtected(standby, "t")
		f(s, annex{s, n.Address(9092)}, clients[primary])
	})
}

func (a annex) setLink(l simnet.Link) { a.Net.SetLink(standby, "annex", l) }

func (a annex) reader(more ...kgo.Opt) *kgo.Client {
	return a.Client(a.Net.Host(primary, "client"), a.address, more...)
}

// end returns the error of a front that doesn't know the end, and fails the test if it shows any but that of the acknowledged records.
func (a annex) end() error {
	a.Helper()
	ends, err := kadm.NewClient(a.reader(kgo.RequestRetries(0))).ListEndOffsets(a.Context(), "t")
	require.NoError(a, err)
	if ends["t"][0].Err == nil {
		require.EqualValues(a, len(a.written), ends["t"][0].Offset)
	}
	return ends["t"][0].Err
}

func TestFrontsThatAreCutOffAtDifferentMarksShowOneEnd(t *testing.T) {
	runWithAnnex(t, func(s *twoSites, a annex, producer *kgo.Client) {
		a.setLink(simnet.Link{Down: true})
		s.write(producer, "only one front has its mark")
		s.link(true)
		done := s.send(producer, "t", "waits")
		s.waits(done, 100*time.Millisecond)
		for range 3 {
			require.NoError(s, a.end())
			end, err := s.latest(primary)
			require.NoError(s, err)
			require.EqualValues(s, len(s.written), end)
			s.waits(done, 15*time.Second)
		}
		ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
		defer cancel()
		require.Len(s, a.reader(kgo.ConsumeTopics("t")).PollFetches(ctx).Records(), len(s.written), "a reader reaches that end")
		s.link(false)
		s.arrives(done, 30*time.Second)
		s.written = append(s.written, "waits")
		require.ErrorIs(s, a.end(), kerr.OffsetNotAvailable, "the other front has gone on")
	})
}

func TestAFrontThatAloneIsCutOffOrLagsShowsNoOlderEnd(t *testing.T) {
	runWithAnnex(t, func(s *twoSites, a annex, producer *kgo.Client) {
		a.setLink(simnet.Link{Delay: 900 * time.Millisecond})
		for range 3 {
			s.write(producer, "its mark comes late")
			require.NoError(s, a.end())
		}
		a.setLink(simnet.Link{Down: true})
		for range 3 {
			s.write(producer, "its mark does not come")
			require.ErrorIs(s, a.end(), kerr.OffsetNotAvailable)
			time.Sleep(idleFront)
		}
	})
}

func TestNoEndIsShownWhileAFrontWithClientsIsOutOfReach(t *testing.T) {
	runWithAnnex(t, func(s *twoSites, a annex, _ *kgo.Client) {
		a.setLink(simnet.Link{Down: true})
		s.write(s.client(standby), "through the other site")
		s.link(true)
		time.Sleep(2 * idleFront)
		if err := a.end(); err != nil {
			require.ErrorIs(s, err, kerr.OffsetNotAvailable)
		}
	})
}
