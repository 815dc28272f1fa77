package mirror

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// configRig mirrors topic t between two fake clusters. It syncs by itself only once an hour.
type configRig struct {
	*managed
	t        testing.TB
	src, dst *kfake.Cluster
	from, to *kgo.Client
}

func newConfigRig(t testing.TB, brokersThere, brokersHere int, configs ...string) *configRig {
	r := &configRig{
		t:   t,
		src: fakeCluster(t, kfake.NumBrokers(brokersThere), kfake.SeedTopics(1, "t")),
		dst: fakeCluster(t, kfake.NumBrokers(brokersHere)),
	}
	r.from, r.to = fakeClient(t, r.src), fakeClient(t, r.dst)
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(r.to), 0))
	r.set(r.from, configs...)
	return r
}

func (r *configRig) start(changes ...func(*MirrorOptions)) *configRig {
	r.managed = startManagedWith(r.t, r.src, r.dst, func(o *MirrorOptions) {
		o.Refresh = time.Hour
		for _, change := range changes {
			change(o)
		}
	}, "t")
	r.reaches(epoch.StateMirroring)
	return r
}

func syncOften(o *MirrorOptions) { o.Refresh = 50 * time.Millisecond }

func copyACLs(o *MirrorOptions) {
	o.ACLs, _ = NewACLOptions([]string{".*"}, nil, nil)
	o.ACLs.Enabled = true
}

func (r *configRig) reaches(st ledger.State) {
	r.t.Helper()
	eventually(r.t, string(st), func() bool { return r.state("t", 0) == st })
}

// set takes "key=value", or "key" to remove a config.
func (r *configRig) set(cl *kgo.Client, configs ...string) {
	r.t.Helper()
	for _, c := range configs {
		change := kadm.AlterConfig{Op: kadm.DeleteConfig, Name: c}
		if k, v, ok := strings.Cut(c, "="); ok {
			change = kadm.AlterConfig{Op: kadm.SetConfig, Name: k, Value: &v}
		}
		rs, err := kadm.NewClient(cl).AlterTopicConfigs(r.t.Context(), []kadm.AlterConfig{change}, "t")
		require.NoError(r.t, err)
		require.NoError(r.t, rs[0].Err)
	}
}

func (r *configRig) own(cl *kgo.Client, topic string) map[string]string {
	r.t.Helper()
	cs, err := topicadmin.Configs(r.t.Context(), kadm.NewClient(cl), topic)
	require.NoError(r.t, err)
	own, _ := cs[topic].Split()
	return own
}

func (r *configRig) write(n int) {
	r.t.Helper()
	for range n {
		rec := &kgo.Record{Topic: "t", Key: []byte("k"), Value: []byte("v"), Timestamp: time.UnixMilli(1000)}
		require.NoError(r.t, r.from.ProduceSync(r.t.Context(), rec).FirstErr())
	}
}

func (r *configRig) has(end int64) {
	r.t.Helper()
	eventually(r.t, fmt.Sprint("offset ", end), func() bool { return r.view.Partition("t", 0).Live.Tail().VEnd == end })
}

func (r *configRig) tell(c ledger.Command) {
	r.t.Helper()
	c.Mirror = "m"
	c.Topic = "t"
	c.At = time.Now().UTC()
	c.Seq = r.view.Partition("t", 0).Record.CommandSeq + 1
	require.NoError(r.t, r.writer.PutCommands(r.t.Context(), c))
}

// stop returns the warnings that the verb would print.
func (r *configRig) stop(planned bool) []string {
	r.t.Helper()
	r.tell(ledger.Command{Desired: epoch.StateStopped, CatchUp: planned})
	r.reaches(epoch.StateStopped)
	parts := []*ledger.Partition{r.view.Partition("t", 0)}
	return append(confignote.SyncWarnings(r.view, parts), confignote.Await(r.t.Context(), r.view, parts)...)
}

func (r *configRig) warns(text string) {
	r.t.Helper()
	eventually(r.t, "a warning with "+text, func() bool {
		return slices.ContainsFunc(r.m.Warnings(), func(w Warning) bool { return strings.Contains(w.Text, text) })
	})
}

// answerAlter lets the destination respond to each change that names a key with a code, without making the change.
func (r *configRig) answerAlter(code int16, keys ...string) {
	r.dst.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
		r.dst.KeepControl()
		res := q.(*kmsg.IncrementalAlterConfigsRequest).Resources[0]
		if !slices.ContainsFunc(res.Configs, func(c kmsg.IncrementalAlterConfigsRequestResourceConfig) bool { return slices.Contains(keys, c.Name) }) {
			return nil, nil, false
		}
		resp := q.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
		resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
			{ResourceType: res.ResourceType, ResourceName: res.ResourceName, ErrorCode: code, ErrorMessage: new("not here")},
		}
		return resp, nil, true
	})
}

