//go:build long

//test:part logins

package proxy

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// kafkaWithUsers knows the user "both" like every such cluster. The user "one" needs the cluster's name as its password or scope.
func kafkaWithUsers(t *testing.T, name string) (addr string) {
	const security = "org.apache.kafka.common.security."
	c := testkafka.Start(t, testkafka.Options{Name: name})
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(c.Bootstrap()))
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{
		{User: "both", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "old new"},
		{User: "one", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: name},
	})
	require.NoError(t, err)
	return saslListener(t, c,
		"listener.name.sasl.plain.sasl.jaas.config="+security+`plain.PlainLoginModule required user_both="old new" user_one="`+name+`";`,
		"listener.name.sasl.oauthbearer.sasl.jaas.config="+security+
			`oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="`+
			name+`";`)
}

func loginsOf(user, secret, scopes string) []sasl.Mechanism {
	enc, now := base64.RawURLEncoding.EncodeToString, time.Now().Unix()
	token := enc([]byte(`{"alg":"none"}`)) + "." +
		enc(fmt.Appendf(nil, `{"sub":%q,"scope":[%s],"iat":%d,"exp":%d}`, user, scopes, now, now+3600)) + "."
	return []sasl.Mechanism{
		plain.Auth{User: user, Pass: secret}.AsMechanism(),
		scram.Auth{User: user, Pass: secret}.AsSha256Mechanism(), oauth.Auth{Token: token}.AsMechanism(),
	}
}

// A trial gets the response that the client itself gets from the other cluster, with framed tokens and with bare ones.
func TestTrialsOfLoginsAgreeWithKafka(t *testing.T) {
	from, to := kafkaWithUsers(t, "old"), kafkaWithUsers(t, "new")
	users := map[string][]sasl.Mechanism{"both": loginsOf("both", "old new", `"old","new"`), "one": loginsOf("one", "old", `"old"`)}
	try := func(t *testing.T, user string, login sasl.Mechanism, handshake int16) {
		table, versions := &needs.Table{}, kversion.Stable()
		versions.SetMaxKeyVersion(protocol.KeySaslHandshake, handshake)
		k := twoKafkas{frontRig: frontBetween(t, nil, []string{to}, func(o *Options) {
			o.ClientOptions, o.Needs = []kgo.Opt{kgo.SASL(users["both"][0])}, table
			o.Sources["m"] = Source{Bootstrap: []string{from}, ClientOptions: o.ClientOptions}
		})}
		opts := []kgo.Opt{kgo.SASL(login), kgo.MaxVersions(versions)}
		require.Equal(t, user == "both", k.kgo(to, opts...).Ping(t.Context()) == nil, "without Lockstep")
		cl := k.kgo(k.p.Addr().String(), opts...)
		require.NoError(t, cl.Ping(t.Context()))

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		if login.Name() == "SCRAM-SHA-256" { // the others need no request
			wg.Go(func() { k.p.TryLogins(ctx, "") })
		}
		var tried []needs.Row
		eventually(t, "the login is tried", func() bool {
			_ = cl.Ping(ctx) // a diverted login fails it
			tried = slices.DeleteFunc(table.Seen(time.Now()).Rows, func(r needs.Row) bool { return !r.Tried || r.Kind != needs.LogsIn })
			return len(tried) > 0
		})
		require.Equal(t, needs.Login{Mechanism: login.Name(), User: user}, tried[0].Login)
		require.Equal(t, map[string]string{"one": kerr.SaslAuthenticationFailed.Message}[user], tried[0].Refusal)
		eventually(t, "the client goes on", func() bool { return cl.Ping(ctx) == nil })
	}
	for user, logins := range users {
		for _, login := range logins {
			for handshake := range int16(2) {
				t.Run(fmt.Sprintf("%s/%s/v%d", user, login.Name(), handshake), func(t *testing.T) { try(t, user, login, handshake) })
			}
		}
	}
}
