package worlds

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These are the acceptance cases of zero_loss. The topics whose names begin with t are protected.

const (
	holding = `, zero_loss: {topics: ["t.*"]}`
	goingOn = `, zero_loss: {topics: ["t.*"], without_standby: go_on}`
	isWhole = "Nothing that a front has acknowledged or shown is missing in t"
)

func runProtected(t *testing.T, keys string, f func(s *twoSites, clients map[string]*kgo.Client)) {
	runTwoSites(t, func(s *twoSites) {
		require.NoError(s, s.clusters[primary].CreateTopic("other", 1, nil))
		clients := s.begin()
		if keys != "" {
			s.awaitProtected(standby, "t")
		}
		f(s, clients)
	}, func(s *twoSites) { s.mirrorKeys = keys })
}

func (s *twoSites) awaitProtected(at string, topics ...string) {
	s.Helper()
	s.await(time.Minute, func() error {
		var v verdict.Result
		if err := s.get(at, "/v1/verdict", &v); err != nil {
			return err
		}
		var protected []string
		for i := 0; v.ZeroLoss != nil && i < len(v.ZeroLoss.Topics); i++ {
			if t := v.ZeroLoss.Topics[i]; t.Protected {
				protected = append(protected, t.Name)
			}
		}
		stillOn := len(topics) == 0 && v.ZeroLoss != nil // Without topics, the verdict must not mention zero_loss at all.
		if !slices.Equal(protected, topics) || stillOn {
			return fmt.Errorf("%+v %+v", v.ZeroLoss, v.Troubles)
		}
		return nil
	})
}

// send returns a channel that gets the outcome of a write.
func (s *twoSites) send(cl *kgo.Client, topic, value string) <-chan error {
	done := make(chan error, 1)
	cl.Produce(s.Context(), &kgo.Record{Topic: topic, Value: []byte(value)}, func(_ *kgo.Record, err error) { done <- err })
	return done
}

func (s *twoSites) waits(done <-chan error, d time.Duration) {
	s.Helper()
	select {
	case err := <-done:
		require.FailNow(s, "a write has not waited", "%v", err)
	case <-time.After(d):
	}
}

func (s *twoSites) arrives(done <-chan error, d time.Duration) {
	s.Helper()
	select {
	case err := <-done:
		require.NoError(s, err)
	case <-time.After(d):
		require.FailNow(s, "a write still waits")
	}
}

// share runs a member of a share group, and returns what tells its records. The broker gives a record up after a few deliveries,
// so a hold may use up only one (Z9).
func (s *twoSites) share(site string) (got func() []string) {
	var start kadm.Offsets
	start.AddOffset("t", 0, 0, -1)
	_, err := kadm.NewClient(s.client(site)).AlterShareGroupOffsets(s.Context(), "sharers", start)
	require.NoError(s, err)
	var mu sync.Mutex
	var values []string
	ctx, cancel := context.WithCancel(s.Context())
	var member sync.WaitGroup
	cl := s.client(site, kgo.ShareGroup("sharers"), kgo.ConsumeTopics("t"))
	s.Cleanup(func() { cancel(); member.Wait() })
	member.Go(func() {
		for ctx.Err() == nil {
			for r := range cl.PollFetches(ctx).RecordsAll() {
				mu.Lock()
				r.Ack(kgo.AckAccept)
				if r.DeliveryCount() <= 2 {
					values = append(values, string(r.Value))
				}
				mu.Unlock()
			}
		}
	})
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(values)
	}
}

func expect(want, got []string) error {
	if !slices.Equal(slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(got))) {
		return fmt.Errorf("%q instead of %q", got, want)
	}
	return nil
}

// dieUnderLoad loses a site behind a lagging link while its producer and its consumer work, and fails over. It returns what
// those were told and the other site lacks.
func (s *twoSites) dieUnderLoad(site string) (missing []string, report string) {
	ctx, cancel := context.WithCancel(s.Context())
	var mu sync.Mutex
	var told []string
	tell := func(r *kgo.Record) {
		mu.Lock()
		defer mu.Unlock()
		told = append(told, string(r.Value))
	}
	var working sync.WaitGroup
	producer, consumer := s.client(site), s.client(site, kgo.ConsumeTopics("t"))
	working.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			producer.Produce(ctx, kgo.StringRecord(fmt.Sprint(site, n)), func(r *kgo.Record, err error) {
				if err == nil {
					tell(r)
				}
			})
			time.Sleep(5 * time.Millisecond)
		}
	})
	working.Go(func() {
		for ctx.Err() == nil {
			consumer.PollFetches(ctx).EachRecord(tell)
		}
	})
	s.Net.SetLink(site, otherSite(site), simnet.Link{Delay: 100 * time.Millisecond})
	time.Sleep(time.Second)
	s.lose(site)
	cancel()
	working.Wait()
	report = s.run(otherSite(site), "switch --lost --to "+otherSite(site))
	there := s.read(otherSite(site))
	mu.Lock()
	defer mu.Unlock()
	require.Greater(s, len(told), 50)
	return slices.DeleteFunc(told, func(v string) bool { return slices.Contains(there, v) }), strings.Join(strings.Fields(report), " ")
}

