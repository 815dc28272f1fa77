package acls

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals/principalstest"
)

// reads parses rules such as "a+t", which lets user a read topic t, and "a-t", which denies that.
func reads(text string) (rules []ledger.ACL) {
	for word := range strings.FieldsSeq(text) {
		i := strings.IndexAny(word, "+-")
		rules = append(rules, ledger.ACL{
			Resource: "TOPIC", Name: word[i+1:], Pattern: "LITERAL", Principal: "User:" + word[:i], Host: "*", Operation: "READ",
			Permission: map[byte]string{'+': "ALLOW", '-': "DENY"}[word[i]],
		})
	}
	return rules
}

// site is a cluster's rules, and what its ledger remembers.
type site struct{ rules, memory []ledger.ACL }

func (s *site) follow(n principals.Translator, want []ledger.ACL) Plan {
	p := NewRenamedPlan(n, want, s.rules, s.memory, func(ledger.ACL) bool { return false })
	s.memory = p.Memory
	s.rules = slices.DeleteFunc(append(s.rules, p.Create...), func(r ledger.ACL) bool { return slices.Contains(p.Remove, r) })
	return p
}

func TestCopiesFollowTheTable(t *testing.T) {
	const source, own = "a+x a-s b+y *+s", " own+x *+s"
	dst := site{rules: reads("own+x")}
	for _, step := range []struct{ why, table, source, want, unnamed string }{
		{"equal names", "a=a b=b", source, "a+x a-s b+y", ""},
		{"each has the other's name", "a=b b=a", source, "b+x b-s a+y", ""},
		{"the former name keeps its DENY", "a=p b=q", source, "p+x p-s q+y b-s", ""},
		{"until it is another's", "a=p b=b", source, "p+x p-s b+y", ""},
		{"an entry is removed", "b=a", source, "p-s a+y", "a+x a-s"},
		{"the DENY goes with its original", "b=a", "a+x b+y *+s", "a+y", "a+x"},
	} {
		names, _ := principalstest.Names(t, strings.Fields(step.table)...)
		dst.follow(names, reads(step.source))
		require.ElementsMatch(t, reads(step.want+own), dst.rules, step.why)
		require.ElementsMatch(t, reads(step.source), Remembered(dst.memory), "the memory has the source's names")
		all := len(reads(step.source))

		memory := dst.memory
		p := dst.follow(names, reads(step.source))
		require.True(t, p.Settled(memory), "no switch waits: %s", step.why)
		require.ElementsMatch(t, reads(step.unnamed), p.Unmapped, step.why)
		require.Equal(t, all-len(p.Unmapped), p.InStep(), step.why)
	}
}

func TestAStaleCopyDoesNotComeBackAsAnothers(t *testing.T) {
	a, b := site{rules: reads("a+x b+y")}, site{}
	for _, table := range [][]string{{"a=p", "b=q"}, {"a=q", "b=p"}} {
		forth, back := principalstest.Names(t, table...)
		for range 2 {
			a.follow(back, WithoutStale(back, slices.Clone(b.rules), b.memory))
			b.follow(forth, WithoutStale(forth, slices.Clone(a.rules), a.memory))
			require.ElementsMatch(t, reads("a+x b+y"), a.rules)
		}
	}
	require.ElementsMatch(t, reads("q+x p+y"), b.rules)
}

func TestADenyForbidsTheSwitchIfItsUserMayMove(t *testing.T) {
	const client = "{client: {username: a, password_file: secret}, at: {new: "
	toToken, fromToken := principalstest.Names(t, client+"{sasl: {mechanism: OAUTHBEARER, oauth: {token_file: secret}}}}}")
	toOpen, fromOpen := principalstest.Names(t, client+"{}}}")
	passing := toOpen
	passing.AllowsUnlisted = true
	for name, c := range map[string]struct {
		names  principals.Translator
		rules  string
		blocks bool
	}{
		"to a token":                  {toToken, "*+s a-s a+x", true},
		"to a token, without a DENY":  {toToken, "*-s a+x", false},
		"a user who can't get in":     {toToken, "*+s b-s", false},
		"from a token of any name":    {fromToken, "*+s b-s", true},
		"to brokers without logins":   {toOpen, "a-s", true},
		"from brokers without logins": {fromOpen, "ANONYMOUS-s", true},
		"another user of those":       {fromOpen, "b-s", false},
		"a listener that passes":      {passing, "b-s", true},
	} {
		_, unnamed := Rename(c.names, reads(c.rules))
		found := UnmappedProblems(c.names, unnamed)
		require.Len(t, found, 1, name)
		require.Equal(t, c.blocks, found[0].Blocks, name)
		require.Contains(t, found[0].Cause, unnamed[0].Principal, name)
	}
}

func TestTheDenyOfAGroupOfUsersForbidsTheSwitch(t *testing.T) {
	forth, back := principalstest.Names(t, "a=p")
	rules := reads("interns-s a+s")
	rules[0].Principal = "Group:interns"
	for _, names := range []principals.Translator{forth, back} {
		_, unnamed := Rename(names, rules)
		found := UnmappedProblems(names, unnamed)[0]
		require.True(t, found.Blocks)
		require.Contains(t, found.Cause, "Group:interns")
	}
}

func TestADenyComesFirstAndGoesLast(t *testing.T) {
	var dst site
	before, _ := principalstest.Names(t, "a=p", "b=q")
	after, _ := principalstest.Names(t, "a=q", "b=p")
	dst.follow(before, reads("a+* a-s"))
	p := dst.follow(after, reads("a+* a-s"))

	fake, asked := fakekafka.Start(t, kfake.NumBrokers(1)), make(chan string, 10)
	fake.Control(func(q kmsg.Request) (kmsg.Response, error, bool) {
		switch q := q.(type) {
		case *kmsg.CreateACLsRequest:
			asked <- "add " + q.Creations[0].PermissionType.String()
		case *kmsg.DeleteACLsRequest:
			asked <- "remove " + q.Filters[0].PermissionType.String()
		}
		return nil, nil, false
	})
	cl, err := kgo.NewClient(kgo.SeedBrokers(fake.ListenAddrs()...))
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, p.Apply(t.Context(), cl))
	require.Len(t, asked, 4)
	require.Equal(t, []string{"add DENY", "add ALLOW", "remove ALLOW", "remove DENY"}, []string{<-asked, <-asked, <-asked, <-asked})
}
