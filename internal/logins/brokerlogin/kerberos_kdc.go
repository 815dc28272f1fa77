package brokerlogin

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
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
	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin/krb5conf"
)

// kdc is a client that obtains Kerberos tickets from the key distribution centre for one principal. It rereads krb5.conf and the keytab or
// ticket cache each time, so these files can change without a restart. gokrb5's own sessions are not used, because they never reread the
// files, and renew tickets in goroutines that Lockstep can't control.
type kdc struct {
	principal string
	config.Kerberos
}

// ticket is a Kerberos ticket together with the data needed to use it: the session key, the expiry, and the client's name and realm.
type ticket struct {
	messages.Ticket
	key    types.EncryptionKey
	expiry time.Time
	client types.PrincipalName
	realm  string // the client's realm
}

// catchPanic calls do, and turns a panic into an error. gokrb5's parsers can panic, because they don't check the length fields in their
// input.
func catchPanic(what string, do func() error) (err error) {
	defer func() {
		if recover() != nil {
			err = fmt.Errorf("%s is damaged", what)
		}
	}()
	return do()
}

// validate checks the Kerberos files, without contacting the KDC.
func (k kdc) validate() error {
	_, me, err := k.settings()
	if err != nil {
		return err
	}
	if k.KeytabFile != "" {
		_, err = k.readKeytab(me)
	} else {
		_, err = k.readTicketCache(me)
	}
	return err
}

// settings reads krb5.conf. It also returns a ticket in which only the client's name and realm are set.
func (k kdc) settings() (conf *krb5conf.Config, me ticket, err error) {
	path := cmp.Or(k.ConfigFile, os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf")
	conf, err = krb5conf.Read(path)
	if err != nil {
		return nil, me, fmt.Errorf("sasl.kerberos.config_file: %w", err)
	}
	me.client, me.realm = types.ParseSPNString(k.principal)
	me.realm = cmp.Or(me.realm, conf.LibDefaults.DefaultRealm)
	switch {
	case me.realm == "":
		err = fmt.Errorf("sasl.username has no realm, and %s has no default_realm: write %s@REALM", path, k.principal)
	case len(conf.KDCs(me.realm)) == 0 && !conf.LibDefaults.DNSLookupKDC:
		err = fmt.Errorf("sasl.kerberos.config_file: %s names no kdc of the realm %s: add one, or set dns_lookup_kdc = true",
			path, me.realm)
	}
	return conf, me, withUnread(conf, err)
}

// withUnread adds to err the errors of any unreadable files that krb5.conf includes. A setting that appears to be missing may be in those
// files.
func withUnread(conf *krb5conf.Config, err error) error {
	if err == nil || len(conf.Unread) == 0 {
		return err
	}
	return fmt.Errorf("%w (not everything that krb5.conf includes was read: %w)", err, errors.Join(conf.Unread...))
}

// readKeytab reads the keytab. It drops the parser's errors, because they quote the file's secret content.
func (k kdc) readKeytab(me ticket) (*keytab.Keytab, error) {
	const key = "sasl.kerberos.keytab_file"
	b, err := textfile.ReadSecret(key, k.KeytabFile)
	if err != nil {
		return nil, err
	}
	keys := keytab.New()
	if catchPanic("it", func() error { return keys.Unmarshal(b) }) != nil {
		return nil, fmt.Errorf("%s: %s is no keytab, or is damaged", key, k.KeytabFile)
	}
	for _, e := range keys.Entries {
		if e.Principal.String() == me.clientName() {
			return keys, nil
		}
	}
	return nil, fmt.Errorf("%s: %s has no key of %s: compare sasl.username with the output of klist -k", key, k.KeytabFile, me.clientName())
}

// readTicketCache returns the ticket-granting ticket from the ticket cache file.
func (k kdc) readTicketCache(me ticket) (ticket, error) {
	const key = "sasl.kerberos.ticket_cache_file"
	b, err := textfile.ReadSecret(key, k.TicketCacheFile)
	if err != nil {
		return me, err
	}
	var cache credentials.CCache
	if catchPanic("it", func() error { return cache.Unmarshal(b) }) != nil {
		return me, fmt.Errorf("%s: %s is no ticket cache, or is damaged", key, k.TicketCacheFile)
	}
	entry, ok := cache.GetEntry(grantingService(me.realm))
	// The cache must have a ticket-granting ticket of the configured principal, and the ticket must be decodable.
	ours := ok && cache.GetClientPrincipalName().Equal(me.client) && cache.GetClientRealm() == me.realm
	if !ours || me.Unmarshal(entry.Ticket) != nil {
		return me, fmt.Errorf("%s: %s has no ticket of %s: get one with kinit", key, k.TicketCacheFile, me.clientName())
	}
	me.key = entry.Key
	me.expiry = entry.EndTime
	return me, nil
}

func (t ticket) clientName() string { return t.client.PrincipalNameString() + "@" + t.realm }

func grantingService(realm string) types.PrincipalName {
	return types.NewPrincipalName(nametype.KRB_NT_SRV_INST, "krbtgt/"+realm)
}

// newKDCClient returns a gokrb5 client with FAST disabled, because Active Directory doesn't respond to the FAST negotiation as gokrb5
// expects.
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
		me, err = k.readTicketCache(me)
		if err == nil && time.Now().After(me.expiry) {
			err = fmt.Errorf("sasl.kerberos.ticket_cache_file: the ticket in %s has expired: get a new one with kinit, or use a keytab",
				k.TicketCacheFile)
		}
		return me, err
	}
	keys, err := k.readKeytab(me)
	if err != nil {
		return me, err
	}
	// The KDC uses the first requested encryption type for which it has a key, but the keytab may have keys of only some types.
	conf.LibDefaults.DefaultTktEnctypeIDs = keytabTypesFirst(conf.LibDefaults.DefaultTktEnctypeIDs, keys, me)
	req, err := messages.NewASReqForTGT(me.realm, conf.Config, me.client)
	if err != nil {
		return me, err
	}
	rep, err := newKDCClient(me, keys, conf.Config).ASExchange(me.realm, req, 0)
	if err != nil {
		return me, fmt.Errorf("the KDC gave %s no ticket (is it reachable, is the keytab current, do the clocks agree?): %w",
			me.clientName(), withUnread(conf, err))
	}
	return me.with(rep.KDCRepFields), nil
}

