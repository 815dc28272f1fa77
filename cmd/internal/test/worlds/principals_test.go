package worlds

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// renamed are two sites that know the users by different names. In its texts "a+x" lets user a read group x, "a-x" denies that, and
// "a:5" is a quota.
type renamed struct{ configured }

func runRenamed(t *testing.T, mirrorKeys, rules string, f func(renamed)) {
	runTwoSites(t, func(s *twoSites) {
		r := renamed{configure(s)}
		r.set(r.brokers[primary], 50000, "a")
		require.NoError(s, s.clusters[primary].CreateTopic("early", 1, nil))
		r.add(primary, rules)
		r.list("a=p b=q", primary, standby)
		s.mirrorKeys = ", metadata_refresh: 10s, " + mirrorKeys
		s.clusterKeys = ", client_logins: swap"
		for _, site := range []string{primary, standby} {
			s.startAs(world.TwoSites, site, func(f *world.File) { f.Lines = append(f.Lines, "users_file: "+filepath.Join(s.dir, site)) })
		}
		f(r)
	})
}

// list writes the users file of some sites, and gives their instances the time to read it. "a=" is a user with an unknown principal at the standby.
func (r renamed) list(pairs string, sites ...string) {
	text := "users:\n"
	for pair := range strings.FieldsSeq(pairs) {
		if a, b, _ := strings.Cut(pair, "="); b != "" {
			text += fmt.Sprintf("  - at: {primary: {principal: 'User:%s'}, standby: {principal: 'User:%s'}}\n", a, b)
		} else {
			text += fmt.Sprintf("  - {client: {username: %s, password_file: secret}, at: {primary: {principal: 'User:%[1]s'}, standby: {}}}\n", a)
		}
	}
	require.NoError(r, os.WriteFile(filepath.Join(r.dir, "secret"), []byte("secret"), 0o600))
	for _, site := range sites {
		path := filepath.Join(r.dir, site)
		require.NoError(r, os.WriteFile(path, []byte(text), 0o600))
		require.NoError(r, os.Chtimes(path, time.Now(), time.Now())) // the real clock may not have moved
	}
	time.Sleep(5 * time.Second)
}

func readRule(rule string) *kadm.ACLBuilder {
	i := strings.IndexAny(rule, "+-")
	b := kadm.NewACLs().Groups(rule[i+1:]).ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpRead)
	if rule[i] == '+' {
		return b.Allow("User:" + rule[:i]).AllowHosts("*")
	}
	return b.Deny("User:" + rule[:i]).DenyHosts("*")
}

func (r renamed) add(site, rules string) {
	for rule := range strings.FieldsSeq(rules) {
		_, err := kadm.NewClient(r.brokers[site]).CreateACLs(r.Context(), readRule(rule))
		require.NoError(r, err)
	}
}

// holds compares all ACLs and quotas of a cluster.
func (r renamed) holds(site, want string) error {
	adm := kadm.NewClient(r.brokers[site])
	found, err := adm.DescribeACLs(r.Context(),
		kadm.NewACLs().AnyResource().ResourcePatternType(kadm.ACLPatternAny).Allow().AllowHosts().Deny().DenyHosts().Operations())
	require.NoError(r, err)
	var got []string
	for _, a := range found[0].Described {
		got = append(got, strings.TrimPrefix(a.Principal, "User:")+
			map[bool]string{true: "+", false: "-"}[a.Permission == kmsg.ACLPermissionTypeAllow]+a.Name)
	}
	quotas, err := adm.DescribeClientQuotas(r.Context(), false, nil)
	require.NoError(r, err)
	for _, q := range quotas {
		got = append(got, fmt.Sprintf("%s:%v", *q.Entity[0].Name, q.Values[0].Value))
	}
	slices.Sort(got)
	return await.Unless(slices.Equal(got, slices.Sorted(strings.FieldsSeq(want))), "%s has %v, not %s", site, got, want)
}

func (r renamed) comesTo(site, want string) {
	r.Helper()
	r.await(time.Minute, func() error { return r.holds(site, want) })
}

const writesAtOnce = "acls: {enabled: true, writes_at_once: true, exclude_principals: ['User:admin']}"

func TestRenamedPrincipalsFollowThereAndBack(t *testing.T) {
	runRenamed(t, writesAtOnce, "a+x a-s b+y *+s p+z p-s admin+x", func(r renamed) {
		r.comesTo(standby, "p+x p-s q+y *+s p:50000")
		r.awaitCheck(primary, standby)
		r.set(r.brokers[primary], 59000, "p") // this p is not the standby's
		for _, line := range []string{"acls --mirror dc1", "check --wide", "switch --check --to standby"} {
			said := r.run(primary, line)
			require.Contains(r, said, `the ACLs of "User:p" are not copied`, line)
			require.Contains(r, said, "acls.exclude_principals", line)
			require.Equal(r, !strings.HasPrefix(line, "acls"), strings.Contains(said, `the quotas of user "p" are not copied`), said)
		}

		r.list("a=q b=p admin=root", primary, standby)
		r.switchTo(primary, standby)
		require.NoError(r, r.holds(standby, "q+x q-s p+y *+s q:50000"))

		r.awaitCheck(standby, primary)
		r.add(standby, "q+new p-x root+y")
		r.set(r.brokers[standby], 51000, "q")
		r.switchTo(standby, primary)
		require.NoError(r, r.holds(primary, "a+x a-s b+y *+s p+z p-s admin+x a+new b-x a:51000 p:59000"))
	})
}

