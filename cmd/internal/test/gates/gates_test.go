// These tests run the gates together with the comparisons of package parity, as an instance does.
package gates_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/switchover/gates"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	goleak.VerifyTestMain(m)
}

// These are the limits of the gates "lag" and "partitions".
const nearOffsets, mostArriving = 10_000, 100

// rig is a mirror of the topic orders that is ready to switch. Another instance owns its partitions.
type rig struct {
	gates.Options
	t        testing.TB
	login    config.Destination
	src, dst *fake
	parts    []*ledger.Partition
	ids      ledger.TopicIDs
	stale    bool
	others   []completeness.Topic
	progress verdict.Progress
	acls     control.ACLDiff
	synced   []control.Group
	begun    []int64     // where the copy of each partition has begun
	rows     []needs.Row // what the fronts have seen
	offers   needs.Offers
	copies   []string // the groups whose offsets Lockstep has written
}

func (r *rig) Fresh() bool                     { return !r.stale }
func (r *rig) All() []*ledger.Partition        { return r.parts }
func (r *rig) TopicIDs(string) ledger.TopicIDs { return r.ids }

func (r *rig) Input(mirror string) needs.Input {
	return needs.Input{
		Now:    time.Now(),
		Mirror: mirror,
		To:     epoch.SideDestination,
		Copied: r.Topic,
		Offers: r.offers,
		Seen:   needs.Observations{Rows: r.rows},
	}
}

func (r *rig) SetOffers(_ string, o needs.Offers) { r.offers = o }

func (r *rig) Note(subject, id string) *ledger.Note {
	if subject == beginnote.Local.Name() && r.begun != nil {
		return beginnote.Local.New(id, beginnote.Point{Offsets: r.begun})
	}
	groups := map[groupreport.Hash]int64{}
	for _, name := range r.copies {
		groups[groupreport.HashOf(name)] = -1
	}
	if subject != groupreport.CopiesNote.Name() {
		return nil
	}
	return groupreport.CopiesNote.New(id, *groupreport.NewCopies(groups, nil))
}

type fake struct {
	*kfake.Cluster
	t   testing.TB
	adm *kadm.Client
}

func newFake(t testing.TB, id string, partitions int32) *fake {
	c := fakekafka.Start(t, kfake.NumBrokers(2), kfake.ClusterID(id), kfake.SeedTopics(partitions, "orders"),
		kfake.BrokerConfigs(map[string]string{
			"group.initial.rebalance.delay.ms":          "0",
			"transaction.partition.verification.enable": "true",
		}))
	f := &fake{Cluster: c, t: t}
	f.adm = kadm.NewClient(f.client())
	return f
}

func (f *fake) client(opts ...kgo.Opt) *kgo.Client {
	return fakekafka.Client(f.t, f.Cluster, append(opts, kgo.RequestRetries(1))...)
}

func (f *fake) commit(at int64) {
	require.NoError(f.t, f.adm.CommitAllOffsets(f.t.Context(), "g", kadm.Offsets{
		"orders": {0: {Topic: "orders", At: at, LeaderEpoch: -1}},
	}))
}

func (f *fake) share(start int64) {
	answers, err := f.adm.AlterShareGroupOffsets(f.t.Context(), "g", kadm.Offsets{"orders": {0: {At: start}}})
	require.NoError(f.t, err)
	require.NoError(f.t, answers.Error())
}

func (f *fake) join(opts ...kgo.Opt) {
	f.client(append(opts, kgo.ConsumeTopics("orders"))...)
	require.Eventually(f.t, func() bool {
		listed, _ := f.adm.ListGroups(f.t.Context(), "Stable")
		return len(listed) > 0
	}, time.Minute, 10*time.Millisecond)
}

func (f *fake) produce(n int, opts ...kgo.Opt) {
	cl := f.client(append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if len(opts) > 0 {
		require.NoError(f.t, cl.BeginTransaction())
	}
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: "orders"}
	}
	require.NoError(f.t, cl.ProduceSync(f.t.Context(), records...).FirstErr())
}