// keytabTypesFirst reorders the encryption types, so that the types for which the keytab has the client's key come first.
func keytabTypesFirst(ids []int32, keys *keytab.Keytab, me ticket) []int32 {
	var inKeytab, others []int32
	for _, id := range ids {
		if _, _, err := keys.GetEncryptionKey(me.client, me.realm, 0, id); err == nil {
			inKeytab = append(inKeytab, id)
		} else {
			others = append(others, id)
		}
	}
	return slices.Concat(inKeytab, others)
}

// ticketFor exchanges a ticket-granting ticket for a service ticket. The service may be in another realm that trusts the client's realm.
func (k kdc) ticketFor(service string, t ticket) (ticket, error) {
	conf, _, err := k.settings()
	if err != nil {
		return t, err
	}
	name, realm := types.ParseSPNString(service)
	_, host, _ := strings.Cut(name.PrincipalNameString(), "/")
	realm = cmp.Or(realm, conf.RealmOf(host), t.realm)
	cl := newKDCClient(t, keytab.New(), conf.Config)
	defer cl.Destroy() // ends the session that gokrb5 starts if the KDC refers the request to another realm
	exchange := func(name types.PrincipalName, at string) error {
		_, rep, err := cl.TGSREQGenerateAndExchange(name, at, t.Ticket, t.key, false)
		if err != nil {
			return fmt.Errorf("the KDC gave no ticket for %s@%s (if the brokers have another principal, set sasl.kerberos.service): %w",
				name.PrincipalNameString(), at, err)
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

// with returns the ticket from a KDC's response, with t's client name and realm.
func (t ticket) with(rep messages.KDCRepFields) ticket {
	t.Ticket = rep.Ticket
	t.key = rep.DecryptedEncPart.Key
	t.expiry = rep.DecryptedEncPart.EndTime
	return t
}
