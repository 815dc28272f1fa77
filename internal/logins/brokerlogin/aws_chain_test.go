package brokerlogin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
)

const mskBroker = "b-1.demo.abc123.c2.kafka.eu-central-1.amazonaws.com:9098" // it is signed, and never dialled

// awsMock stands for STS and for a container's endpoint. It numbers its keys, and puts the proof that it was shown into
// the session token.
type awsMock struct {
	asked   atomic.Int64
	refuse  atomic.Bool
	session atomic.Value // the last name of a role's session
}

// newAWSMock points every endpoint of the SDK at a new mock.
func newAWSMock(t *testing.T) *awsMock {
	t.Helper()
	m := &awsMock{}
	srv := httptest.NewServer(m)
	t.Cleanup(srv.Close)
	for name, value := range awstest.Environment(srv.URL) {
		t.Setenv(name, value)
	}
	return m
}

func (m *awsMock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := fmt.Sprint("KEY", m.asked.Add(1))
	ends := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	action, container := r.FormValue("Action"), r.URL.Path == "/container"
	switch {
	case m.refuse.Load() && container:
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, `{"code": "AccessDenied", "message": %q}`, canary)
	case m.refuse.Load():
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, "<ErrorResponse><Error><Code>AccessDenied</Code><Message>%s</Message></Error></ErrorResponse>", canary)
	case container:
		fmt.Fprintf(w, `{"AccessKeyId": %q, "SecretAccessKey": %q, "Token": %q, "Expiration": %q}`,
			key, canary, r.Header.Get("Authorization"), ends)
	default:
		m.session.Store(r.FormValue("RoleSessionName"))
		fmt.Fprintf(w, "<%[1]sResponse><%[1]sResult><Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>"+
			"<SessionToken>%s %s</SessionToken><Expiration>%s</Expiration></Credentials></%[1]sResult></%[1]sResponse>",
			action, key, canary, r.FormValue("RoleArn"), r.FormValue("WebIdentityToken"), ends)
	}
}

func chainOf(t *testing.T, profile string) *awsChain {
	t.Helper()
	m, err := Mechanism(config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{Profile: profile}})
	require.NoError(t, err)
	return m.(*awsChain)
}

// signedWith returns the key's id and the session token of a login.
func signedWith(t *testing.T, c *awsChain) string {
	t.Helper()
	msg, err := first(t, c, mskBroker)
	require.NoError(t, err)
	require.NotContains(t, msg, canary)
	var payload map[string]string
	require.NoError(t, json.Unmarshal([]byte(msg), &payload))
	key, scope, _ := strings.Cut(payload["x-amz-credential"], "/")
	require.Contains(t, scope, "/eu-central-1/kafka-cluster/")
	return strings.TrimSpace(key + " " + payload["x-amz-security-token"])
}

