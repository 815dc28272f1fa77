//go:build long

//test:part logins

package e2e_test

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// TestLoginsRunbook follows docs/how-to/logins.md with its own commands and files, once for each cluster that can be marked.
func TestLoginsRunbook(t *testing.T) {
	t.Run("old", func(t *testing.T) { followLogins(t, "old") })
	t.Run("new", func(t *testing.T) { followLogins(t, "new") })
}

// strangers are two clusters that share no user, password or mechanism. Only the old one has ACLs.
type strangers struct {
	old, next   *testkafka.Cluster
	nextAddress string
	trust       kgo.Opt
}

// newStrangers also writes the files with which the page begins.
func newStrangers(h *firstHour) strangers {
	t, ca := h.T, tlstest.NewCA(h.T)
	s := strangers{trust: kgo.DialTLSConfig(&tls.Config{RootCAs: ca.Pool})}
	const common = "org.apache.kafka.common.security."
	start := func(name, mechanism, module, own string) (*testkafka.Cluster, string) {
		c, address := saslKafka(t, ca, t.TempDir(), name, map[string]string{
			"authorizer.class.name":                        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"super.users":                                  "User:ANONYMOUS;User:" + own,
			"broker.session.timeout.ms":                    "30000",
			"sasl.enabled.mechanisms":                      mechanism,
			"listener.name.secure.sasl.enabled.mechanisms": mechanism,
			"listener.name.secure.plain.sasl.jaas.config": common +
				`plain.PlainLoginModule required user_KEY1="c4nary-KEY1" user_KEY17="c4nary-KEY17";`,
			"listener.name.secure." + strings.ToLower(mechanism) + ".connections.max.reauth.ms": "0",
		})
		h.save(name+".properties", fmt.Sprintf(`bootstrap.servers=%s
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=ca.pem
sasl.mechanism=%s
sasl.jaas.config=%s required username="%s" password="c4nary-%[4]s";
`, address, mechanism, common+module, own))
		return c, address
	}
	s.old, _ = start("old", "SCRAM-SHA-512", "scram.ScramLoginModule", "lockstep")
	s.next, s.nextAddress = start("new", "PLAIN", "plain.PlainLoginModule", "KEY1")
	h.save("ca.pem", string(ca.PEM))
	ca.Files(t, h.dir, "front", "front", h.host)

	adm := adminOf(t, s.old)
	for _, user := range []string{"lockstep", "billing", "audit"} {
		made, err := adm.AlterUserSCRAMs(h.ctx, nil, []kadm.UpsertSCRAM{
			{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "c4nary-" + user},
		})
		require.NoError(t, err)
		require.NoError(t, made.Error())
	}
	_, err := adm.CreateACLs(h.ctx, kadm.NewACLs().Allow("User:billing", "User:audit").Topics("orders").Groups("shop").
		ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAll))
	require.NoError(t, err)
	require.NoError(t, content.CreateTopic(h.ctx, s.old.Bootstrap(), "orders", 1, nil))
	return s
}

