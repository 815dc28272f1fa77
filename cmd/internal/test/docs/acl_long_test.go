//go:build long

//test:part logins

package docs_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// The rights that docs/reference/rights.md lists are enough on real brokers: to mirror, to add a partition, to change a
// config, to take over after a restart, and for lockstep check.
func TestRightsAreEnough(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	src, dst := authorizing(t)
	k, err := content.Get("transactions")
	require.NoError(t, err)
	require.NoError(t, k.Create(ctx, src, "rights"))
	require.NoError(t, content.CreateTopic(ctx, dst.Bootstrap(), "other", 1, nil))
	var offsets kadm.Offsets
	offsets.AddOffset("rights", 0, 3, -1)
	committed, err := kadm.NewClient(aclClient(t, src)).CommitOffsets(ctx, "rights-group", offsets)
	require.NoError(t, err)
	require.NoError(t, committed.Error())

	grantBoth(ctx, t, src, dst)

	var binary e2e.Binary
	t.Cleanup(binary.Remove)
	l := e2e.Start(t, &binary, e2e.Setup{
		Older:       e2e.BareSource,
		Source:      src,
		Destination: dst,
		Include:     []string{"rights"},
		Mirror:      []string{"groups: {interval: 1s}"},
	})
	l.WaitCaughtUp(ctx, "rights", 1)
	l.CompareRaw(ctx, "rights", 0)
	l.WaitGroup(ctx, "rights", "rights-group", "synced", 3)
	adm := kadm.NewClient(aclClient(t, src))
	_, err = adm.UpdatePartitions(ctx, 2, "rights")
	require.NoError(t, err)
	_, err = adm.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: kadm.StringPtr("-1")}}, "rights")
	require.NoError(t, err)
	l.WaitCaughtUp(ctx, "rights", 2)
	l.Restart()
	l.WaitCaughtUp(ctx, "rights", 2)
	l.CompareRaw(ctx, "rights", 0)

	// A record behind an open transaction reaches the spool, and a failover by the next process keeps it.
	open, err := kgo.NewClient(kgo.SeedBrokers(src.Bootstrap()), kgo.TransactionalID("rights-open"),
		kgo.TransactionTimeout(10*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer open.Close()
	require.NoError(t, open.BeginTransaction())
	require.NoError(t, open.ProduceSync(ctx, &kgo.Record{Topic: "rights", Partition: 1, Value: []byte("open")}).FirstErr())
	_, err = content.Produce(ctx, src.Bootstrap(), "rights", 1, content.Batch(time.Now().UnixMilli(), "k", "behind"))
	require.NoError(t, err)
	spooled := regexp.MustCompile(`(?m)^lockstep_mirror_spool_bytes\{.*\} [1-9]`)
	require.Eventually(t, func() bool {
		_, metrics, _ := l.Get(ctx, "/metrics")
		return spooled.MatchString(metrics)
	}, 2*time.Minute, 200*time.Millisecond)
	l.Restart()
	l.Verb(ctx, nil, "stop", "--topic", "rights")
	kept, err := oracle.Dump(ctx, l.Bootstrap(), "rights", 1, oracle.ReadCommitted)
	require.NoError(t, err)
	require.Len(t, kept, 1)
	require.EqualValues(t, "behind", kept[0].Value)

	// And no more than that: what nobody lists is closed.
	_, err = content.Produce(ctx, dst.Bootstrap(), "other", 0, content.Batch(1_700_000_000_000, "k", "v"))
	require.Error(t, err)

	conf := filepath.Join(t.TempDir(), "lockstep.yaml")
	port := netip.MustParseAddrPort(l.Bootstrap()).Port()
	require.NoError(t, os.WriteFile(conf, fmt.Appendf(nil, "listeners:\n- {address: %s, broker_ports: %d-%d}\n"+
		"destination: {bootstrap: [%q]}\nmirrors:\n- {name: dc1, source: {bootstrap: [%q]}, "+
		"topics: {include: [rights], undo_for: 7d}, groups: {include: [rights-group]}}\n",
		l.Bootstrap(), port+2, port+15, dst.Bootstrap(), src.Bootstrap()), 0o600))
	out, err := exec.CommandContext(ctx, binary.Path(t), "check", "--config", conf).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, 1, strings.Count(string(out), "\n! "), "%s", out)
	require.NotContains(t, string(out), "the user lacks") // Create by topic name is enough, as the table says
	require.Contains(t, string(out), "1 of 3 replicas")

	// AU-03: without the rights of the ledger, check names them.
	for what, words := range map[kmsg.ACLResourceType]string{
		kmsg.ACLResourceTypeGroup:           "the user needs Read and Describe on the group __lockstep",
		kmsg.ACLResourceTypeTransactionalId: "the user needs Write and Describe on transactional ids with the prefix",
		kmsg.ACLResourceTypeTopic:           "the user needs Create, Describe, DescribeConfigs, Read and Write on the topic __lockstep_ledger",
	} {
		ungrant(ctx, t, dst, what)
		out, err := exec.CommandContext(ctx, binary.Path(t), "check", "--config", conf, "--json").CombinedOutput()
		require.Error(t, err, "%s", out)
		require.Contains(t, string(out), words)
	}
}

