package worlds

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// ledgersWith returns the sites whose ledger has an instance's entry.
func (s *twoSites) ledgersWith(instance string) (found []string) {
	for _, site := range []string{primary, standby} {
		v, err := ledger.ReadOnce(s.Context(), s.ledgerOptions(site))
		require.NoError(s, err)
		if v.Instance(instance) != nil {
			found = append(found, site)
		}
	}
	return found
}

func (s *twoSites) awaitForgotten(instance string) {
	s.Helper()
	s.await(timing.ForgetAfter+timing.Lease, func() error {
		if left := s.ledgersWith(instance); len(left) > 0 {
			return fmt.Errorf("%s is still in the ledger of %v", instance, left)
		}
		return nil
	})
}

// cutOff breaks or mends the links between the instance at a site and the brokers of the given clusters. Clients still reach the instance.
func (s *twoSites) cutOff(site string, cut bool, clusters ...string) {
	for _, cluster := range clusters {
		s.Net.SetLink("at-"+site, cluster+"-broker-0", simnet.Link{Down: cut})
		s.Net.SetLink(cluster+"-broker-0", "at-"+site, simnet.Link{Down: cut})
	}
}

// writtenByClients returns the values that clients have written to a cluster's own log, as opposed to those that the mirror has copied.
func (s *twoSites) writtenByClients(cluster string) (values []string) {
	cl := s.Client(s.Net.Host(cluster, "admin"), s.clusters[cluster].Addr(0), kgo.ConsumeTopics("t"))
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		for _, r := range cl.PollFetches(ctx).Records() {
			if r.ProducerID >= -1 {
				values = append(values, string(r.Value))
			}
		}
	}
	return values
}

func TestW48AReplacedMachineNeedsNoCommand(t *testing.T) {
	for name, keys := range map[string]string{"plain": "", "zero_loss": holding} {
		for _, site := range []string{primary, standby} {
			t.Run(name+" at "+site, func(t *testing.T) {
				runProtected(t, keys, func(s *twoSites, clients map[string]*kgo.Client) {
					require.NoError(s, s.instances[site].Kill())
					s.startAs(world.TwoSites, site, func(f *world.File) { f.ID = "successor" })
					// No alert fires for a blocking problem within 30 s, or for a warning within 30 minutes.
					time.Sleep(25 * time.Second)
					for range 35 {
						v := s.verdictAt(site)
						require.Len(s, v.Troubles, 1)
						require.Equal(s, verdict.KindInstanceGone, v.Troubles[0].Kind)
						require.False(s, v.Troubles[0].Blocks)
						require.True(s, keys == "" || v.ZeroLoss.Topics[0].Protected)
						time.Sleep(time.Second)
					}
					said, code := s.try(site, "switch --check --to standby")
					require.NotZero(s, code, "the instance may only be cut off")
					require.Contains(s, said, "wait until it has reached no cluster for 90 s")

					s.awaitForgotten("at-" + site)
					s.awaitCheck(site, standby)
					require.Empty(s, s.verdictAt(site).Troubles)
					if keys != "" {
						s.awaitProtected(standby, "t")
					}
					for _, to := range []string{standby, primary} {
						s.switchTo(site, to)
						s.write(clients[site], "on "+to)
					}
					require.Equal(s, s.written, s.read(site))
				})
			})
		}
	}
}