func TestAPlannedFailoverCarriesConfigsAndACLs(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1, "retention.ms=3600000", "segment.ms=5000000")
		old, fresh := topicRule("t", "old", "READ"), topicRule("t", "new", "READ")
		require.NoError(t, acls.Create(t.Context(), r.from, []ledger.ACL{old}))
		r.start(copyACLs)
		rules := func() []ledger.ACL {
			got, _, err := acls.List(t.Context(), r.to)
			require.NoError(t, err)
			return got
		}
		eventually(t, "the first rule", func() bool { return len(rules()) == 1 })
		r.write(3)
		r.set(r.from, "retention.ms=2592000000", "segment.ms", "cleanup.policy=compact,delete")
		require.NoError(t, acls.Create(t.Context(), r.from, []ledger.ACL{fresh}))
		require.NoError(t, acls.Delete(t.Context(), r.from, []ledger.ACL{old}))
		require.Empty(t, r.stop(true))
		require.Equal(t, []ledger.ACL{fresh}, rules())
		require.Equal(t, r.own(r.from, "t"), r.own(r.to, "t"))
		require.EqualValues(t, 3, r.view.Partition("t", 0).Record.Left.Offset)
		require.True(t, r.m.mirrors[0].engine.Partition("t", 0).Compacted(), "it was stopped as a compacted partition")
	})
}

func TestAFailoverNamesConfigsThatStayBehind(t *testing.T) {
	for key, text := range map[string]string{
		"retention.ms":      "topic t differs from its source in retention.ms",
		"max.message.bytes": "topic t may lack the source's latest configs", // the records need it
	} {
		bubble.Test(t, func(t *bubble.T) {
			r := newConfigRig(t, 1, 1, "compression.type=zstd", "message.timestamp.type=LogAppendTime").start()
			r.answerAlter(kerr.PolicyViolation.Code, key, "compression.type")
			r.set(r.from, key+"=9000000")
			said := r.stop(true)
			require.Len(t, said, 2)
			require.Contains(t, said[0], text)
			require.Contains(t, said[1], "topic t keeps mirroring's compression.type=producer")
			require.Equal(t, "LogAppendTime", r.own(r.to, "t")["message.timestamp.type"], "one refusal holds up no other config")
		})
	}
}

func TestConfigsAfterALostSource(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1, "message.timestamp.type=LogAppendTime",
			"compression.type=zstd", "cleanup.policy=compact", "max.message.bytes=50000").start()
		want := r.own(r.from, "t")
		require.Equal(t, "CreateTime", r.own(r.to, "t")["message.timestamp.type"])
		r.end()
		r.src.Close()
		r.managed = startManagedWith(t, r.dst, r.dst, func(o *MirrorOptions) { o.Name = "other" }, "none")
		r.reaches(epoch.StateMirroring)
		require.Empty(t, r.stop(false))
		require.Equal(t, want, r.own(r.to, "t"))
	})
}

func TestAFailbackSetsMirroringsConfigsBeforeItWrites(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1, "message.timestamp.type=LogAppendTime").start()
		r.write(1)
		require.Empty(t, r.stop(true))
		r.write(1)
		var refuse, early atomic.Bool
		refuse.Store(true)
		r.dst.ControlKey(int16(kmsg.DescribeConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			if !refuse.Load() || q.(*kmsg.DescribeConfigsRequest).Resources[0].ResourceName == "t" {
				return nil, nil, false
			}
			early.Store(early.Load() || r.state("t", 0) == epoch.StateMirroring)
			resp := q.ResponseKind().(*kmsg.DescribeConfigsResponse)
			resp.Resources = []kmsg.DescribeConfigsResponseResource{{ResourceName: ledger.Topic, ErrorCode: kerr.InvalidRequest.Code}}
			return resp, nil, true
		})
		r.tell(ledger.Command{Desired: epoch.StateMirroring})
		eventually(t, "the start waits, and says why", func() bool {
			p := r.m.mirrors[0].engine.Partition("t", 0)
			return p != nil && strings.Contains(strings.Join(p.Status().Waiting, ""), "configs that mirroring needs: ")
		})
		refuse.Store(false)
		r.reaches(epoch.StateMirroring)
		require.Equal(t, "CreateTime", r.own(r.to, "t")["message.timestamp.type"])
		require.False(t, early.Load())
		r.has(2)
		require.Empty(t, r.m.Warnings(), "a failover takes nothing back")
		require.Empty(t, r.stop(true))
		require.Equal(t, r.own(r.from, "t"), r.own(r.to, "t"))
	})
}