// With those rights, the source lists only some of its topics, and a switch must not vouch for the others.
func TestASwitchWithTheLeastRightsExceptsHiddenTopics(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	src, dst := authorizing(t)
	for _, topic := range []string{"rights", "hidden"} {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
		_, err := content.Produce(ctx, src.Bootstrap(), topic, 0, content.Batch(time.Now().UnixMilli(), "k", "v"))
		require.NoError(t, err)
	}
	grantBoth(ctx, t, src, dst)
	var binary e2e.Binary
	t.Cleanup(binary.Remove)
	l := e2e.Start(t, &binary, e2e.Setup{
		Older:       e2e.BareSource,
		Front:       true,
		Source:      src,
		Destination: dst,
		Include:     []string{".*"},
		Mirror:      []string{"groups: {include: [rights-group]}"},
	})
	l.WaitCaughtUp(ctx, "rights", 1)
	report := l.Switch(ctx, "--json")
	require.Contains(t, report, "topic hidden is not mirrored, because Lockstep's user may not describe it")
	require.NotContains(t, report, "Nothing is missing")
}

// authorizing starts two clusters that are open until they get an ACL.
func authorizing(t *testing.T) (src, dst *testkafka.Cluster) {
	t.Helper()
	authorizer := map[string]string{
		"authorizer.class.name":          "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"allow.everyone.if.no.acl.found": "true", // a resource with any ACL is closed but for what is allowed
	}
	src = testkafka.Start(t, testkafka.Options{Name: "source", Props: authorizer})
	dst = testkafka.Start(t, testkafka.Options{Name: "destination", Props: authorizer})
	return src, dst
}

// grantBoth leaves Lockstep the rights of rights.md.
func grantBoth(ctx context.Context, t *testing.T, src, dst *testkafka.Cluster) {
	t.Helper()
	_, rights, ok := strings.Cut(page(t, "docs/reference/rights.md"), "\n## Rights of Lockstep's own users\n")
	require.True(t, ok)
	rights, _, _ = strings.Cut(rights, "\n## ")
	_, dest, ok := strings.Cut(rights, "\nDestination:\n")
	require.True(t, ok)
	dest, source, ok := strings.Cut(dest, "\nSource:\n")
	require.True(t, ok)
	grant(ctx, t, src, source, kmsg.ACLOperationAlter, kmsg.ACLOperationAlterConfigs, kmsg.ACLOperationWrite) // what the tests do on the source
	grant(ctx, t, dst, dest)
}

// ungrant takes back what grant gave of one kind of resource.
func ungrant(ctx context.Context, t *testing.T, c *testkafka.Cluster, kind kmsg.ACLResourceType) {
	t.Helper()
	req := kmsg.NewPtrDeleteACLsRequest()
	f := kmsg.NewDeleteACLsRequestFilter()
	f.ResourceType, f.ResourcePatternType = kind, kmsg.ACLResourcePatternTypeAny
	f.Principal = kmsg.StringPtr("User:ANONYMOUS")
	f.Operation = kmsg.ACLOperationAny
	f.PermissionType = kmsg.ACLPermissionTypeAllow
	req.Filters = append(req.Filters, f)
	resp, err := req.RequestWith(ctx, aclClient(t, c))
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(resp.Results[0].ErrorCode))
	require.NotEmpty(t, resp.Results[0].MatchingACLs)
}