func TestRenamedPrincipalsLoseNoDeny(t *testing.T) {
	runRenamed(t, writesAtOnce, "a+x a-s *+s", func(r renamed) {
		r.comesTo(standby, "p+x p-s *+s p:50000")
		r.list("a= b=", primary, standby)
		r.comesTo(standby, "p-s *+s")
		time.Sleep(15 * time.Second)
		for _, line := range []string{"acls --mirror dc1", "status --wide", "check --wide", "switch --to standby"} {
			said, _ := r.try(primary, line)
			require.Contains(r, said, `DENY rules of "User:a" are not copied`, line)
		}
		require.Equal(r, primary, r.standing(primary).InUse)

		// This DENY comes after the gates.
		r.list("a=p b=", primary, standby)
		r.awaitCheck(primary, standby)
		end := r.Meddle(world.Meddling{
			From:   r.clusters[primary],
			To:     r.clusters[standby],
			Moment: world.Moments()[0],
			Act:    "none",
			Do:     func() { r.add(primary, "b-s") },
		})
		said, _ := r.try(primary, "switch --to standby")
		require.True(r, end().Reached)
		require.Regexp(r, `(?s)Given up.*DENY rules of "User:b"`, said)

		r.list("a=p b=q", primary, standby)
		r.switchTo(primary, standby)
		require.NoError(r, r.holds(standby, "p+x p-s q-s *+s p:50000"))
	})
}

func TestRenamedPrincipalsNeedNoSource(t *testing.T) {
	runRenamed(t, writesAtOnce, "a+x b+y c+z c-x", func(r renamed) {
		r.comesTo(standby, "p+x q+y p:50000")
		r.lose(primary)
		r.list("a=p b=r c=q", standby)
		r.comesTo(standby, "p+x r+y q+z q-x p:50000")
	})
}

// Without writes_at_once, both directions copy after a switch. Here each does so by another table.
func TestRenamedPrincipalsDoNotMixByAStaleFile(t *testing.T) {
	runRenamed(t, "acls: {enabled: true}", "a+x b+y", func(r renamed) {
		r.switchTo(primary, standby)
		r.switchTo(standby, primary)
		r.list("a=q b=p", standby)
		time.Sleep(40 * time.Second)
		require.NoError(r, r.holds(primary, "a+x b+y a:50000"))
		require.NoError(r, r.holds(standby, "q+x p+y q:50000"))
	})
}

// The standby copies by another table while the way back waits for the standby's list.
func TestRenamedPrincipalsDoNotMixDuringASync(t *testing.T) {
	runRenamed(t, "acls: {enabled: true}", "a+x b+y", func(r renamed) {
		r.switchTo(primary, standby)
		r.switchTo(standby, primary)
		time.Sleep(15 * time.Second)

		// Each direction lists its destination first. So the way back is the one that comes to the standby straight from the primary.
		var atPrimary atomic.Int64
		r.clusters[primary].ControlKey(kmsg.DescribeACLs.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
			atPrimary.Store(time.Now().UnixMilli())
			return nil, nil, false
		})
		var waits atomic.Bool
		r.clusters[standby].ControlKey(kmsg.DescribeACLs.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
			if time.Now().UnixMilli()-atPrimary.Load() < 500 && !waits.Swap(true) {
				r.clusters[standby].SleepControl(func() { time.Sleep(9 * time.Second) })
			}
			return nil, nil, false
		})
		r.await(time.Minute, func() error { return await.Unless(waits.Load(), "the way back has not asked") })
		r.list("a=q b=p", standby)
		for range 30 {
			time.Sleep(time.Second)
			require.NoError(r, r.holds(primary, "a+x b+y a:50000"))
		}
		require.NoError(r, r.holds(standby, "q+x p+y q:50000"))
	})
}

func TestRenamedPrincipalsChangeAfterAWaveHasMoved(t *testing.T) {
	runRenamed(t, writesAtOnce+earlyWave+"]", "a+x b+y", func(r renamed) {
		r.awaitCheck(primary, "standby --mirror early")
		r.set(r.brokers[primary], 51000, "b") // the wave's switch copies it
		r.run(primary, "switch --to standby --mirror early")
		require.NoError(r, r.holds(standby, "p+x q+y p:50000 q:51000"))
		time.Sleep(30 * time.Second)
		r.list("a=q b=p", primary, standby)
		r.comesTo(standby, "q+x p+y q:50000 p:51000")
		time.Sleep(30 * time.Second)
		require.NoError(r, r.holds(primary, "a+x b+y a:50000 b:51000"))
	})
}
