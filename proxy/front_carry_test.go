package proxy

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// carryingFront is openFront between brokers whose versions are known.
func carryingFront(t testing.TB) (*frontRig, *rawClient) {
	r, c := openFront(t)
	r.knowVersions()
	return r, c
}

func (r *frontRig) knowVersions() {
	for _, side := range []epoch.Side{epoch.SideSource, epoch.SideDestination} {
		r.clusterOn(side).topology.snap.Store(&topoSnap{common: &versionRanges{}})
	}
}

func (c *rawClient) hearsEndOfFetch(corr int32) {
	c.t.Helper()
	got, body := c.answer()
	require.Equal(c.t, corr, got)
	a := &kmsg.FetchResponse{Version: 11}
	require.NoError(c.t, a.ReadFrom(body))
	require.Equal(c.t, kerr.InvalidFetchSessionEpoch.Code, a.ErrorCode)
	require.Empty(c.t, a.Topics)
}

func TestMoveKeepsConnectionsW9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, first := carryingFront(t)
		all := []*rawClient{first}
		for range 199 {
			all = append(all, r.client("source"))
		}
		idle := r.client("source")
		for round, to := range []epoch.Side{epoch.SideDestination, epoch.SideSource, epoch.SideDestination} {
			corr := int32(10 + 2*round)
			r.fence()
			for _, c := range all {
				c.send(slices.Concat(produceFrame(corr, 1), produceFrame(corr+1, 1)))
			}
			r.Open(to, 0)
			for _, c := range all {
				c.hears(corr, to.String())
				c.hears(corr+1, to.String())
			}
			left := map[epoch.Side]*slowBroker{epoch.SideDestination: r.src, epoch.SideSource: r.dst}[to]
			require.Nil(t, left.body(corr))
		}
		idle.send(produceFrame(2, 1))
		idle.hears(2, "destination")
		require.Zero(t, closedFor(r.p, ReasonSwitched))
		require.EqualValues(t, 201, r.stats.routed.Load())
	})
}

func TestMoveEndsLongPollsW9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := carryingFront(t)
		r.sendSlow(c, slices.Concat(fetchFrame(slow), fetchFrame(2)))
		r.fence()
		c.send(produceFrame(3, 1))
		r.Open(epoch.SideDestination, 0)
		c.hearsEndOfFetch(slow)
		c.hearsEndOfFetch(2)
		c.hears(3, "destination")

		r.src.release() // the source's late responses reach nobody
		c.send(produceFrame(4, 1))
		c.hears(4, "destination")
	})
}

// With Kafka's defaults, a JoinGroup waits 3 s in an empty group.
func TestMoveEndsARebalanceAsAnElectionDoesW9(t *testing.T) {
	join, sync := &kmsg.JoinGroupResponse{Version: 2}, &kmsg.SyncGroupResponse{Version: 2}
	for a, code := range map[kmsg.Response]*int16{join: &join.ErrorCode, sync: &sync.ErrorCode} {
		bubble.Sub(t, kmsg.NameForKey(a.Key()), func(t *bubble.T) {
			r, c := carryingFront(t)
			r.sendSlow(c, request(a.Key(), a.GetVersion(), slow, nil, nil))
			r.fence()
			c.send(produceFrame(3, 1))
			r.Open(epoch.SideDestination, 0)
			corr, body := c.answer()
			require.EqualValues(t, slow, corr)
			require.NoError(t, a.ReadFrom(body))
			require.Equal(t, kerr.NotCoordinator.Code, *code)
			c.hears(3, "destination")
			require.Zero(t, closedFor(r.p, ReasonSwitched))
		})
	}
}

// fetchAsker handles each Fetch as the mirror topics' handler does, with a request of its own.
type fetchAsker struct {
	noHandler
	ended chan error
}

func (fetchAsker) Intercepts(h protocol.RequestHeader) bool { return h.Key == protocol.KeyFetch }