func aclClient(t *testing.T, c *testkafka.Cluster) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Bootstrap()))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// grant closes a cluster but for the rights of a table of rights.md (and for what the brokers themselves, who have
// no user of their own here, need).
func grant(ctx context.Context, t *testing.T, c *testkafka.Cluster, table string, more ...kmsg.ACLOperation) {
	t.Helper()
	req := kmsg.NewPtrCreateACLsRequest()
	add := func(user string, kind kmsg.ACLResourceType, name string, pattern kmsg.ACLResourcePatternType, ops ...kmsg.ACLOperation) {
		for _, op := range ops {
			a := kmsg.NewCreateACLsRequestCreation()
			a.ResourceType = kind
			a.ResourceName = name
			a.ResourcePatternType = pattern
			a.Principal = "User:" + user
			a.Host = "*"
			a.Operation = op
			a.PermissionType = kmsg.ACLPermissionTypeAllow
			req.Creations = append(req.Creations, a)
		}
	}
	const me, literal = "ANONYMOUS", kmsg.ACLResourcePatternTypeLiteral
	for _, kind := range []kmsg.ACLResourceType{kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeTransactionalId} {
		add("nobody", kind, "*", literal, kmsg.ACLOperationAll)
	}
	for _, name := range []string{"__consumer_offsets", "__transaction_state"} {
		add(me, kmsg.ACLResourceTypeTopic, name, literal, kmsg.ACLOperationCreate)
	}
	add(me, kmsg.ACLResourceTypeCluster, "kafka-cluster", literal, kmsg.ACLOperationClusterAction)
	add(me, kmsg.ACLResourceTypeTopic, "rights", literal, more...)
	add(me, kmsg.ACLResourceTypeTransactionalId, "rights-open", literal, kmsg.ACLOperationWrite) // the test's own producer
	n := 0
	for line := range strings.Lines(table) {
		cols := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		if len(cols) != 3 || strings.Contains(cols[0], "resource") || strings.HasPrefix(cols[0], "-") {
			continue
		}
		var ops []kmsg.ACLOperation
		for _, o := range strings.Split(cols[1], ",") {
			op, err := kmsg.ParseACLOperation(strings.TrimSpace(o))
			require.NoError(t, err, line)
			ops = append(ops, op)
		}
		name := "kafka-cluster"
		if m := fileRE.FindStringSubmatch(cols[0]); m != nil {
			name = strings.Replace(m[1], "T", "rights", 1)
		}
		switch what := strings.Fields(cols[0])[0]; what {
		case "topic", "topics":
			pattern := literal
			if strings.Contains(cols[0], "with prefix") {
				pattern = kmsg.ACLResourcePatternTypePrefixed
			}
			add(me, kmsg.ACLResourceTypeTopic, name, pattern, ops...)
		case "groups":
			add(me, kmsg.ACLResourceTypeGroup, "rights-group", literal, ops...)
		case "group":
			add(me, kmsg.ACLResourceTypeGroup, name, literal, ops...)
		case "transactional":
			add(me, kmsg.ACLResourceTypeTransactionalId, name, kmsg.ACLResourcePatternTypePrefixed, ops...)
		case "all": // transactional ids
			add(me, kmsg.ACLResourceTypeTransactionalId, "*", literal, ops...)
		case "cluster":
			add(me, kmsg.ACLResourceTypeCluster, name, literal, ops...)
		default:
			t.Fatalf("unknown resource %q", cols[0])
		}
		n++
	}
	require.GreaterOrEqual(t, n, 2)
	resp, err := req.RequestWith(ctx, aclClient(t, c))
	require.NoError(t, err)
	for _, r := range resp.Results {
		require.Zero(t, r.ErrorCode, r.ErrorMessage)
	}
}