func TestWithoutZeroLossALostSiteTakesRecordsAlong(t *testing.T) {
	runProtected(t, "", func(s *twoSites, _ map[string]*kgo.Client) {
		topics, err := kadm.NewClient(s.client(primary)).ListTopics(s.Context())
		require.NoError(s, err)
		require.NotContains(s, strings.Join(topics.Names(), " "), "journal")
		missing, report := s.dieUnderLoad(primary)
		require.NotEmpty(s, missing)
		require.NotRegexp(s, "Zero loss|zero_loss|Nothing that a front", report)
	})
}

func TestZeroLossHoldsInBothDirections(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		require.Contains(s, s.run(primary, "status"), "Zero loss: 1 topic protected now (t).")
		for _, site := range []string{primary, standby} {
			other := otherSite(site)
			missing, report := s.dieUnderLoad(site)
			require.Empty(s, missing)
			require.Contains(s, report, isWhole+", unless somebody has lifted the hold on cluster "+site+" since ")
			require.Contains(s, report, "In the other topics, records that cluster "+site+" acknowledged after")

			s.write(s.client(other), "the failover has lifted the hold")
			require.Contains(s, s.run(other, "status"), "Zero loss: no topic is protected now.")
			s.link(false)
			s.clusters[site].Up()
			s.start(site)
			s.awaitServing(time.Minute, site, other)
			s.await(time.Minute, func() error {
				if said, code := s.try(other, "failback --all"); code != 0 {
					return fmt.Errorf("%s", said)
				}
				return nil
			})
			s.awaitProtected(site, "t")
		}
	})
}

func TestAPlannedSwitchKeepsTheHold(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		took := s.write(clients[primary], "waits for the standby")
		require.GreaterOrEqual(s, took, 20*time.Millisecond)
		require.Less(s, took, 45*time.Millisecond)
		s.switchTo(primary, standby)
		s.link(true) // before the primary follows
		done := s.send(clients[standby], "t", "waits for the primary")
		s.waits(done, 20*time.Second)
		s.link(false)
		s.arrives(done, 40*time.Second)
		s.awaitProtected(primary, "t")
	})
}

// Small responses for another partition make a fetcher pause, unless it has a protected one.
func TestProtectedPartitionsKeepNoPace(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.Net.ResetLinks()
		time.Sleep(time.Second)
		alone := s.write(clients[primary], "alone")
		for range 5 {
			time.Sleep(time.Second)
			for range 3 {
				s.arrives(s.send(clients[primary], "other", "trickles"), time.Second)
				time.Sleep(300 * time.Microsecond)
			}
			require.Less(s, s.write(clients[primary], "behind those"), alone+time.Millisecond)
		}
	})
}

func TestAHoldOutlastsAnOutageUntilItIsLifted(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		producer, shared := clients[primary], s.share(primary)
		s.await(time.Minute, func() error { return expect(s.written, shared()) })
		s.link(true)
		done := s.send(producer, "t", "outlasts the outage")
		s.arrives(s.send(s.client(primary), "other", "is not protected"), time.Second)
		require.Equal(s, s.written, s.read(primary), "readers see only what the standby has")
		s.waits(done, time.Minute)
		require.Regexp(s, "writes to protected topics wait(?s:.*)lockstep lift", s.run(primary, "status --wide"))
		var there verdict.Result
		require.NoError(s, s.get(standby, "/v1/verdict", &there))
		require.Contains(s, there.ZeroLoss.Text, "protected (t), unless somebody has lifted the hold on cluster primary since")
		require.False(s, there.ZeroLoss.Topics[0].Protected, "the other site would not hear of a lift")
		require.Equal(s, s.written, shared(), "a share group sees only what the standby has")
		s.link(false)
		s.arrives(done, 40*time.Second)
		all := s.read(primary)
		require.Len(s, all, len(s.written)+1, "no retry is doubled")
		s.await(time.Minute, func() error { return expect(all, shared()) })

		s.lose(standby)
		require.NoError(s, s.instances[primary].Kill())
		s.mirrorKeys = ""
		s.start(primary)
		done = s.send(producer, "t", "a changed file lifts no hold")
		s.waits(done, 30*time.Second)
		s.run(primary, "lift")
		s.arrives(done, 10*time.Second)

		require.NoError(s, s.instances[primary].Kill())
		s.mirrorKeys = holding
		s.start(primary)
		s.write(producer, "the lift outlasts a restart")
		s.link(false)
		s.clusters[standby].Up()
		s.start(standby)
		s.awaitProtected(standby, "t")
		s.link(true)
		s.waits(s.send(producer, "t", "the hold is back"), 10*time.Second)
	})
}

