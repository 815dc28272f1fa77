package entities

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	goleak.VerifyTestMain(m)
}

const reset = "share.auto.offset.reset"

type rig struct {
	Mirror
	t        testing.TB
	src, dst *kfake.Cluster
}

// newRig has a group g with an offset and a config on the source.
func newRig(t testing.TB, source, destination *kversion.Versions) *rig {
	r := &rig{t: t}
	r.src = fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.MaxVersions(source))
	r.dst = fakekafka.Start(t, kfake.NumBrokers(1), kfake.MaxVersions(destination))
	r.Mirror = Mirror{Name: "m", Source: fakekafka.Client(t, r.src), Destination: fakekafka.Client(t, r.dst)}
	r.commit("g")
	r.configure("g")
	return r
}

func (r *rig) commit(group string) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group
	req.Topics = []kmsg.OffsetCommitRequestTopic{
		{Topic: "t", TopicID: r.src.TopicInfo("t").TopicID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
	}
	_, err := req.RequestWith(r.t.Context(), r.Source)
	require.NoError(r.t, err)
}

func (r *rig) configure(group string) {
	refused, err := topicadmin.Groups.AlterEach(r.t.Context(), r.Source, map[string]topicrules.Plan{
		group: {Alter: map[string]string{reset: "earliest"}},
	})
	require.NoError(r.t, err)
	require.Empty(r.t, refused)
}

func (r *rig) compare(k *Kind) *Diff {
	d, err := k.Compare(r.t.Context(), r.Mirror)
	require.NoError(r.t, err)
	return d
}

// described counts the resources whose configs a cluster is asked for.
func described(c *kfake.Cluster) *atomic.Int64 {
	var n atomic.Int64
	c.ControlKey(kmsg.DescribeConfigs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		n.Add(int64(len(q.(*kmsg.DescribeConfigsRequest).Resources)))
		return nil, nil, false
	})
	return &n
}

func TestAMirrorTakesOverTheNotesOfItsWaves(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, k := newRig(t, kversion.V4_3_0(), kversion.V4_3_0()), sureQuotas()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		require.NoError(t, ledger.EnsureTopic(ctx, kadm.NewClient(r.Destination), 0))
		opts := fakekafka.Options(t, r.dst.ListenAddrs())
		view, ended := ledger.NewView(ledger.ViewOptions{Client: opts}), make(chan error, 1)
		go func() { ended <- view.Run(ctx) }()
		t.Cleanup(func() { require.NoError(t, <-ended) })
		require.NoError(t, view.WaitReady(ctx))
		w, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: view})
		require.NoError(t, err)
		defer w.Close()

		// The wave was the last to set a, the mirror b, and an operator c.
		rates := func(a, b, c string) Values {
			return Values{"user=a": {rate: a}, "user=b": {rate: b}, "user=c": {rate: c}}
		}
		for name, set := range map[string]Values{"m": rates("1", "2", "1"), "wave": rates("2", "1", "2")} {
			require.NoError(t, w.PutNotes(ctx, confignote.Entities{From: "src", Set: set}.Notes(view, string(k.Name), name)...))
		}
		for cl, all := range map[*kgo.Client]Values{r.Source: rates("3", "3", "3"), r.Destination: rates("2", "2", "9")} {
			for entity, values := range all {
				_, err := k.alter(ctx, cl, map[string]topicrules.Plan{entity: {Alter: values}}, false)
				require.NoError(t, err)
			}
		}
		r.Notes, r.Waves = view, []string{"wave"}
		require.NoError(t, k.Apply(ctx, r.Mirror, r.compare(k), "src", w))
		here, err := k.readFromDestination(ctx, r.Destination)
		require.NoError(t, err)
		require.Equal(t, rates("3", "3", "9"), here.values)
		require.Equal(t, Values{"user=a": {rate: "3"}, "user=b": {rate: "3"}}, confignote.CopiedFrom(view, string(k.Name), "src").Set)
	})
}

