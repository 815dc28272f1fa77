package brokerlogin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// Mechanism returns the configured SASL mechanism, or nil if none is configured. It reads the secrets at once, so that a mistake is found
// at startup. Each login, or each renewal of an expiring credential, reads the secrets again, so new secrets take effect without a restart
// (AU-01).
func Mechanism(s config.SASL) (sasl.Mechanism, error) {
	var m sasl.Mechanism
	var validate func() error
	password := (&ownPassword{of: s}).read
	switch s.Mechanism {
	case "":
		return nil, nil
	case "PLAIN":
		m = plain.Plain(func(context.Context) (plain.Auth, error) {
			p, err := password()
			return plain.Auth{User: s.Username, Pass: p}, err
		})
		validate = func() error {
			_, err := password()
			return err
		}
	case "SCRAM-SHA-256", "SCRAM-SHA-512":
		login := func(context.Context) (scram.Auth, error) {
			p, err := password()
			return scram.Auth{User: s.Username, Pass: p}, err
		}
		m = scram.Sha256(login)
		if s.Mechanism == "SCRAM-SHA-512" {
			m = scram.Sha512(login)
		}
		validate = func() error {
			_, err := password()
			return err
		}
	case "OAUTHBEARER":
		token := func(context.Context) (string, error) { return tokenFile(s.OAuth.TokenFile) }
		validate = func() error {
			_, err := token(context.Background())
			return err
		}
		if s.OAuth.TokenURL != "" {
			e := newTokenEndpoint(s.OAuth)
			token, validate = e.token, e.validate
		}
		m = oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
			t, err := token(ctx)
			return oauth.Auth{Token: t, Extensions: s.OAuth.Extensions}, err
		})
	case "AWS_MSK_IAM":
		if s.AWS.CredentialsFile == "" {
			c := newAWSChain(s.AWS.Profile)
			m, validate = c, c.validate
			break
		}
		m = aws.ManagedStreamingIAM(func(context.Context) (aws.Auth, error) { return awsKeys(s.AWS) })
		validate = func() error {
			_, err := awsKeys(s.AWS)
			return err
		}
	case "GSSAPI":
		k := newKerberos(s)
		m, validate = k, k.validate
	default:
		return nil, fmt.Errorf("sasl.mechanism %q is not supported", s.Mechanism)
	}
	if err := validate(); err != nil {
		return nil, err
	}
	return m, nil
}

// ReadSecret returns a file's content without surrounding white space. Its errors never include the content.
func ReadSecret(key, path string) (string, error) { return textfile.ReadText(key, path) }

// secret reads a secret from a file or from the environment.
func secret(key, file, env string) (string, error) {
	if env == "" {
		return textfile.ReadLine(key+"_file", file)
	}
	v, ok := os.LookupEnv(env)
	if !ok {
		return "", fmt.Errorf("%s_env: the environment variable is not set (its name is not repeated here, in case it is the secret itself)", key)
	}
	if v == "" {
		return "", fmt.Errorf("%s_env: the environment variable %s is empty", key, env)
	}
	return v, nil
}

// ownPassword reads the SASL password of Lockstep's own user at a cluster. While the password file is being written or is unusable,
// ownPassword returns the last password that it could read. The brokers may well still accept that password, because a broken file doesn't
// revoke it. A separate check of the instance's files reports an unusable file.
type ownPassword struct {
	of   config.SASL
	last atomic.Pointer[string]
}

func (p *ownPassword) read() (string, error) {
	text, err := secret("sasl.password", p.of.PasswordFile, p.of.PasswordEnv)
	if err == nil {
		p.last.Store(&text)
		return text, nil
	}
	last := p.last.Load()
	if last == nil {
		return "", err
	}
	return *last, nil
}

var errToken = errors.New("is no token: it has characters that none can have")

func tokenFile(path string) (string, error) {
	t, err := textfile.ReadLine("sasl.oauth.token_file", path)
	if err == nil && !isToken(t) {
		err = fmt.Errorf("sasl.oauth.token_file: what %s holds %w", path, errToken)
	}
	if err != nil {
		return "", err
	}
	return t, nil
}

// isToken reports whether t has only the characters of a bearer token (RFC 6750, 2.1).
func isToken(t string) bool {
	return t != "" && !strings.ContainsFunc(t, func(r rune) bool {
		upper := 'A' <= r && r <= 'Z'
		lower := 'a' <= r && r <= 'z'
		digit := '0' <= r && r <= '9'
		alphanumeric := upper || lower || digit
		return !alphanumeric && !strings.ContainsRune("-._~+/=", r)
	})
}