// The standby is away, clients go on, the primary's cluster is lost, and the standby comes back.
func TestTheReportAfterClientsHaveGoneOn(t *testing.T) {
	for name, c := range map[string]struct {
		killed bool
		says   string
	}{
		"the fronts name the offsets": {false, "Despite zero_loss, records are missing: t-0 from offset 2 to at least 3."},
		"a front has died too":        {true, "Zero loss can't be confirmed for t, because the hold was lifted"},
	} {
		t.Run(name, func(t *testing.T) {
			runProtected(t, goingOn, func(s *twoSites, clients map[string]*kgo.Client) {
				s.clusters[standby].Down()
				require.InDelta(s, 4.5, s.write(clients[primary], "waits at first").Seconds(), 0.5)
				require.Less(s, s.write(clients[primary], "goes on"), 10*time.Millisecond)
				time.Sleep(time.Second)
				s.clusters[primary].Down()
				if c.killed {
					require.NoError(s, s.instances[primary].Kill())
				}
				s.clusters[standby].Up()
				time.Sleep(20 * time.Second)
				report := strings.Join(strings.Fields(s.run(standby, "switch --to standby --lost")), " ")
				require.Contains(s, report, c.says)
				require.NotContains(s, report, isWhole)
			})
		})
	}
}

func TestFrontsThatOutliveTheirClusterVouchWithoutACondition(t *testing.T) {
	runProtected(t, goingOn, func(s *twoSites, _ map[string]*kgo.Client) {
		time.Sleep(time.Second)
		s.clusters[primary].Down()
		require.Contains(s, strings.Join(strings.Fields(s.run(standby, "switch --to standby --lost")), " "), isWhole+". ")
	})
}

func TestNewAndRecreatedTopicsAreHeldAtOnce(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		admin := kadm.NewClient(clients[primary])
		_, err := admin.CreateTopic(s.Context(), 1, 1, nil, "t2")
		require.NoError(s, err)
		s.arrives(s.send(clients[primary], "t2", "prompts the mirror"), 4*time.Second)
		s.awaitProtected(primary, "t", "t2")

		s.link(true)
		_, err = admin.CreateTopic(s.Context(), 1, 1, nil, "t3")
		require.NoError(s, err)
		s.waits(s.send(s.client(primary), "t3", "has no copy yet"), 10*time.Second)
		require.NoError(s, s.clusters[primary].DeleteTopic("t"))
		require.NoError(s, s.clusters[primary].CreateTopic("t", 1, nil))
		s.waits(s.send(s.client(primary), "t", "lies below the old topic's mark"), 10*time.Second)
	})
}

// Only the spool has records behind an open transaction, and their owner dies with the source.
func TestRecordsBehindAHangingTransactionOutliveTheirOwner(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		hangs := s.client(primary, kgo.TransactionalID("hangs"), kgo.TransactionTimeout(10*time.Minute))
		require.NoError(s, hangs.BeginTransaction())
		s.arrives(s.send(hangs, "t", "is never committed"), 3*time.Second)
		for n := range 5 {
			require.Less(s, s.write(clients[primary], fmt.Sprint("behind it ", n)), 100*time.Millisecond)
		}
		s.lose(primary)
		require.NoError(s, s.instances[standby].Kill())
		s.start(standby)
		time.Sleep(2 * time.Minute) // longer than the spool keeps what no transaction buffer needs
		report := strings.Join(strings.Fields(s.run(standby, "switch --to standby --lost")), " ")
		require.Contains(s, report, isWhole)
		require.Contains(s, report, "But transactions whose markers have not reached t are absent there")
		require.Equal(s, s.written, s.read(standby))
	})
}

func TestZeroLossBeginsAndEndsWithAllFiles(t *testing.T) {
	runProtected(t, "", func(s *twoSites, clients map[string]*kgo.Client) {
		restart := func(site, keys string) {
			require.NoError(s, s.instances[site].Stop(time.Minute))
			s.mirrorKeys = keys
			s.start(site)
			s.awaitCheck(site, standby)
		}
		restart(primary, holding)
		require.Contains(s, strings.Join(strings.Fields(s.run(primary, "status --wide")), " "),
			"zero_loss begins when every instance has the same setting")
		require.Less(s, s.write(s.client(primary), "one file is not enough"), 20*time.Millisecond)
		restart(standby, holding)
		s.awaitProtected(primary, "t")

		metrics := scrape(s, s.Net.Host(primary, "prometheus"), instanceIP(primary)+":9644")
		require.Contains(s, metrics, `lockstep_zero_loss_protected{mirror="dc1",topic="t"} 1`)

		restart(standby, "")
		require.Contains(s, s.run(primary, "status --wide"), "instance at-standby runs without zero_loss")
		restart(primary, "")
		s.awaitProtected(primary)
		s.link(true)
		s.write(clients[primary], "needs no standby any more")
	})
}

func TestADrillTriesZeroLoss(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		require.Contains(s, s.run(primary, "drill --json"), "1 topic protected; zero_loss adds")
		s.awaitProtected(standby, "t")
	})
}

// scrape returns the metrics at an admin address.
func scrape(t require.TestingT, from network.Net, admin string) string {
	resp, err := (&http.Client{Transport: from.Transport()}).Get("http://" + admin + "/metrics")
	require.NoError(t, err)
	defer resp.Body.Close()
	metrics, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return string(metrics)
}