func TestACopyThatArrivesDuringAComparisonIsNotCopiedBack(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, k := newRig(t, kversion.V4_3_0(), kversion.V4_3_0()), sureQuotas()
		_, err := k.alter(t.Context(), r.Source, map[string]topicrules.Plan{"user=a": {Alter: map[string]string{rate: "3"}}}, false)
		require.NoError(t, err)
		require.Equal(t, 1, r.compare(k).Changes)

		var noted atomic.Bool
		r.src.ControlKey(kmsg.DescribeClientQuotas.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
			noted.Store(true)
			return nil, nil, false
		})
		r.Reverse = func() ReverseCopies {
			if !noted.Load() {
				return ReverseCopies{}
			}
			return ReverseCopies{Copied: Values{"user=a": {rate: "3"}}, Runs: true}
		}
		require.Zero(t, r.compare(k).Changes)
	})
}

func TestOnlyGroupsWithConfigsCostAnything(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kversion.V4_3_0(), kversion.V4_3_0())
		for n := range 100 {
			r.commit(fmt.Sprint("plain-", n))
		}
		r.configure("without members")
		there, here := described(r.src), described(r.dst)
		require.Equal(t, 2, r.compare(allGroups()).Changes)
		require.EqualValues(t, 2, there.Load())
		require.EqualValues(t, 2, here.Load())

		r.MaxEntities = 1
		require.Equal(t, "1 of the group configs were not compared", r.compare(allGroups()).Gaps[0].Cause)
	})
}

func TestOlderBrokers(t *testing.T) {
	bubble.Sub(t, "4.0 lists no configs", func(t *bubble.T) {
		require.Equal(t, 1, newRig(t, kversion.V4_0_0(), kversion.V4_0_0()).compare(allGroups()).Changes)
	})
	bubble.Sub(t, "a source before 4.0 is not asked", func(t *bubble.T) {
		r := newRig(t, kversion.V3_9_0(), kversion.V4_3_0())
		asked := described(r.src)
		d := r.compare(allGroups())
		require.Empty(t, d.Gaps)
		require.Zero(t, int64(d.Changes)+asked.Load())
	})
	bubble.Sub(t, "a destination before 4.0 is named", func(t *bubble.T) {
		r := newRig(t, kversion.V4_3_0(), kversion.V3_9_0())
		asked := described(r.dst)
		d := r.compare(allGroups())
		require.Equal(t, `the destination refuses "share.auto.offset.reset=earliest" of group "g" (its Kafka is too old for that)`,
			d.Gaps[0].Cause)
		require.Zero(t, int64(d.Changes)+asked.Load())
	})
	bubble.Sub(t, "quotas before 2.6 are unknown", func(t *bubble.T) {
		d := newRig(t, kversion.V2_5_0(), kversion.V4_3_0()).compare(sureQuotas())
		require.True(t, d.NotCompared)
		require.Contains(t, d.Gaps[0].Cause, "it is not known whether the destination has the source's quotas")
	})
}

func TestARefusedChangeIsNotClaimed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kversion.V4_3_0(), kversion.V4_3_0())
		r.dst.ControlKey(kmsg.IncrementalAlterConfigs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			resp := q.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
			resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
				{ResourceName: "g", ErrorCode: kerr.GroupAuthorizationFailed.Code},
			}
			return resp, nil, true
		})
		d := r.compare(allGroups())
		require.Equal(t, destination, d.Gaps[0].Denied)
		require.Zero(t, d.Changes)
		require.Empty(t, d.plan.memory.Set)
	})
}

func TestNoDefaultWithoutTheExemption(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kversion.V4_3_0(), kversion.V4_3_0())
		one := topicrules.Plan{Alter: map[string]string{rate: "1"}}
		_, err := alterQuotas(t.Context(), r.Source, map[string]topicrules.Plan{"user=": one, "user=app": one}, false)
		require.NoError(t, err)
		r.dst.ControlKey(kmsg.AlterClientQuotas.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			resp := q.ResponseKind().(*kmsg.AlterClientQuotasResponse)
			for _, e := range q.(*kmsg.AlterClientQuotasRequest).Entries {
				answer := kmsg.AlterClientQuotasResponseEntry{ErrorCode: kerr.InvalidRequest.Code}
				for _, part := range e.Entity {
					answer.Entity = append(answer.Entity, kmsg.AlterClientQuotasResponseEntryEntity{Type: part.Type, Name: part.Name})
				}
				resp.Entries = append(resp.Entries, answer)
			}
			return resp, nil, true
		})
		require.Equal(t, []string{"user=app"}, entitiesOf(r.compare(sureQuotas()).plan.memory.Set))
	})
}