func (f fetchAsker) Handle(x virtual.Exchange) {
	x.Send(&kmsg.FetchRequest{Version: 11}, func(body []byte, err error) {
		f.ended <- err
		x.Reply([][]byte{body})
	})
}

func TestMoveEndsAHandledFetchW9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := carryingFront(t)
		handler := fetchAsker{ended: make(chan error, 1)}
		r.p.destination.handler = handler
		r.switchTo(epoch.SideDestination, 0)
		c := r.client("destination")
		c.send(fetchFrame(slow))
		eventually(t, "the broker has the request", func() bool { return r.dst.body(slow) != nil })
		r.switchTo(epoch.SideSource, 0)
		c.hearsEndOfFetch(slow)
		require.ErrorIs(t, <-handler.ended, virtual.ErrExchangeOver)
		c.send(produceFrame(2, 1))
		c.hears(2, "source")
		eventually(t, "no memory is held", func() bool { held, _ := r.p.pool.Buffered(); return held == 0 })
	})
}

func TestMoveClosesWhatCantBeCarriedW14(t *testing.T) {
	for name, prepare := range map[string]func(*frontRig, *rawClient){
		"a login": func(_ *frontRig, c *rawClient) {
			c.send(request(protocol.KeySaslHandshake, 1, 2, nil, nil))
			c.hears(2, "source")
		},
		"close_at_switch": func(r *frontRig, _ *rawClient) { r.p.listeners[0].CloseAtSwitch = true },
		"a heartbeat that stays unanswered": func(r *frontRig, c *rawClient) {
			r.sendSlow(c, request(keyHeartbeat, 0, slow, nil, nil))
		},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r, c := carryingFront(t)
			prepare(r, c)
			r.fence()
			c.send(produceFrame(3, 1))
			r.Open(epoch.SideDestination, 0)
			require.Empty(t, c.ended())
			require.Nil(t, r.src.body(3))
			require.Nil(t, r.dst.body(3))
		})
	}
}

func TestMoveKeepsOnlyVersionsThatBothSidesSpeakW9(t *testing.T) {
	proxytest.LeakCheck(t)
	old := fakeCluster(t, "old", 1, kfake.MaxVersions(kversion.V3_7_0()))
	r := frontBetween(t, old.ListenAddrs(), fakeCluster(t, "new", 1).ListenAddrs(), nil)
	greeted := func() *factConn {
		c := r.broker(0)
		require.Zero(t, factAsk[*kmsg.ApiVersionsResponse](c, &kmsg.ApiVersionsRequest{}).ErrorCode)
		return c
	}
	shows := func(c *factConn) string {
		return *factAsk[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{Version: 7}).ClusterID
	}
	modest := greeted()
	r.switchTo(epoch.SideDestination, 0)
	require.Equal(t, "new", shows(modest))
	greeted()
	r.switchTo(epoch.SideSource, 0)
	require.Equal(t, "old", shows(modest))
	eventually(t, "the client that knows newer versions must ask again", func() bool { return closedFor(r.p, ReasonSwitched) == 1 })
}

func TestCarriedClientLeavesItsStandInW10(t *testing.T) {
	proxytest.LeakCheck(t)
	src := fakeCluster(t, "old", 3)
	r := frontBetween(t, src.ListenAddrs(), fakeCluster(t, "new", 1).ListenAddrs(), nil)
	c := r.broker(2)
	broker := func() (id int32) {
		factAsk[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{Version: 7})
		_, err := r.p.onLoops(func(l *loop) int {
			r.sessionsOn(l, func(s *session) { id = s.brokerID })
			return 0
		})
		require.NoError(t, err)
		return id
	}
	require.EqualValues(t, 2, broker())
	r.switchTo(epoch.SideDestination, 0)
	require.EqualValues(t, bootstrap, broker())
	r.switchTo(epoch.SideSource, 0)
	require.EqualValues(t, 2, broker())
}
