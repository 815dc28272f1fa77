package secrets

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/iana/msgtype"
	"github.com/jcmturner/gokrb5/v8/iana/nametype"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

const (
	realm      = "TEST"
	cipher     = etypeID.AES256_CTS_HMAC_SHA1_96
	ticketLife = time.Hour
)

func sessionKey() types.EncryptionKey {
	return types.EncryptionKey{KeyType: cipher, KeyValue: make([]byte, 32)}
}

func principal(name string) types.PrincipalName {
	return types.NewPrincipalName(nametype.KRB_NT_PRINCIPAL, name)
}

// ticketOf returns a ticket that has a password in place of its encrypted part, so that a login shows where it stems from.
func ticketOf(service types.PrincipalName, password []byte) messages.Ticket {
	return messages.Ticket{TktVNO: 5, Realm: realm, SName: service, EncPart: types.EncryptedData{EType: cipher, Cipher: password}}
}

func keytabOf(t testing.TB, password string) *keytab.Keytab {
	keys := keytab.New()
	assert.NoError(t, keys.AddEntry("lockstep", realm, password, time.Time{}, 1, cipher))
	return keys
}

// kdc is a mock on a real socket, because gokrb5 dials by itself. It runs outside the bubble, whose clock would wait for
// its Accept. TestKerberos in e2e has a real one.
type kdc struct {
	t        *testing.T
	address  string
	password atomic.Pointer[string]
}

func startKDC(t *testing.T) *kdc {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	k := &kdc{t: t, address: ln.Addr().String()}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	t.Cleanup(func() { _ = ln.Close() })
	wg.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			k.serve(c)
		}
	})
	return k
}

func (k *kdc) serve(c net.Conn) {
	defer c.Close()
	var size uint32
	assert.NoError(k.t, binary.Read(c, binary.BigEndian, &size))
	request := make([]byte, size)
	_, err := io.ReadFull(c, request)
	assert.NoError(k.t, err)
	answer, err := k.answer(request)
	assert.NoError(k.t, err)
	_, err = c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(answer))), answer...))
	assert.NoError(k.t, err)
}

func (k *kdc) answer(request []byte) ([]byte, error) {
	var login messages.ASReq
	if login.Unmarshal(request) == nil {
		password := *k.password.Load()
		key := keytabOf(k.t, password).Entries[0].Key
		fields := k.reply(msgtype.KRB_AS_REP, login.ReqBody, []byte(password), key, keyusage.AS_REP_ENCPART)
		return (&messages.ASRep{KDCRepFields: fields}).Marshal()
	}
	var q messages.TGSReq
	var shown messages.APReq
	assert.NoError(k.t, q.Unmarshal(request))
	assert.NoError(k.t, shown.Unmarshal(q.PAData[0].PADataValue))
	fields := k.reply(msgtype.KRB_TGS_REP, q.ReqBody, shown.Ticket.EncPart.Cipher, sessionKey(), keyusage.TGS_REP_ENCPART_SESSION_KEY)
	return (&messages.TGSRep{KDCRepFields: fields}).Marshal()
}

func (k *kdc) reply(kind int, q messages.KDCReqBody, password []byte, key types.EncryptionKey, usage uint32) messages.KDCRepFields {
	now := q.Till.Add(-24 * time.Hour) // The client asks for a day, by the bubble's clock.
	part := messages.EncKDCRepPart{
		Key:       sessionKey(),
		Nonce:     q.Nonce,
		Flags:     types.NewKrbFlags(),
		AuthTime:  now,
		StartTime: now,
		EndTime:   now.Add(ticketLife),
		SRealm:    realm,
		SName:     q.SName,
	}
	plain, err := part.Marshal()
	assert.NoError(k.t, err)
	sealed, err := crypto.GetEncryptedData(plain, key, usage, 1)
	assert.NoError(k.t, err)
	return messages.KDCRepFields{
		PVNO:    5,
		MsgType: kind,
		CRealm:  realm,
		CName:   q.CName,
		Ticket:  ticketOf(q.SName, password),
		EncPart: sealed,
	}
}

// ticketCache returns the file that kinit would write, in version 4 of its format.
func ticketCache(t testing.TB, password string) []byte {
	b := []byte{5, 4, 0, 0}
	numbers := func(all ...uint32) {
		for _, n := range all {
			b = binary.BigEndian.AppendUint32(b, n)
		}
	}
	data := func(d string) {
		numbers(uint32(len(d)))
		b = append(b, d...)
	}
	name := func(parts ...string) {
		numbers(1, uint32(len(parts)))
		data(realm)
		for _, p := range parts {
			data(p)
		}
	}
	name("lockstep")
	name("lockstep")
	name("krbtgt", realm)
	b = append(b, 0, byte(cipher))
	data(string(sessionKey().KeyValue))
	now := uint32(time.Now().Unix())
	numbers(now, now, now+uint32(ticketLife.Seconds()), 0)
	b = append(b, 0)
	numbers(0, 0, 0) // These are the flags, and the numbers of addresses and of authorization data.
	granting := ticketOf(principal("krbtgt/"+realm), []byte(password))
	encoded, err := granting.Marshal()
	require.NoError(t, err)
	data(string(encoded))
	data("")
	return b
}

func (newLogin maker) kerberosKeys(t *testing.T, stated []time.Duration) {
	for _, key := range []string{"keytab_file", "ticket_cache_file"} {
		t.Run(key, func(t *testing.T) {
			first, second := startKDC(t), startKDC(t)
			run(t, func(r *rig) {
				change := func(k *kdc, password string) {
					k.password.Store(&password)
					r.write("krb5.conf", "[libdefaults]", "default_realm = "+realm, "udp_preference_limit = 1",
						"[realms]", realm+" = {", "kdc = "+k.address, "}")
					content, err := keytabOf(r, password).Marshal()
					require.NoError(r, err)
					if key == "ticket_cache_file" {
						content = ticketCache(r, password)
					}
					tlstest.Write(r, r.path("keys"), content)
				}
				change(first, "first-key")
				files := config.Kerberos{ConfigFile: r.path("krb5.conf"), KeytabFile: r.path("keys")}
				if key == "ticket_cache_file" {
					files.KeytabFile, files.TicketCacheFile = "", r.path("keys")
				}
				m := r.mechanism(newLogin, config.SASL{Mechanism: "GSSAPI", Username: "lockstep", Kerberos: files})
				require.Contains(r, r.sent(m), "first-key")

				change(second, "second-key")
				time.Sleep(stated[0]/2 - time.Second)
				require.Contains(r, r.sentTo(m, "late.test:9092"), "first-key") // This broker's ticket stems from the old key for longest.
				time.Sleep(stated[0]/2 + time.Second)
				require.Contains(r, r.sentTo(m, "late.test:9092"), "second-key")
				require.Contains(r, r.sent(m), "second-key")

				r.remove("keys")
				time.Sleep(ticketLife / 2)
				require.Contains(r, r.sent(m), "second-key")
				time.Sleep(2 * ticketLife)
				require.Contains(r, r.sent(m), "error: sasl.kerberos."+key)
			})
		})
	}
}