func TestW48AForgottenInstanceWritesNothingToTheOldCluster(t *testing.T) {
	for name, silence := range map[string]func(s *twoSites, on bool){
		"frozen":  func(s *twoSites, on bool) { s.instances[primary].SetFrozen(on) },
		"cut off": func(s *twoSites, on bool) { s.cutOff(primary, on, primary, standby) },
	} {
		for protection, keys := range map[string]string{"plain": "", "zero_loss": holding} {
			t.Run(name+", "+protection, func(t *testing.T) {
				runProtected(t, keys, func(s *twoSites, clients map[string]*kgo.Client) {
					onPrimary := s.writtenByClients(primary)
					require.Equal(s, s.written, onPrimary)
					silence(s, true)
					result := make(chan error, 1)
					clients[primary].Produce(s.Context(), kgo.StringRecord("meanwhile"), func(_ *kgo.Record, err error) { result <- err })

					s.awaitForgotten("at-" + primary)
					s.switchTo(standby, standby)
					require.Empty(s, result)
					silence(s, false)
					s.awaitServing(time.Minute, primary, standby)
					require.Contains(s, s.node(primary).ReadLog(), ledger.ErrForgotten.Error())
					require.NoError(s, <-result)
					s.written = append(s.written, "meanwhile")
					require.Equal(s, s.written, s.read(standby))
					require.Equal(s, onPrimary, s.writtenByClients(primary))

					// The instance takes part again.
					s.switchTo(primary, primary)
					s.write(clients[primary], "back")
					require.Equal(s, s.written, s.read(primary))
				})
			})
		}
	}
}

func TestW48AnInstanceThatReachesNoLedgerShutsAndOpensAgain(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		s.cutOff(primary, true, primary, standby)
		time.Sleep(timing.ServeUnheard + time.Second)
		require.EqualValues(s, sites.Unheard, s.standing(primary).Shut)
		s.cutOff(primary, false, primary, standby)
		s.write(clients[primary], "afterwards")
		require.NotContains(s, s.node(primary).ReadLog(), "starting over", "nobody has forgotten it")
	})
}

func TestW48AnInstanceThatReachesOneLedgerIsNotForgotten(t *testing.T) {
	for _, unreachable := range []string{primary, standby} {
		t.Run(unreachable, func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				clients := s.begin()
				s.cutOff(primary, true, unreachable)
				time.Sleep(2 * timing.ForgetAfter)
				require.Equal(s, []string{primary, standby}, s.ledgersWith("at-"+primary))
				require.NotEqualValues(s, sites.Unheard, s.standing(primary).Shut)
				if unreachable == standby {
					s.write(clients[primary], "without the standby")
					return
				}
				said, code := s.try(standby, "switch --to standby")
				require.NotZero(s, code)
				require.Contains(s, said, "instance at-primary is silent")
			})
		})
	}
}

// Each site hears nothing of the other's instance, which may be serving clients.
func TestW48ACutLinkForgetsNobody(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		s.link(true)
		time.Sleep(2 * timing.ForgetAfter)
		s.write(clients[primary], "while the link is cut")
		for _, site := range []string{primary, standby} {
			require.Equal(s, []string{primary, standby}, s.ledgersWith("at-"+site))
		}
		s.link(false)
		s.switchTo(primary, standby)
		require.NotContains(s, s.node(primary).ReadLog()+s.node(standby).ReadLog(), "starting over")
	})
}

func TestW48ASiteWithoutInstancesIsStillReported(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		require.NoError(s, s.instances[standby].Kill())
		s.awaitForgotten("at-" + standby)
		said, code := s.try(primary, "status --check")
		require.NotZero(s, code)
		require.Contains(s, said, "no instance runs at the site of standby")
	})
}

// Without a ledger on the source, a front must serve on while the destination is down. So its silence proves nothing.
func TestW48TheFrontOfAReadOnlyClusterPromisesNothing(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.cutOff(standby, true, standby)
		time.Sleep(2 * timing.ForgetAfter)
		s.write(cl, "without the destination")

		require.NoError(s, s.instances[standby].Kill())
		s.startAs(world.ReadOnly, standby, func(f *world.File) { f.ID = "successor" })
		s.cutOff(standby, false, standby)
		time.Sleep(2 * timing.ForgetAfter)
		said, code := s.try(standby, "switch --to standby")
		require.NotZero(s, code)
		require.Contains(s, said, "lockstep forget at-standby")
		require.NotContains(s, said, "wait until")
		s.run(standby, "forget at-standby")
		s.switchTo(standby, standby)
	})
}