// A pod's role is taken, shared by all logins, and renewed with the token that the pod has by then.
func TestAWSRolesOfPods(t *testing.T) {
	const role = "arn:aws:iam::123456789012:role/lockstep"
	for name, x := range map[string]struct{ tokenFile, role string }{
		"web identity":       {"AWS_WEB_IDENTITY_TOKEN_FILE", role + " "},
		"container endpoint": {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", ""},
	} {
		t.Run(name, func(t *testing.T) {
			mock, token := newAWSMock(t), write(t, "token", "first")
			t.Setenv(x.tokenFile, token)
			t.Setenv("AWS_ROLE_ARN", strings.TrimSpace(x.role))
			c := chainOf(t, "")
			require.Zero(t, mock.asked.Load(), "the start asks nobody")
			var wg sync.WaitGroup
			for range 20 {
				wg.Go(func() { _, _ = first(t, c, mskBroker) })
			}
			wg.Wait()
			require.Equal(t, "KEY1 "+x.role+"first", signedWith(t, c))
			require.WithinDuration(t, c.expiry.Add(-12*time.Minute), c.next, time.Minute, "a fifth of an hour before the end")

			require.NoError(t, os.WriteFile(token, []byte("second"), 0o600))
			c.next = time.Now()
			require.Equal(t, "KEY2 "+x.role+"second", signedWith(t, c))

			mock.refuse.Store(true)
			c.next = time.Now()
			require.Equal(t, "KEY2 "+x.role+"second", signedWith(t, c), "the old keys are still good")
			c.expiry = time.Now()
			for range 50 {
				_, err := first(t, c, mskBroker)
				require.ErrorContains(t, err, "AccessDenied")
				require.NotContains(t, err.Error(), canary)
			}
			require.Less(t, mock.asked.Load(), int64(10), "an endpoint that refuses is left alone for a while")

			mock.refuse.Store(false)
			c.next = time.Now()
			require.Contains(t, signedWith(t, c), "second")
		})
	}
}

func TestAWSProfiles(t *testing.T) {
	newAWSMock(t)
	keys := write(t, "credentials", "[base]\naws_access_key_id=OLD\naws_secret_access_key="+canary)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", keys)
	t.Setenv("AWS_CONFIG_FILE", write(t, "config", `[profile other]
role_arn = arn:aws:iam::123456789012:role/other
source_profile = base
[profile program]
credential_process = cat `+write(t, "output", `{"Version": 1, "AccessKeyId": "PRINTED", "SecretAccessKey": "`+canary+`"}`)+`
[profile broken]
credential_process = echo `+canary))

	require.Equal(t, "KEY1 arn:aws:iam::123456789012:role/other", signedWith(t, chainOf(t, "other")))
	require.Equal(t, "PRINTED", signedWith(t, chainOf(t, "program")))
	base := chainOf(t, "base")
	require.Equal(t, "OLD", signedWith(t, base))
	require.NoError(t, os.WriteFile(keys, []byte("[base]\naws_access_key_id=NEW\naws_secret_access_key="+canary), 0o600))
	require.WithinDuration(t, time.Now(), base.next, unknownLife)
	base.next = time.Now()
	require.Equal(t, "NEW", signedWith(t, base))

	_, err := first(t, chainOf(t, "broken"), mskBroker)
	require.ErrorContains(t, err, "credential_process failed")
	require.NotContains(t, err.Error(), canary)
	_, err = Mechanism(config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{Profile: "missing"}})
	require.ErrorContains(t, err, "missing")
}

// The chain ends at the instance's role, which tests have switched off.
func TestAWSWithoutKeys(t *testing.T) {
	mock := newAWSMock(t)
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", "")
	_, err := first(t, chainOf(t, ""), mskBroker)
	require.ErrorContains(t, err, "give Lockstep a role, or set sasl.aws.credentials_file")
	require.ErrorContains(t, err, "AWS_EC2_METADATA_DISABLED")
	require.Zero(t, mock.asked.Load())
}

func TestUserNeverGetsLockstepsRoleW14(t *testing.T) {
	mock := newAWSMock(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "OWN")
	t.Setenv("AWS_SECRET_ACCESS_KEY", canary)
	t.Setenv("AWS_CONFIG_FILE", write(t, "config", "[profile bare]\nregion = eu-central-1\n"+
		"[profile billing]\nrole_arn = arn:aws:iam::123456789012:role/billing\ncredential_source = Environment\n"))
	of := func(profile string) config.SASL {
		return config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{Profile: profile}}
	}
	_, err := ForUser(of("bare"), "")
	require.ErrorContains(t, err, "Lockstep's own role")
	_, err = ForUser(of("absent"), "")
	require.Error(t, err)

	m, err := ForUser(of("billing"), "")
	require.NoError(t, err)
	require.Equal(t, "KEY1 arn:aws:iam::123456789012:role/billing", signedWith(t, m.(*loginThrottle).Mechanism.(*awsChain)))
	require.Equal(t, "lockstep", mock.session.Load(), "a broker takes another name for another principal")
}
