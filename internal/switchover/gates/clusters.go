package gates

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// cluster holds the Kafka clients for the source or the destination, and caches that cluster's responses during one run of the gates.
type cluster struct {
	name string
	cl   *kgo.Client
	adm  *kadm.Client

	// The first round of gates, which probes both clusters, sets these fields.
	meta kadm.Metadata
	// offer describes what the cluster supports. The first round sets some of its fields, and the later gates set the others. No two gates
	// set the same field.
	offer *needs.Offer

	configs      ctxsync.Once[map[string]needs.Setting]
	activeGroups ctxsync.Once[[]groupmove.Group]
	stable       ctxsync.Once[ask.ListedOffsets]
}

func (s *checker) checkSource(ctx context.Context, f *findings) {
	if err := s.probeCluster(ctx, s.src, f); err != nil {
		f.refuseEvenForced(err.Error(),
			f.suggestCheck()+"; if the source is gone for good, fail over with "+s.command(f, "switch --source-lost"))
		return
	}
	for _, p := range s.parts {
		if r := p.Record; r != nil && r.SourceCluster != "" && r.SourceCluster != s.src.meta.Cluster {
			f.refuseEvenForced(fmt.Sprintf("the source is cluster %s, but topic %s was mirrored from cluster %s",
				s.src.meta.Cluster, p.Topic, r.SourceCluster), "correct source.bootstrap")
			return
		}
	}
}

func (s *checker) checkDestination(ctx context.Context, f *findings) {
	if err := s.probeCluster(ctx, s.dst, f); err != nil {
		f.refuseEvenForced(err.Error(), f.suggestCheck())
		return
	}
	if !s.Ledger.Fresh() {
		f.refuseEvenForced("this instance has not read the ledger lately", f.suggestCheck())
	}
	var underReplicated []string
	s.dst.meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if len(p.ISR) < len(p.Replicas) && s.Topic(p.Topic) {
			underReplicated = append(underReplicated, partitionName(p.Topic, p.Partition))
		}
	})
	if len(underReplicated) > 0 {
		f.warn("replicas of "+some("partition", underReplicated)+" are out of sync", "let the destination recover first")
	}
}

// probeCluster reads a cluster's metadata, and sends an ApiVersions request to each broker.
func (s *checker) probeCluster(ctx context.Context, c *cluster, f *findings) error {
	p, err := ask.All(ctx, c.cl)
	c.meta = p.Metadata
	if err != nil {
		return fmt.Errorf("the %s does not answer (%w)", c.name, err)
	}
	f.okText = fmt.Sprintf("cluster %s answers with %s", c.meta.Cluster, plural.Of(len(c.meta.Brokers), "broker"))
	var silent, leaderless []string
	var apis []*kmsg.ApiVersionsResponse
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, b := range c.meta.Brokers {
		wg.Go(func() {
			resp, err := c.cl.Broker(int(b.NodeID)).RetriableRequest(ctx, ask.Versions())
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent = append(silent, fmt.Sprintf("%d at %s:%d", b.NodeID, b.Host, b.Port))
			} else {
				apis = append(apis, resp.(*kmsg.ApiVersionsResponse))
			}
		})
	}
	wg.Wait()
	*c.offer = s.Comparer.Offer(c.name, c.meta, apis)
	if len(apis) == 0 {
		return fmt.Errorf("the %s does not answer at the addresses that it advertises", c.name)
	}
	f.RoundTripMicros = c.roundTrip(ctx).Microseconds()
	if len(silent) > 0 {
		f.refuse("there is no answer from "+some("broker", silent)+" of the "+c.name, f.suggestCheck())
	}
	c.meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if p.Leader < 0 && s.Topic(p.Topic) && !s.isNewPartition(p.Topic, p.Partition) {
			leaderless = append(leaderless, partitionName(p.Topic, p.Partition))
		}
	})
	if len(leaderless) > 0 {
		f.refuse("the "+c.name+" has no leader for "+some("partition", leaderless), "bring its brokers back, or "+forceRemedy)
		f.broken = leaderless
	}
	return nil
}

// roundTrip measures the duration of a request on a connection that is already open. It returns 0 if the request fails.
func (c *cluster) roundTrip(ctx context.Context) time.Duration {
	p, err := ask.Topics(ctx, c.cl)
	if err != nil {
		return 0
	}
	return time.Since(p.Asked)
}

const grantConfigs = "grant Lockstep's user DescribeConfigs on the destination cluster"

func (s *checker) checkPorts(_ context.Context, f *findings) {
	f.okText = "every broker of both clusters has an address at this instance's fronts"
	for i, l := range s.Listeners {
		if l.FrontMirror != s.Config.MirrorName() || l.SNI != (config.SNI{}) {
			continue
		}
		for _, c := range []*cluster{s.dst, s.src} {
			// The source is checked too. If one of its brokers has no port at the front, clients can't reach that broker now, or after a
			// switch back.
			var without []string
			for _, b := range c.meta.Brokers {
				if _, ok := l.BrokerPorts.Port(b.NodeID); !ok {
					without = append(without, strconv.Itoa(int(b.NodeID)))
				}
			}
			if len(without) > 0 {
				f.refuse(fmt.Sprintf("the front %s has no port for %s of the %s", l.Address, some("broker", without), c.name),
					fmt.Sprintf("widen listeners[%d].broker_ports and restart Lockstep, and add the ports to its load balancer", i))
			}
		}
	}
}

// checkRebalanceDelay checks how long the destination's coordinators delay the first rebalance of an empty classic group.
func (s *checker) checkRebalanceDelay(ctx context.Context, f *findings) {
	const key, what = "group.initial.rebalance.delay.ms", "how long the destination lets a new group wait"
	const remedy = "set " + key + "=0 on the destination's brokers, which needs their restart"
	if s.TwoSites {
		defer func() {
			f.okText = "any delay for new groups passes before clients are held back"
			f.warnings = nil
		}()
	}
	f.okText = "the destination starts a group without delay"
	values, err := s.dst.setting(ctx, key)
	if err != nil {
		f.requestFailed(what, err, grantConfigs)
	}
	longest := 0
	for _, v := range values {
		ms, err := strconv.Atoi(v)
		if err != nil {
			f.notKnown(what, "it is not known "+what+", because its brokers don't tell", remedy)
			return
		}
		longest = max(longest, ms)
	}
	f.RebalanceMillis = int64(longest)
	if longest > 0 {
		f.warn(fmt.Sprintf("consumers of classic groups will wait at least %v longer than producers",
			time.Duration(longest)*time.Millisecond), remedy)
	}
}