func TestConfigsAndACLsThatAreTakenBack(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1, "retention.ms=-1")
		rule := []ledger.ACL{topicRule("t", "a", "READ")}
		require.NoError(t, acls.Create(t.Context(), r.from, rule))
		var lists atomic.Int64
		r.src.ControlKey(int16(kmsg.DescribeACLs), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.src.KeepControl()
			lists.Add(1)
			return nil, nil, false
		})
		r.start(syncOften, copyACLs)
		eventually(t, "both were seen in force", func() bool { return lists.Load() > 2 })
		for range 2 { // Only the second time is a reason to warn.
			for range 2 {
				require.NoError(t, r.m.mirrors[0].topics.SyncNow(t.Context()))
			}
			require.Empty(t, r.m.Warnings())
			r.set(r.to, "retention.ms")
		}
		require.NoError(t, acls.Delete(t.Context(), r.to, rule))
		r.write(3)
		r.warns("configs that Lockstep has set on the destination (retention.ms=-1)")
		r.warns("Strimzi's Topic Operator")
		r.warns("Strimzi's User Operator")
		r.has(3)
		require.Zero(t, r.view.Partition("t", 0).Log.Start)
		require.Equal(t, "-1", r.own(r.to, "t")["retention.ms"])
		got, _, err := acls.List(t.Context(), r.to)
		require.NoError(t, err)
		require.Equal(t, rule, got)
	})
}

func TestABatchWithTheDestinationsTimeDoesNotCount(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1).start()
		r.write(1)
		r.has(1)
		r.set(r.to, "message.timestamp.type=LogAppendTime")
		r.dst.ControlKey(int16(kmsg.Produce), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			// The fake brokers ignore that config, and go by the batch's attributes.
			if b := q.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records; protocol.Batch(b).ProducerID() < -1 {
				r.dst.DropControl()
				b[22] |= 8
				binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
			}
			return nil, nil, false
		})
		r.write(1)
		r.has(2)
		eventually(t, "CreateTime again", func() bool { return r.own(r.to, "t")["message.timestamp.type"] == "CreateTime" })
		open := r.view.Partition("t", 0).Log.Open()
		require.EqualValues(t, 1, open.VStart)
		require.Greater(t, open.PStart, int64(1), "the batch was written again, after the dead one")
	})
}

func TestReplicasFollowTheSource(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		brokers, key, want int
		inSync, warns      string
	}{
		"enough brokers": {brokers: 5, want: 4, inSync: "3"},
		"too few":        {brokers: 1, want: 1, inSync: "1", warns: "the replication factor is 4 on the source and 1 on the destination"},
		"the key wins":   {brokers: 5, key: 3, want: 3, inSync: "2"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newConfigRig(t, 4, x.brokers)
				_, err := kadm.NewClient(r.from).DeleteTopic(t.Context(), "t")
				require.NoError(t, err)
				_, err = kadm.NewClient(r.from).CreateTopic(t.Context(), 1, 4, map[string]*string{"min.insync.replicas": new("3")}, "t")
				require.NoError(t, err)
				r.start(func(o *MirrorOptions) { o.ReplicationFactor = x.key })
				made, err := ask.Topic(t.Context(), r.to, "t")
				require.NoError(t, err)
				require.Equal(t, x.want, topicadmin.Replicas(made.Partitions))
				require.Equal(t, x.inSync, r.own(r.to, "t")["min.insync.replicas"])
				if x.warns == "" {
					require.Empty(t, r.m.Warnings())
				} else {
					r.warns(x.warns)
				}
			})
		})
	}
}

func TestDeletedRecordsLeaveTheDisk(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newConfigRig(t, 1, 1, "retention.ms=-1")
		var refuse atomic.Bool
		r.dst.ControlKey(int16(kmsg.DeleteRecords), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			resp := q.ResponseKind().(*kmsg.DeleteRecordsResponse)
			resp.Topics = []kmsg.DeleteRecordsResponseTopic{
				{Topic: "t", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}},
			}
			return resp, nil, refuse.Load()
		})
		trim := func(to int64) {
			var at kadm.Offsets
			at.AddOffset("t", 0, to, -1)
			_, err := kadm.NewClient(r.from).DeleteRecords(t.Context(), at)
			require.NoError(t, err)
		}
		starts := func(at int64) {
			t.Helper()
			eventually(t, fmt.Sprint("physical start ", at), func() bool {
				got, err := kadm.NewClient(r.to).ListStartOffsets(t.Context(), "t")
				require.NoError(t, err)
				require.LessOrEqual(t, got["t"][0].Offset, at)
				return got["t"][0].Offset == at
			})
		}
		r.write(20)
		trim(5) // physical offsets are 5 below the source's
		r.start(syncOften, func(o *MirrorOptions) { o.KeepBatches = true })
		r.has(20)
		refuse.Store(true)
		trim(12)
		r.warns("grant Lockstep's user Delete")
		refuse.Store(false)
		starts(7)
		trim(20)
		starts(14) // the last batch stays
		r.write(1)
		starts(15)
		eventually(t, "no warning", func() bool { return len(r.m.Warnings()) == 0 })
	})
}

