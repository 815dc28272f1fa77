package login

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// endpoint gets OAuth tokens with client credentials.
type endpoint struct {
	o config.OAuth
	*renewed[string]
}

func newEndpoint(o config.OAuth) *endpoint { return &endpoint{o: o, renewed: newRenewed[string](0)} }

// try checks that the configured secrets and files are readable, without contacting the endpoint.
func (e *endpoint) try() error {
	_, _, err := e.settings()
	return err
}

// token returns a valid token.
func (e *endpoint) token(ctx context.Context) (string, error) { return e.get(ctx, e.issue) }

func (e *endpoint) issue(ctx context.Context) (string, time.Time, error) {
	asked := time.Now()
	t, err := e.ask(ctx)
	switch {
	case err != nil:
	case !isToken(t.AccessToken):
		err = fmt.Errorf("sasl.oauth.token_url: what %s answered %w", e.host(), errToken)
	case !t.Expiry.IsZero() && !t.Expiry.After(asked):
		err = fmt.Errorf("sasl.oauth.token_url: the token that %s answered has expired: compare the clocks", e.host())
	default:
		return t.AccessToken, t.Expiry, nil
	}
	return "", time.Time{}, err
}

// host returns the endpoint's host for messages. The path and query may hold secrets.
func (e *endpoint) host() string {
	u, err := url.Parse(e.o.TokenURL)
	if err != nil {
		return "the endpoint"
	}
	return u.Host
}

func (e *endpoint) ask(ctx context.Context) (*oauth2.Token, error) {
	c, hc, err := e.settings()
	if err != nil {
		return nil, err
	}
	defer hc.CloseIdleConnections()
	t, err := c.Token(context.WithValue(ctx, oauth2.HTTPClient, hc))
	if err != nil {
		return nil, fmt.Errorf("token endpoint %s: %w", e.host(), explain(err))
	}
	return t, nil
}

// explain reduces an endpoint's error to the HTTP status and the code from RFC 6749, because its other text may repeat
// secrets from the request.
func explain(err error) error {
	var re *oauth2.RetrieveError
	if errors.As(err, &re) {
		what := "the answer is not that of a token endpoint"
		switch {
		case re.ErrorCode != "" && oauthErrors[re.ErrorCode] != "":
			what = re.ErrorCode + ": " + oauthErrors[re.ErrorCode]
		case re.ErrorCode != "":
			what = "an error that RFC 6749 doesn't know"
		}
		status := "no status"
		if re.Response != nil {
			status = fmt.Sprint(re.Response.StatusCode)
		}
		return fmt.Errorf("HTTP status %s: %s", status, what)
	}
	var ue *url.Error
	if errors.As(err, &ue) { // its text has the whole URL
		return ue.Err
	}
	return err
}

// oauthErrors are the errors of RFC 6749, 5.2, with their remedies.
var oauthErrors = map[string]string{
	"invalid_request":        "the endpoint misses something: check scope and audience",
	"invalid_client":         "check client_id and the client secret",
	"invalid_grant":          "the endpoint refuses client credentials",
	"unauthorized_client":    "this client may not use client credentials",
	"unsupported_grant_type": "the endpoint doesn't know client credentials",
	"invalid_scope":          "check scope",
}

var errRedirect = errors.New("the token endpoint answers with a redirect, which would take the secret elsewhere: give its own URL")

// settings reads the files that the configuration names.
func (e *endpoint) settings() (*clientcredentials.Config, *http.Client, error) {
	pass, err := secret("sasl.oauth.client_secret", e.o.ClientSecretFile, e.o.ClientSecretEnv)
	if err != nil {
		return nil, nil, err
	}
	tc := &tls.Config{MinVersion: tls.VersionTLS12}
	if e.o.CAFile != "" {
		pem, err := os.ReadFile(e.o.CAFile)
		if err != nil {
			return nil, nil, fmt.Errorf("sasl.oauth.ca_file: %w", err)
		}
		tc.RootCAs = x509.NewCertPool()
		if !tc.RootCAs.AppendCertsFromPEM(pem) {
			return nil, nil, fmt.Errorf("sasl.oauth.ca_file: %s has no certificate", e.o.CAFile)
		}
	}
	c := &clientcredentials.Config{
		ClientID: e.o.ClientID, ClientSecret: pass, TokenURL: e.o.TokenURL,
		Scopes: strings.Fields(e.o.Scope), AuthStyle: oauth2.AuthStyleInHeader,
	}
	if e.o.Audience != "" {
		c.EndpointParams = url.Values{"audience": {e.o.Audience}}
	}
	return c, &http.Client{
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: tc, DisableKeepAlives: true, ForceAttemptHTTP2: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return errRedirect },
	}, nil
}
