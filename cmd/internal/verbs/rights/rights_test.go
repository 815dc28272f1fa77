package rights

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func mirrorOf(topics, groups []string) *config.Mirror {
	return &config.Mirror{Topics: config.Topics{Include: topics}, Groups: config.Groups{Enabled: true, Include: groups}}
}

// The table has each right of the manual's tables, and no other.
func TestGrantsAreTheManuals(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/rights.md")
	require.NoError(t, err)
	_, tables, _ := strings.Cut(string(page), "\nDestination:\n")
	tables, _, _ = strings.Cut(tables, "\n## ")
	onDestination, onSource, _ := strings.Cut(tables, "\nSource:\n")
	m := mirrorOf([]string{"T"}, []string{"G"})
	m.ACLs.Enabled = true
	type right struct {
		kind     Kind
		name, op string
		prefix   bool
	}
	row := regexp.MustCompile(`(?m)^\| ((?:all )?(topic|group|transactional|cluster)[^|]*) \| ([^|]+) \|`)
	name := regexp.MustCompile("`(.+?)`")
	for table, grants := range map[string][]Grant{onDestination: Destination(m), onSource: Source(m)} {
		want, have := map[right]bool{}, map[right]bool{}
		for _, r := range row.FindAllStringSubmatch(table, -1) {
			x := right{kind: Kind(strings.Replace(r[2], "transactional", "transactional-id", 1)), prefix: strings.Contains(r[1], "prefix")}
			named := name.FindStringSubmatch(r[1])
			if x.kind == Transaction && !x.prefix {
				x.name = anyName
			} else if named != nil {
				x.name = named[1]
			}
			for x.op = range strings.SplitSeq(r[3], ", ") {
				want[x] = true
				if strings.Contains(r[1], "and groups") {
					want[right{Group, x.name, x.op, x.prefix}] = true
				}
			}
		}
		for _, g := range slices.Concat(grants, Drill()) {
			for _, op := range g.Operations {
				have[right{g.Kind, g.Name, op, g.Prefix}] = true
			}
		}
		require.Equal(t, want, have)
	}
}

func TestCommandsAreFew(t *testing.T) {
	const head = "kafka-acls.sh --bootstrap-server h:1 --add --allow-principal User:ANONYMOUS "
	require.Equal(t, []string{
		head + "--topic '*' --operation Describe --operation DescribeConfigs --operation Read",
		head + "--group app- --group shop --resource-pattern-type prefixed --operation Read --operation Describe",
		head + "--group app- --group shop --resource-pattern-type prefixed --operation DescribeConfigs",
		head + "--transactional-id '*' --operation Write --operation Describe",
		head + "--cluster --operation Describe --operation DescribeConfigs",
	}, Commands("source", config.Source{Bootstrap: []string{"h:1"}},
		Source(mirrorOf([]string{"a", ".*"}, []string{"^app-.*$", "app-1", "shop.+"}))))
}

func TestNamesStayText(t *testing.T) {
	const odd = "it's $(echo x) `echo y`; *"
	s := config.Source{Bootstrap: []string{"h:1"}, SASL: config.SASL{Mechanism: "PLAIN", Username: odd}}
	commands := Commands("source", s, matching(Group, []string{regexp.QuoteMeta(odd)}, "Read"))
	require.Len(t, commands, 1)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", strings.Replace(commands[0], "kafka-acls.sh", `printf '%s\n'`, 1)).Output()
	require.NoError(t, err)
	require.Equal(t, []string{
		"--bootstrap-server", "h:1", "--command-config", "source-admin.properties", "--add", "--allow-principal", "User:" + odd,
		"--group", odd, "--operation", "Read", "",
	}, strings.Split(string(out), "\n"))

	s.SASL.Username = "two\nlines"
	require.Equal(t, UnknownUser, User(s))
}

func TestUserAsBrokersNameIt(t *testing.T) {
	require.Equal(t, "mirror", User(config.Source{SASL: config.SASL{Mechanism: "GSSAPI", Username: "mirror/host@REALM"}}))
	cert, key := tlstest.NewCA(t).Files(t, t.TempDir(), "own", "mirror")
	require.Equal(t, "CN=mirror", User(config.Source{TLS: config.TLS{Enabled: true, CertFile: cert, KeyFile: key}}))
}

func TestMissing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		allow := func(kind kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
			return kfake.ACL{Resource: kind, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
		}
		c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.EnableSASL(), kfake.EnableACLs(), kfake.Superuser("PLAIN", "admin", "p"),
			kfake.User("PLAIN", "some", "p", allow(kmsg.ACLResourceTypeTopic, "*", kmsg.ACLOperationRead),
				allow(kmsg.ACLResourceTypeGroup, "shop", kmsg.ACLOperationRead)))
		// The fake checks no right for a heartbeat of an unknown group.
		c.ControlKey(int16(kmsg.Heartbeat), func(q kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			resp := q.ResponseKind().(*kmsg.HeartbeatResponse)
			resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
			return resp, nil, q.(*kmsg.HeartbeatRequest).Group == "audit"
		})
		for user, want := range map[string][]string{
			"admin": {"Read and Describe on the group audit"},
			"some": {
				"DescribeConfigs on the topic orders", "Read and Describe on the group audit",
				"Write and Describe on all transactional ids", "Describe and DescribeConfigs on the cluster",
				`All on topics with the prefix "__lockstep_drill_"`, `All on groups with the prefix "__lockstep_drill_"`,
			},
		} {
			cl := fakekafka.Client(t, c, kgo.SASL(plain.Auth{User: user, Pass: "p"}.AsMechanism()))
			missing, err := Missing(t.Context(), cl,
				slices.Concat(Source(mirrorOf([]string{"orders"}, []string{"shop", "audit"})), Drill()))
			require.NoError(t, err)
			var got []string
			for _, g := range missing {
				got = append(got, g.String())
			}
			require.Equal(t, want, got)
		}
	})
}