// always gives the same response to every request of its kind.
func (f *fake) always(resp kmsg.Response) {
	f.ControlKey(resp.Key(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		f.KeepControl()
		own := req.ResponseKind()
		resp.SetVersion(req.GetVersion())
		return own, own.ReadFrom(resp.AppendTo(nil)), true
	})
}

func (f *fake) beOld() {
	resp := kmsg.NewPtrApiVersionsResponse()
	kversion.V3_0_0().EachMaxKeyVersion(func(key, newest int16) {
		resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: newest})
	})
	f.always(resp)
}

func (f *fake) switchOff(feature string) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "test", "1"
	resp, err := req.RequestWith(f.t.Context(), f.client())
	require.NoError(f.t, err)
	resp.FinalizedFeatures = slices.DeleteFunc(resp.FinalizedFeatures, func(x kmsg.ApiVersionsResponseFinalizedFeature) bool {
		return x.Name == feature
	})
	resp.SupportedFeatures = []kmsg.ApiVersionsResponseSupportedFeature{{Name: "metadata.version", MinVersion: 7, MaxVersion: 25}} // all that Lockstep's version 3 is shown
	f.always(resp)
}

func (f *fake) user(name string) {
	_, err := f.adm.AlterUserSCRAMs(f.t.Context(), nil, []kadm.UpsertSCRAM{
		{User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "p"},
	})
	require.NoError(f.t, err)
}

func newRig(t testing.TB, partitions int32) *rig {
	r := &rig{
		t:     t,
		login: config.Destination{Bootstrap: []string{"new:9092"}},
		src:   newFake(t, "old", partitions),
		dst:   newFake(t, "new", partitions),
	}
	mirror := config.DefaultMirror()
	mirror.Name, mirror.Source.Bootstrap = "dc1", []string{"old:9092"}
	r.Options = gates.Options{
		Clusters: switchover.Clusters{
			Mirror:         "dc1",
			Source:         r.src.client(),
			Destination:    r.dst.client(),
			Topic:          func(name string) bool { return strings.HasPrefix(name, "orders") },
			Group:          func(name string) bool { return name == "g" },
			TopicOfAnyWave: func(name string) bool { return r.Topic(name) },
			CheckOtherTopics: func(context.Context, kadm.TopicDetails) completeness.Result {
				return completeness.Judge(completeness.Evidence{Listed: true, Topics: r.others})
			},
			Progress: func() verdict.Progress { return r.progress },
		},
		Config: &mirror, Ledger: r, Clients: r,
		Listeners: []config.Listener{{}, {FrontMirror: "dc1", BrokerPorts: config.PortRange{First: 100, Last: 101}}},
		ACLs:      func(context.Context, string) (*control.ACLDiff, error) { return &r.acls, nil },
		Groups:    func(func(_, _, _ string) bool) []control.Group { return r.synced },
	}
	r.ids = ledger.TopicIDs{Own: r.dst.TopicInfo("orders").TopicID, Shown: r.src.TopicInfo("orders").TopicID}
	for p := range partitions {
		rec := &ledger.PartitionState{Mirror: "dc1", State: epoch.StateMirroring, SourceCluster: "old"}
		r.parts = append(r.parts, &ledger.Partition{Topic: "orders", Partition: p, Record: rec, Log: &rec.Log, Live: &ledger.LocalState{}})
	}
	return r
}

func (r *rig) run() []switchover.Gate {
	r.Comparer = parity.Clusters{
		Config:      r.Config,
		Login:       r.login,
		Source:      r.Source,
		Destination: r.Destination,
		Notes:       r.Ledger,
		MaxGroups:   gates.GroupsCompared,
	}
	return gates.Run(r.t.Context(), r.Options)
}

func (r *rig) create(topic string) {
	_, err := r.src.adm.CreateTopic(r.t.Context(), 1, 1, nil, topic)
	require.NoError(r.t, err)
}

func TestReadyMirror(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1000)
		r.src.commit(7)
		r.dst.commit(5)
		gates := r.run()
		require.Len(t, gates, 19)
		for _, g := range gates {
			require.Equal(t, switchover.OK, g.Level, g)
			require.NotEmpty(t, g.Text, g)
		}
	})
}