func TestTheCleanerIsHeldAnotherWay(t *testing.T) {
	t.Parallel()
	const ratio, lag = "min.cleanable.dirty.ratio", "min.compaction.lag.ms"
	for name, x := range map[string]struct {
		code int16
		keys []string
		want error
	}{
		"the ratio is refused": {kerr.PolicyViolation.Code, []string{ratio}, nil},
		"the ratio is ignored": {0, []string{ratio}, nil},
		"both are refused":     {kerr.InvalidConfig.Code, []string{ratio, lag}, engine.ErrCannotSuspendCleaner},
		"both are ignored":     {0, []string{ratio, lag}, engine.ErrCannotSuspendCleaner},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				// The fake brokers lack the cleaner's configs, so the test keeps them.
				c := fakeCluster(t, kfake.SeedTopics(1, "t"))
				own := map[string]string{lag: "3600000"}
				c.ControlKey(int16(kmsg.DescribeConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
					c.KeepControl()
					res := kmsg.DescribeConfigsResponseResource{ResourceName: "t"}
					for k, v := range own {
						res.Configs = append(res.Configs, kmsg.DescribeConfigsResponseResourceConfig{
							Name:   k,
							Value:  &v,
							Source: kmsg.ConfigSourceDynamicTopicConfig,
						})
					}
					resp := q.ResponseKind().(*kmsg.DescribeConfigsResponse)
					resp.Resources = append(resp.Resources, res)
					return resp, nil, true
				})
				c.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
					c.KeepControl()
					changes := q.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].Configs
					res := kmsg.IncrementalAlterConfigsResponseResource{ResourceName: "t"}
					for _, e := range changes {
						if slices.Contains(x.keys, e.Name) {
							res.ErrorCode = x.code
						}
					}
					for _, e := range changes {
						switch {
						case res.ErrorCode != 0 || slices.Contains(x.keys, e.Name):
						case e.Op == kmsg.IncrementalAlterConfigOpDelete:
							delete(own, e.Name)
						default:
							own[e.Name] = *e.Value
						}
					}
					resp := q.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
					resp.Resources = append(resp.Resources, res)
					return resp, nil, true
				})
				cl := fakeClient(t, c)
				cleaner := topicCleaner{
					&Manager{client: cl, admin: kadm.NewClient(cl), opts: Options{View: ledger.NewView(ledger.ViewOptions{})}},
				}
				was, err := cleaner.Was(t.Context(), "t")
				require.NoError(t, err)
				require.ErrorIs(t, cleaner.suspend(t.Context(), "t", 100*time.Millisecond), x.want)
				now, err := cleaner.cleanerConfigs(t.Context(), -1, "t")
				require.NoError(t, err)
				require.Equal(t, x.want == nil, now.CleanerOff())
				_, err = cleaner.Release(t.Context(), "t", 0, was)
				require.NoError(t, err)
				now, err = cleaner.cleanerConfigs(t.Context(), -1, "t")
				require.NoError(t, err)
				require.Equal(t, topicConfigs{lag: {Value: "3600000", Dynamic: true}}, now)
			})
		})
	}
}

func TestASpoolDoesWithoutWhatAPolicyForbids(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakeCluster(t, kfake.SeedTopics(1, "t"))
		c.ControlKey(int16(kmsg.CreateTopics), func(q kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			asked := q.(*kmsg.CreateTopicsRequest).Topics[0]
			resp := q.ResponseKind().(*kmsg.CreateTopicsResponse)
			resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: asked.Topic, ErrorCode: kerr.PolicyViolation.Code}}
			return resp, nil, slices.ContainsFunc(asked.Configs, func(e kmsg.CreateTopicsRequestTopicConfig) bool {
				if e.Name == "max.message.bytes" {
					return *e.Value == "104857600" // The policy allows a lower limit.
				}
				return e.Name == "segment.bytes" || e.Name == "min.insync.replicas"
			})
		})
		cl := fakeClient(t, c)
		spools := newSpoolAdmin(cl)
		eventually(t, "the spool", func() bool {
			_, err := spools.Leader(t.Context(), "t", 0, true)
			require.False(t, errors.Is(err, kerr.PolicyViolation))
			return err == nil
		})
		require.Equal(t, map[string]string{
			"cleanup.policy":                 "delete",
			"retention.ms":                   "-1",
			"retention.bytes":                "-1",
			"max.message.bytes":              "8388608",
			"compression.type":               "producer",
			"unclean.leader.election.enable": "false",
		}, (&configRig{t: t}).own(cl, pipeline.SpoolTopic("t")))
	})
}
