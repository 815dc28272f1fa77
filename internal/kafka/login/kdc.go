package login

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jcmturner/gokrb5/v8/client"
	krbconfig "github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/jcmturner/gokrb5/v8/iana/nametype"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// kdc gets Kerberos tickets. It reads its files for each of them, so they can change without a restart. gokrb5's own
// sessions are not used, because they keep the first files and renew on goroutines that nobody owns.
type kdc struct {
	principal string
	config.Kerberos
}

// ticket is a Kerberos ticket with what its holder needs to use it.
type ticket struct {
	messages.Ticket
	key    types.EncryptionKey
	ends   time.Time
	client types.PrincipalName
	realm  string // the client's
}

// guarded turns a panic into an error, because gokrb5's parsers trust the lengths in what they read.
func guarded(what string, do func() error) (err error) {
	defer func() {
		if recover() != nil {
			err = fmt.Errorf("%s is damaged", what)
		}
	}()
	return do()
}

// try checks the files, without asking the KDC.
func (k kdc) try() error {
	_, me, err := k.settings()
	if err != nil {
		return err
	}
	if k.KeytabFile != "" {
		_, err = k.keys(me)
	} else {
		_, err = k.cached(me)
	}
	return err
}

// settings reads krb5.conf, and returns a ticket that has only its client.
func (k kdc) settings() (conf *krbconfig.Config, me ticket, _ error) {
	path := cmp.Or(k.ConfigFile, os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf")
	text, err := readSecret("sasl.kerberos.config_file", path)
	if err != nil {
		return nil, me, err
	}
	err = guarded("it", func() (err error) { conf, err = krbconfig.NewFromString(text); return err })
	if err != nil && !errors.As(err, new(krbconfig.UnsupportedDirective)) {
		return nil, me, fmt.Errorf("sasl.kerberos.config_file: %s: %w", path, err)
	}
	me.client, me.realm = types.ParseSPNString(k.principal)
	if me.realm = cmp.Or(me.realm, conf.LibDefaults.DefaultRealm); me.realm == "" {
		return nil, me, fmt.Errorf("sasl.username has no realm, and %s has no default_realm: write %s@REALM", path, k.principal)
	}
	for _, r := range conf.Realms {
		if r.Realm == me.realm && len(r.KDC) > 0 {
			return conf, me, nil
		}
	}
	if !conf.LibDefaults.DNSLookupKDC {
		return nil, me, fmt.Errorf("sasl.kerberos.config_file: %s names no kdc of the realm %s, and included files are not read: add one, or set dns_lookup_kdc = true", path, me.realm)
	}
	return conf, me, nil
}

// keys reads the keytab. The parser's errors are dropped, because they quote the file.
func (k kdc) keys(me ticket) (*keytab.Keytab, error) {
	const key = "sasl.kerberos.keytab_file"
	b, err := os.ReadFile(k.KeytabFile)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	keys := keytab.New()
	if guarded("it", func() error { return keys.Unmarshal(b) }) != nil {
		return nil, fmt.Errorf("%s: %s is no keytab, or is damaged", key, k.KeytabFile)
	}
	for _, e := range keys.Entries {
		if e.Principal.String() == me.holder() {
			return keys, nil
		}
	}
	return nil, fmt.Errorf("%s: %s has no key of %s: compare sasl.username with the output of klist -k", key, k.KeytabFile, me.holder())
}

// cached returns the ticket-granting ticket of the ticket cache.
func (k kdc) cached(me ticket) (ticket, error) {
	const key = "sasl.kerberos.ticket_cache_file"
	b, err := os.ReadFile(k.TicketCacheFile)
	if err != nil {
		return me, fmt.Errorf("%s: %w", key, err)
	}
	var cache credentials.CCache
	if guarded("it", func() error { return cache.Unmarshal(b) }) != nil {
		return me, fmt.Errorf("%s: %s is no ticket cache, or is damaged", key, k.TicketCacheFile)
	}
	entry, ok := cache.GetEntry(grantingService(me.realm))
	if !ok || !cache.GetClientPrincipalName().Equal(me.client) || cache.GetClientRealm() != me.realm || me.Unmarshal(entry.Ticket) != nil {
		return me, fmt.Errorf("%s: %s has no ticket of %s: get one with kinit", key, k.TicketCacheFile, me.holder())
	}
	me.key, me.ends = entry.Key, entry.EndTime
	return me, nil
}

func (t ticket) holder() string { return t.client.PrincipalNameString() + "@" + t.realm }

func grantingService(realm string) types.PrincipalName {
	return types.NewPrincipalName(nametype.KRB_NT_SRV_INST, "krbtgt/"+realm)
}

// newKDCClient leaves FAST out, because Active Directory doesn't answer its negotiation as gokrb5 expects.
func newKDCClient(me ticket, keys *keytab.Keytab, conf *krbconfig.Config) *client.Client {
	return client.NewWithKeytab(me.client.PrincipalNameString(), me.realm, keys, conf, client.DisablePAFXFAST(true))
}

// logIn returns a ticket-granting ticket.
func (k kdc) logIn() (ticket, error) {
	conf, me, err := k.settings()
	if err != nil {
		return me, err
	}
	if k.KeytabFile == "" {
		if me, err = k.cached(me); err == nil && time.Now().After(me.ends) {
			err = fmt.Errorf("sasl.kerberos.ticket_cache_file: the ticket in %s has expired: get a new one with kinit, or use a keytab", k.TicketCacheFile)
		}
		return me, err
	}
	keys, err := k.keys(me)
	if err != nil {
		return me, err
	}
	req, err := messages.NewASReqForTGT(me.realm, conf, me.client)
	if err != nil {
		return me, err
	}
	rep, err := newKDCClient(me, keys, conf).ASExchange(me.realm, req, 0)
	if err != nil {
		return me, fmt.Errorf("the KDC gave %s no ticket (is it reachable, is the keytab current, do the clocks agree?): %w", me.holder(), err)
	}
	return me.with(rep.KDCRepFields), nil
}

// ticketFor exchanges a ticket-granting ticket for one of a service, which may be in a realm that trusts the client's.
func (k kdc) ticketFor(service string, t ticket) (ticket, error) {
	conf, _, err := k.settings()
	if err != nil {
		return t, err
	}
	name, realm := types.ParseSPNString(service)
	_, host, _ := strings.Cut(name.PrincipalNameString(), "/")
	realm = cmp.Or(realm, conf.ResolveRealm(host), t.realm)
	cl := newKDCClient(t, keytab.New(), conf)
	defer cl.Destroy() // a referral starts a session
	exchange := func(name types.PrincipalName, at string) error {
		_, rep, err := cl.TGSREQGenerateAndExchange(name, at, t.Ticket, t.key, false)
		if err != nil {
			return fmt.Errorf("the KDC gave no ticket for %s@%s (if the brokers have another principal, set sasl.kerberos.service): %w", name.PrincipalNameString(), at, err)
		}
		t = t.with(rep.KDCRepFields)
		return nil
	}
	if realm != t.realm {
		if err := exchange(grantingService(realm), t.realm); err != nil {
			return t, err
		}
	}
	err = exchange(name, realm)
	return t, err
}

// with returns the ticket in a KDC's answer, for the same client.
func (t ticket) with(rep messages.KDCRepFields) ticket {
	t.Ticket, t.key, t.ends = rep.Ticket, rep.DecryptedEncPart.Key, rep.DecryptedEncPart.EndTime
	return t
}
