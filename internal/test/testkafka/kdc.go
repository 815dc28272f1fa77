package testkafka

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// Realm is the Kerberos realm of a KDC.
const Realm = "LOCKSTEP.TEST"

// krb5Package is conda-forge's build of MIT Kerberos. Debian's package is not used, because it would set up services and /etc/krb5.conf on
// the machine.
const krb5Package = "krb5=1.21.3"

// KDC is a Kerberos key distribution centre (MIT's) that runs on 127.0.0.1 for tests of Kerberos logins. It depends neither on DNS nor on
// the machine's Kerberos files.
type KDC struct {
	// Config is the path of the krb5.conf for the KDC's clients.
	Config string

	t           testing.TB
	dir, prefix string
}

// StartKDC starts a KDC that ends with the test.
func StartKDC(t testing.TB) *KDC {
	t.Helper()
	RequirePrograms(t, "micromamba")
	k := &KDC{t: t, dir: t.TempDir()}
	k.Config = filepath.Join(k.dir, "krb5.conf")
	cache, err := Once(t.Context(), "krb5", krb5Package, func(ctx context.Context, dir string) error {
		return Run(ctx, dir, "micromamba", "create", "-q", "-y", "-p", filepath.Join(dir, "env"), "-c", "conda-forge", krb5Package)
	})
	k.must(err)
	k.prefix = filepath.Join(cache, "env")
	ports, err := ReservePorts(1)
	k.must(err)
	t.Cleanup(ports.Release)
	fill := strings.NewReplacer("REALM", Realm, "ADDRESS", ports.Addr(0), "DIR", k.dir).Replace
	k.must(os.WriteFile(k.Config, []byte(fill(`[libdefaults]
  default_realm = REALM
  dns_lookup_kdc = false
  dns_lookup_realm = false
  dns_canonicalize_hostname = false
  rdns = false
  udp_preference_limit = 1
[realms]
  REALM = {
    kdc = ADDRESS
  }
`)), 0o644))
	k.must(os.WriteFile(filepath.Join(k.dir, "kdc.conf"), []byte(fill(`[kdcdefaults]
  kdc_listen = ADDRESS
  kdc_tcp_listen = ADDRESS
[realms]
  REALM = {
    database_name = DIR/principals
    key_stash_file = DIR/stash
    default_principal_flags = +preauth
  }
[logging]
  default = FILE:DIR/kdc.log
`)), 0o644))
	k.run("sbin/kdb5_util", "create", "-s", "-P", "master")
	p, err := StartProcess(k.command("sbin/krb5kdc", "-n"), filepath.Join(k.dir, "out.log"))
	k.must(err)
	t.Cleanup(func() { _ = p.Kill() })
	k.must(await.Poll{Every: 20 * time.Millisecond}.For(t.Context(), p.WhileAlive(func(context.Context) error {
		return await.Unless(strings.Contains(k.Log(), "commencing operation"), "it has not started")
	})))
	return k
}

func (k *KDC) must(err error) {
	k.t.Helper()
	if err != nil {
		k.t.Fatalf("KDC: %v\n%s", err, Tail(k.Log(), 20))
	}
}

func (k *KDC) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(k.prefix, program), args...)
	cmd.Env = append(os.Environ(), "KRB5_CONFIG="+k.Config, "KRB5_KDC_PROFILE="+filepath.Join(k.dir, "kdc.conf"), "KRB5CCNAME=MEMORY:")
	return cmd
}

func (k *KDC) run(program string, args ...string) {
	k.t.Helper()
	if out, err := k.command(program, args...).CombinedOutput(); err != nil {
		k.must(fmt.Errorf("%s: %w: %s", program, err, out))
	}
}

// Add creates a principal, and returns the path of its keytab. The options are passed to kadmin's addprinc.
func (k *KDC) Add(principal string, options ...string) (keytab string) {
	k.t.Helper()
	k.run("sbin/kadmin.local", append(append([]string{"addprinc", "-randkey"}, options...), principal)...)
	return k.NewKeys(principal)
}

// NewKeys gives a principal new keys, and returns a new keytab with them.
func (k *KDC) NewKeys(principal string) (keytab string) {
	k.t.Helper()
	keytab = filepath.Join(k.t.TempDir(), "keytab")
	k.run("sbin/kadmin.local", "ktadd", "-k", keytab, principal)
	return keytab
}

// Kinit returns a ticket cache with a ticket of the principal.
func (k *KDC) Kinit(principal, keytab string) (cache string) {
	k.t.Helper()
	cache = filepath.Join(k.t.TempDir(), "cache")
	k.run("bin/kinit", "-k", "-t", keytab, "-c", "FILE:"+cache, principal)
	return cache
}

// Log returns the KDC's log, which has a line for each request.
func (k *KDC) Log() string {
	b, _ := os.ReadFile(filepath.Join(k.dir, "kdc.log")) // the file doesn't exist at first
	return string(b)
}