func followLogins(t *testing.T, marked string) {
	h, g := newFolder(t), newGuide(t, "how-to/logins.md")
	g.ctx = h.ctx
	s, front := newStrangers(h), h.host+":19092"
	here := strings.NewReplacer("lockstep.example:9092", front, "/etc/lockstep", h.dir).Replace
	line := func(command string) string {
		t.Helper()
		g.tick(strings.TrimPrefix(command, "lockstep "))
		return here(command)
	}
	key := kgo.SASL(plain.Auth{User: "KEY17", Pass: "c4nary-KEY17"}.AsMechanism())
	password := kgo.SASL(scram.Auth{User: "billing", Pass: "c4nary-billing"}.AsSha512Mechanism())
	users := g.files[1]
	login := key
	other := password
	if marked == "new" {
		users = g.files[2]
		login = password
		other = key
	}

	h.once(line("lockstep init --source old.properties --destination new.properties --address lockstep.example:9092 --cert-file front.crt --key-file front.key")+
		" --admin-address "+h.host+":9644", `(?s)^Wrote lockstep.yaml.*docs/how-to/logins\.md`)
	added := regexp.MustCompile(`.*# add this\n`).FindAllString(here(g.files[0]), -1)
	require.Len(t, added, 2)
	cluster := "  - name: " + marked + "\n"
	h.save("lockstep.yaml", added[0]+strings.Replace(h.read("lockstep.yaml"), cluster, cluster+added[1], 1))
	require.NoError(t, os.Mkdir(filepath.Join(h.dir, "users"), 0o700))
	h.save("users/users.yaml", users)
	h.save("users/key17", "c4nary-KEY17\n")
	h.save("users/billing", "c4nary-billing\n")
	require.NotContains(t, h.once(line("lockstep check")+" --wide", "^Ready to serve"), "sasl.enabled.mechanisms",
		"they are meant to differ")
	instance := h.serve(line("lockstep serve"))
	h.say("lockstep status", "^The copy is ready")

	g.connect(front, s.trust, login)
	g.order()
	h.say(line("lockstep verify --mirror dc1"), "are equal: 1 record")
	h.once("lockstep drill", "passed") // like verify, it has only Lockstep's own logins, which have no entry
	toNew := func() {
		h.say(line("lockstep switch --to new --check --try-logins")+" --max-pause 60s", `(?m)^Ready to switch: yes, to cluster new\.`)
		h.switchWith(line("lockstep switch --to new"))
		g.order()
		h.say("lockstep list", " 1 MIRRORING")
	}
	if marked == "new" { // the old cluster's SCRAM passwords can be changed while it runs
		s.changePassword(h, g, front, "c4nary-billing", "c4nary-second")
	}
	toNew()
	if marked == "new" {
		s.changePassword(h, g, front, "c4nary-second", "c4nary-third")
	}
	h.once("lockstep check", "^Ready to serve")
	h.switchWith(line("lockstep switch --to old"))
	g.order()
	refusesOther := func() {
		cl := groupClient(t, front, s.trust, other)
		defer cl.Close()
		require.ErrorIs(t, cl.Ping(h.ctx), kerr.SaslAuthenticationFailed)
	}
	if marked == "old" {
		refusesOther()
	}
	toNew()
	require.ElementsMatch(t, []string{"User:KEY17", "User:KEY18"}, principalsOfOrders(h, s.next))
	require.ElementsMatch(t, []string{"User:billing", "User:audit"}, principalsOfOrders(h, s.old))

	last := regexp.MustCompile(`(?m)^  - name: old\n(    .*\n)+|^mirrors:\n( .*\n)+`).ReplaceAllString(h.read("lockstep.yaml"), "")
	if marked == "old" {
		last = strings.TrimPrefix(last, added[0])
	}
	h.save("lockstep.yaml", last)
	require.NoError(t, instance.Stop(time.Minute))
	instance = h.serve("lockstep serve")
	h.say("lockstep status", "^Moved to this cluster")
	if marked == "old" {
		h.run("rm -r users")
	} else {
		refusesOther()
	}
	h.once(line("lockstep delete --mirror dc1"), "^Deleted")
	s.old.Close()
	g.order()
	h.once("lockstep check", "^Ready to serve")
	said := h.once(line("lockstep detach --all"), "Detached: 1 topic")
	require.Equal(t, marked == "new", strings.Contains(said, "logins work only through Lockstep"))
	g.order()

	g.producer.Close()
	g.consumer.Close()
	require.NoError(t, instance.Kill())
	g.connect(s.nextAddress, s.trust, key)
	g.order()
	g.finish()
}

// changePassword follows the page's four steps for the user billing, whose login the old cluster verifies itself.
func (s strangers) changePassword(h *firstHour, g *guide, front, was, next string) {
	const halfway = `accepts only one of the two passwords(?s:.*)inish the change of password`
	login := kgo.SASL(scram.Auth{User: "billing", Pass: next}.AsSha512Mechanism())
	h.save("users/billing", was+"\n"+next+"\n")
	h.say("lockstep status", halfway)
	g.order()

	made, err := adminOf(h.T, s.old).AlterUserSCRAMs(h.ctx, nil, []kadm.UpsertSCRAM{
		{User: "billing", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: next},
	})
	require.NoError(h, err)
	require.NoError(h, made.Error())
	until(h.ctx, h.T, "the new password works", func() bool {
		cl := groupClient(h.T, front, s.trust, login)
		defer cl.Close()
		return cl.Ping(h.ctx) == nil
	})

	g.order()
	outdated := groupClient(h.T, front, s.trust, kgo.SASL(scram.Auth{User: "billing", Pass: was}.AsSha512Mechanism()))
	require.NoError(h, outdated.Ping(h.ctx), "a client that is not restarted yet can still connect")
	outdated.Close()

	g.producer.Close()
	g.consumer.Close()
	g.connect(front, s.trust, login)
	g.order()
	h.say("lockstep status", halfway)

	h.save("users/billing", next+"\n")
	until(h.ctx, h.T, "the status has no warning about the logins", func() bool {
		said := string(h.await("lockstep status"))
		return !strings.Contains(said, "password") && !strings.Contains(said, "not proven")
	})
	g.order()
}

func principalsOfOrders(h *firstHour, c *testkafka.Cluster) (principals []string) {
	found, err := adminOf(h.T, c).DescribeACLs(h.ctx,
		kadm.NewACLs().Allow().AllowHosts().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAll))
	require.NoError(h, err)
	for _, rule := range found[0].Described {
		principals = append(principals, rule.Principal)
	}
	return principals
}
