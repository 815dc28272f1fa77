package users

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// converse returns the messages that a client has sent.
func converse(t testing.TB, f *Files, m sasl.Mechanism) (sent []string, u *Client, _ error) {
	p := f.NewProof(m.Name(), netip.Addr{})
	talk, token, err := m.Authenticate(t.Context(), "")
	require.NoError(t, err)
	for done := false; !done; {
		require.Nil(t, u, "a user before the last message")
		var answer string
		sent = append(sent, string(token))
		answer, u, err = p.Step(t.Context(), string(token))
		if err != nil {
			require.Nil(t, u)
			require.NotContains(t, err.Error(), "hush")
			return sent, nil, err
		}
		done, token, err = talk.Challenge([]byte(answer))
		require.NoError(t, err, "the client verifies Lockstep too")
	}
	return sent, u, nil
}

func client(mechanism string, a scram.Auth) sasl.Mechanism {
	return map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{Zid: a.Zid, User: a.User, Pass: a.Pass}.AsMechanism(),
		"SCRAM-SHA-256": a.AsSha256Mechanism(),
		"SCRAM-SHA-512": a.AsSha512Mechanism(),
	}[mechanism]
}

func logIn(t testing.TB, f *Files, mechanism, name, password string) error {
	_, u, err := converse(t, f, client(mechanism, scram.Auth{User: name, Pass: password}))
	if err == nil {
		require.Equal(t, name, u.Username)
	}
	return err
}

func TestOnlyTheRightPasswordSelectsAUserW14(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFolder(t, entry("username: 'b,o=b', password_file: two", withKey("KEY2"))+entry("subject: CN=c", withKey("KEY3")))
		d.write("two", "hush-old\nhush-new")
		f := d.open()
		for _, m := range Mechanisms() {
			for _, right := range [][2]string{{"ann", "hush"}, {"b,o=b", "hush-old"}, {"b,o=b", "hush-new"}} {
				require.NoError(t, logIn(t, f, m, right[0], right[1]))
			}
			for _, wrong := range [][2]string{
				{"ann", "hush-old"},
				{"ann", "hush "},
				{"Ann", "hush"},
				{"ann ", "hush"},
				{"hush", "ann"},
				{"KEY1", "hush-key"},
				{"CN=c", "hush"},
			} {
				began := time.Now()
				require.Error(t, logIn(t, f, m, wrong[0], wrong[1]))
				require.Equal(t, RefusalDelay, time.Since(began))
			}
			_, _, err := converse(t, f, client(m, scram.Auth{Zid: "bob", User: "ann", Pass: "hush"}))
			require.ErrorIs(t, err, errAuthzID)
		}
		_, _, err := converse(t, f, plain.Auth{Zid: "ann", User: "ann", Pass: "hush"}.AsMechanism())
		require.NoError(t, err)
		_, _, err = converse(t, f, scram.Auth{User: "ann", Pass: "hush", IsToken: true}.AsSha256Mechanism())
		require.ErrorIs(t, err, errDelegated)
	})
}

func TestReplayedProofIsRefusedW14(t *testing.T) {
	f := newFolder(t, "").open()
	sent, _, err := converse(t, f, scram.Auth{User: "ann", Pass: "hush"}.AsSha512Mechanism())
	require.NoError(t, err)
	for _, withNewNonce := range []bool{false, true} {
		p, final := f.NewProof("SCRAM-SHA-512", netip.Addr{}), strings.Split(sent[1], ",")
		challenge, _, err := p.Step(t.Context(), sent[0])
		require.NoError(t, err)
		if withNewNonce {
			final[1], _, _ = strings.Cut(challenge, ",")
		}
		_, u, err := p.Step(t.Context(), strings.Join(final, ","))
		require.Error(t, err)
		require.Nil(t, u)
	}
}

func TestSaltDoesNotTellWhoExists(t *testing.T) {
	d := newFolder(t, "")
	f := d.open()
	salt := func(name string) string {
		challenge, _, err := f.NewProof("SCRAM-SHA-256", netip.Addr{}).Step(t.Context(), "n,,n="+name+",r=x")
		require.NoError(t, err)
		return strings.SplitN(challenge, ",", 2)[1]
	}
	known := salt("ann")
	d.write("users.yaml", "users: []")
	f.poll()
	require.True(t, f.poll())
	f.load()
	require.Empty(t, f.Table().All())
	require.Equal(t, known, salt("ann"))
	require.NotEqual(t, known, salt("bob"))
}

// No messages select a user without its password, even if they repeat the right nonce.
func FuzzProof(f *testing.F) {
	f.Add(uint8(0), "\x00ann\x00", "\x00\x00")
	f.Add(uint8(1), "n,,n=ann,r=x", "c=biws,NONCE,p=")
	f.Add(uint8(1), "n,,n=,r=", "c=biws,NONCE,p="+strings.Repeat("A", 43)+"=")
	f.Add(uint8(2), "y,a=ann,n=ann,r=x,tokenauth=false", "c=eSxhPWFubiw=,NONCE,p="+strings.Repeat("A", 86)+"==")
	files := newFolder(f, "").open()
	for _, m := range Mechanisms() {
		require.NoError(f, logIn(f, files, m, "ann", "hush")) // it derives the keys
	}
	f.Fuzz(func(t *testing.T, mechanism uint8, first, second string) {
		hurried, cancel := context.WithCancel(t.Context())
		cancel()
		clear(files.throttle[:])
		p, nonce := files.NewProof(Mechanisms()[mechanism%3], netip.Addr{}), ""
		for _, message := range []string{first, second} {
			answer, u, _ := p.Step(hurried, strings.Replace(message, "NONCE", nonce, 1))
			require.True(t, u == nil || strings.HasSuffix(first, "\x00ann\x00hush"))
			nonce, _, _ = strings.Cut(answer, ",")
		}
	})
}