func TestGates(t *testing.T) {
	const firm, no, warning, ok = "firm", switchover.No, switchover.Warning, switchover.OK
	const protocolsKey = "group.coordinator.rebalance.protocols"
	g, denied := kgo.ConsumerGroup("g"), kerr.ClusterAuthorizationFailed.Code
	write := (&ledger.ACL{
		Resource:   "TOPIC",
		Name:       "orders",
		Pattern:    "LITERAL",
		Principal:  "User:app",
		Host:       "*",
		Operation:  "WRITE",
		Permission: "ALLOW",
	}).String()
	lagging := func(cp *ledger.Checkpoint) func(*rig) {
		return func(r *rig) {
			r.src.produce(nearOffsets + 50)
			r.parts[0].Checkpoint = cp
			if cp != nil && cp.At.IsZero() {
				cp.At, cp.CaughtUp = time.Now(), time.Now()
			}
		}
	}
	backlog := func(b verdict.Backlog) func(*rig) {
		b.Why = problem.Problem{Cause: "the cause", Remedy: "Mend it.", Command: problem.Tool("how"), Where: []string{"orders-1"}}
		return func(r *rig) { r.progress.Backlog = b }
	}
	aligning := func(still time.Duration) func(*rig) {
		return func(r *rig) {
			r.parts[1].Record.State = epoch.StateLogAlignment
			r.progress.StalledFor = map[string]time.Duration{"orders-1": still}
		}
	}
	for _, c := range []struct {
		gate  string
		level switchover.Level
		want  string
		spoil func(*rig)
	}{
		{"source", firm, "--source-lost", func(r *rig) { r.src.Close() }},
		{"source", firm, "mirrored from cluster other", func(r *rig) { r.parts[1].Record.SourceCluster = "other" }},
		{"destination", firm, "does not answer", func(r *rig) { r.dst.Close() }},
		{"destination", firm, "has not read the ledger", func(r *rig) { r.stale = true }},
		{"partitions", no, "partition orders-1 is PAUSED", func(r *rig) { r.parts[1].Record.State = epoch.StatePaused }},
		{"versions", warning, "Fetch after v12", func(r *rig) { r.dst.beOld() }},
		{
			"members", no, `the members of group "g", because the brokers there lack the consumer protocol`, func(r *rig) {
				r.dst.beOld()
				r.src.join(g, kgo.ServerSideBalancer())
			},
		},
		{"members", ok, "no group", func(r *rig) { r.src.join(g, kgo.ServerSideBalancer()) }},
		{
			"members", no, "upgrade --feature group.version=1", func(r *rig) {
				r.dst.switchOff("group.version")
				r.src.join(g, kgo.ServerSideBalancer())
			},
		},
		{"members", ok, "no group", func(r *rig) { r.dst.switchOff("group.version"); r.src.join(g) }},
		{
			"members", no, "upgrade --feature share.version=1", func(r *rig) {
				r.dst.switchOff("share.version")
				r.src.join(kgo.ShareGroup("g"))
			},
		},
		{"members", no, "add consumer to " + protocolsKey, func(r *rig) {
			r.src.join(g, kgo.ServerSideBalancer())
			r.dst.always(&kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{{
				Configs: []kmsg.DescribeConfigsResponseResourceConfig{{Name: protocolsKey, Value: new("classic,streams")}},
			}}})
		}},
		{"partitions", no, "unreadable", func(r *rig) { r.parts[1].Record = nil }},
		{"partitions", no, "being rebuilt", func(r *rig) { r.parts[1].Record.Shadow = &epoch.Shadow{} }},
		{"partitions", no, "follow a command", func(r *rig) { r.parts[1].Command = &ledger.Command{Seq: 1} }},
		{"partitions", no, "orders2-0 is in a topic that can't be mirrored", func(r *rig) {
			r.create("orders2")
			r.Topics = []control.UnmirroredTopic{{Mirror: "dc1", Topic: "orders2", State: "FAILED", Text: "it has records here"}}
		}},
		{"partitions", ok, "every partition is MIRRORING", func(r *rig) {
			r.Topics = []control.UnmirroredTopic{
				{Mirror: "dc1", Topic: "orders", State: "FAILED", Text: "connection refused", Passing: true},
			}
		}},
		{"partitions", no, "orders2-0 is being set up: wait", func(r *rig) {
			r.create("orders2")
			r.Topics = []control.UnmirroredTopic{
				{Mirror: "dc1", Topic: "orders2", State: "FAILED", Text: "connection refused", Passing: true},
			}
		}},
		{"other topics", warning, "topic orders2 is not mirrored, because Lockstep's user may not describe it", func(r *rig) {
			r.others = []completeness.Topic{{Name: "orders2", Denied: true}}
		}},
		{"partitions", ok, "takes in 1 new partition", func(r *rig) { r.create("orders2") }},
		{
			"partitions", ok, "takes in 1 new partition;", func(r *rig) {
				r.parts[1].Record.State, r.parts[1].Record.Lineage = epoch.StateLogAlignment, "l"
			},
		},
		{"partitions", no, "in LOG_ALIGNMENT", func(r *rig) { r.parts[1].Record.State = epoch.StateLogAlignment }},
		{
			"partitions", no, "`lockstep failback --topic orders --mirror dc1`", func(r *rig) {
				r.parts[1].Record.State = epoch.StateStopped
			},
		},
		{"lag", no, "has yet to catch up on partition orders-0", func(r *rig) { r.src.produce(nearOffsets + 1); r.parts = r.parts[1:] }},
		{"lag", no, "at most 10050 offsets behind", lagging(nil)},
		{"lag", ok, "at most 3 offsets behind", func(r *rig) {
			lagging(nil)(r)
			r.parts[0].Record.Log.Spans = []epoch.Span{{Kind: epoch.Native}, {Kind: epoch.Mirrored, VStart: 10_047, PEnd: -1}}
		}},
		{"lag", no, "not known yet how far the mirror is behind on partition orders-0", func(r *rig) {
			lagging(nil)(r)
			r.parts[0].Record.State, r.parts[0].Record.Log.Spans = epoch.StateLogAlignment, []epoch.Span{{Kind: epoch.Native, PEnd: -1}}
		}},
		{"lag", no, "10040 offsets behind", lagging(&ledger.Checkpoint{Position: 10, SourceEnd: 12, At: time.Unix(1, 0)})},
		{"lag", warning, "10010 offsets behind", lagging(&ledger.Checkpoint{Position: 10, SourceEnd: 10_020})},
		{"lag", ok, "2 offsets behind, going by its checkpoints", lagging(&ledger.Checkpoint{Position: 10, SourceEnd: 12})},
		{
			"lag", warning, "(37 MB, or about 185 s at 200 KB/s), so clients would wait for partition orders-1: the cause: mend it (`how`)",
			backlog(verdict.Backlog{Bytes: 37e6, Rate: 2e5, Seconds: 185}),
		},
		{"lag", no, "gets nowhere on partition orders-1: the cause", backlog(verdict.Backlog{Bytes: 10, Seconds: -1})},
		{"lag", ok, "0 offsets behind (3 KB)", backlog(verdict.Backlog{Bytes: 3000, Seconds: 0.001})},
		{"partitions", no, "in LOG_ALIGNMENT: wait", aligning(time.Second)},
		{"partitions", no, "in LOG_ALIGNMENT: nothing has moved for 60 s", aligning(time.Minute)},
		{
			"other topics", warning, "leaves topic audit behind", func(r *rig) {
				r.others = []completeness.Topic{{Name: "audit", Disposition: completeness.Unselected}}
			},
		},
		{
			"other topics", no, "not known whether the copy of audit is whole", func(r *rig) {
				r.others = []completeness.Topic{{Name: "audit", Disposition: completeness.Moved}}
			},
		},
		{"topic ids", no, "another id for topic orders", func(r *rig) { r.ids.Shown = ledger.ID{} }},
		{"ports", no, "no port for broker 1", func(r *rig) { r.Listeners[1].BrokerPorts.Last = 100 }},
		{"ports", no, "no port for broker 101 of the source", func(r *rig) {
			_, _, err := r.src.AddNode(101, 0)
			require.NoError(r.t, err)
		}},
		{"groups", warning, "have not arrived", func(r *rig) { r.src.commit(5) }},
		{"groups", no, `group "g" would skip 1 record,`, func(r *rig) { r.src.commit(5); r.dst.commit(6) }},
		{"groups", ok, "1 group", func(r *rig) { r.src.commit(5); r.dst.commit(6); r.copies = []string{"g"} }},
		{"groups", warning, "have read them", func(r *rig) { r.src.commit(0); r.dst.commit(6); r.dst.produce(6); r.dst.join(g) }},
		{"groups", no, "would skip 6 records", func(r *rig) { r.src.commit(0); r.dst.commit(6); r.src.join(g) }},
		{"groups", ok, "1 group", func(r *rig) { r.src.commit(5); r.dst.commit(6); r.parts[0].Record.Log.Start = 6 }},
		{"groups", no, "would skip 1 record before topics.begin_at", func(r *rig) {
			r.src.commit(5)
			r.dst.commit(6)
			r.parts[0].Record.Log.Start, r.begun = 6, []int64{6}
		}},
		{"groups", no, "groups.enabled", func(r *rig) { r.Group = nil; r.src.join(g) }},
		{"groups", warning, `group "\x60a\n" would lose`, func(r *rig) { r.src.join(kgo.ConsumerGroup("`a\n")) }},
		{"groups", no, "refuses the offsets", func(r *rig) { r.synced = []control.Group{{Group: "g", State: "denied_destination"}} }},
		{"groups", no, "can't be compared", func(r *rig) { r.dst.always(&kmsg.ListGroupsResponse{ErrorCode: denied}) }},
		{"members", warning, "not known", func(r *rig) { r.dst.always(&kmsg.ListGroupsResponse{ErrorCode: denied}) }},
		{"members", ok, "no group", func(r *rig) { r.src.join(g) }},
		{"members", warning, "already has members", func(r *rig) { r.dst.join(g) }},
		{"groups", no, "can't take the source's newer offsets", func(r *rig) { r.dst.commit(5); r.src.commit(7); r.dst.join(g) }},
		{"members", no, `both clusters have members of group "g"`, func(r *rig) { r.src.join(g); r.dst.join(g) }},
		{"members", ok, "no group", func(r *rig) { r.src.join(kgo.ShareGroup("g")) }},
		{"members", no, "lack the share protocol", func(r *rig) { r.src.join(kgo.ShareGroup("g")); r.dst.beOld() }},
		{"groups", ok, "1 group", func(r *rig) { r.src.share(5); r.dst.share(5); r.copies = []string{"g"} }},
		{"groups", warning, "not arrived", func(r *rig) { r.src.share(5) }},
		{"groups", warning, "not arrived", func(r *rig) { r.src.share(-1) }},
		{"groups", no, "would skip 2 records", func(r *rig) {
			r.parts[0].Log = &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Native, PStart: 10, PEnd: -1}}}
			r.src.share(5)
			r.dst.share(17)
		}},
		{"groups", no, `can't take the offsets of share group "g"`, func(r *rig) { r.src.share(5); r.dst.beOld() }},
		{"groups", warning, "lacks a right on the destination", func(r *rig) {
			r.src.share(5)
			r.dst.always(&kmsg.DescribeShareGroupOffsetsResponse{
				Groups: []kmsg.DescribeShareGroupOffsetsResponseGroup{{GroupID: "g", ErrorCode: kerr.GroupAuthorizationFailed.Code}},
			})
		}},
		{
			"groups", warning, "--bootstrap-server old:9092 --add --allow-principal User:ANONYMOUS --group g --operation DescribeConfigs",
			func(r *rig) {
				r.src.share(-1)
				r.src.always(&kmsg.DescribeConfigsResponse{
					Resources: []kmsg.DescribeConfigsResponseResource{{ResourceName: "g", ErrorCode: kerr.GroupAuthorizationFailed.Code}},
				})
			},
		},
		{"rebalance", warning, "at least 3s", func(r *rig) {
			r.dst.always(&kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{{
				Configs: []kmsg.DescribeConfigsResponseResourceConfig{{Name: "group.initial.rebalance.delay.ms", Value: new("3000")}},
			}}})
		}},
		{"rebalance", warning, "not known", func(r *rig) {
			r.dst.always(&kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{{ErrorCode: denied}}})
		}},
		{"transactions", warning, `would wait for transaction "app", open for 1h`, func(r *rig) {
			r.src.produce(1, kgo.TransactionalID("app"))
			r.src.always(&kmsg.DescribeTransactionsResponse{TransactionStates: []kmsg.DescribeTransactionsResponseTransactionState{{
				TransactionalID: "app", State: "Ongoing", StartTimestamp: time.Now().Add(-time.Hour).UnixMilli(),
				Topics: []kmsg.DescribeTransactionsResponseTransactionStateTopic{{Topic: "orders", Partitions: []int32{0}}},
			}}})
		}},
		{"transactions", warning, "hang in partition orders-0", func(r *rig) {
			r.src.produce(1, kgo.TransactionalID("app"))
			r.src.always(&kmsg.DescribeProducersResponse{Topics: []kmsg.DescribeProducersResponseTopic{{
				Topic: "orders",
				Partitions: []kmsg.DescribeProducersResponseTopicPartition{{
					ActiveProducers: []kmsg.DescribeProducersResponseTopicPartitionActiveProducer{{ProducerID: 1 << 40}},
				}},
			}}})
		}},
		{"transactions", warning, "may hide transactions", func(r *rig) {
			r.src.always(&kmsg.DescribeTransactionsResponse{
				TransactionStates: []kmsg.DescribeTransactionsResponseTransactionState{
					{ErrorCode: kerr.TransactionalIDAuthorizationFailed.Code},
				},
			})
		}},
		{"rights", no, "acls.writes_at_once", func(r *rig) { r.acls.HeldBack = []string{write} }},
		{"rights", ok, "has all", func(r *rig) {
			r.acls.HeldBack = []string{write}
			_, err := r.dst.adm.CreateACLs(r.t.Context(),
				kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:app").Operations(kadm.OpWrite))
			require.NoError(r.t, err)
		}},
		{"rights", ok, "all of the source's", func(r *rig) {
			r.acls.HeldBack = []string{write}
			_, err := r.dst.adm.CreateACLs(r.t.Context(),
				kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:app").Operations(kadm.OpAll))
			require.NoError(r.t, err)
		}},
		{"rights", no, "no authorizer", func(r *rig) { r.dst.always(&kmsg.DescribeACLsResponse{ErrorCode: kerr.SecurityDisabled.Code}) }},
		{"rights", warning, "every client may do everything", func(r *rig) {
			r.dst.always(&kmsg.DescribeACLsResponse{ErrorCode: kerr.SecurityDisabled.Code})
			r.Config.ACLs.ExcludePrincipals = []string{".*"}
		}},
		{"rights", warning, "not known", func(r *rig) { r.src.always(&kmsg.DescribeACLsResponse{ErrorCode: denied}) }},
		{"users", no, `lacks user "b" with SCRAM-SHA-256`, func(r *rig) { r.src.user("a"); r.src.user("b"); r.dst.user("a") }},
		{"users", ok, "SCRAM users", func(r *rig) { r.src.user("a"); r.Config.ACLs.ExcludePrincipals = []string{"User:a"} }},
		{"users", warning, "not known", func(r *rig) { r.Config.Source.SASL.Mechanism = "PLAIN" }},
	} {
		bubble.Sub(t, c.gate+"/"+c.want, func(t *bubble.T) {
			r := newRig(t, 2)
			c.spoil(r)
			gates := r.run()
			got := gates[slices.IndexFunc(gates, func(g switchover.Gate) bool { return g.Name == c.gate })]
			if got.Unforceable && got.Level == no {
				got.Level = firm
			}
			require.Equal(t, c.level, got.Level, got)
			require.Contains(t, got.Text+": "+got.Remedy, c.want)
			require.Equal(t, c.level == ok, got.Remedy == "")
		})
	}
}
