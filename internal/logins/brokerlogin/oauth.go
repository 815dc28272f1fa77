package brokerlogin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// tokenEndpoint is a client of an OAuth token endpoint. It obtains tokens for OAUTHBEARER logins with the client credentials grant, and
// caches them.
type tokenEndpoint struct {
	o config.OAuth
	*credentialCache[string]
	// unencoded is true if the endpoint last accepted the client id and secret without URL encoding. Only a renewal accesses this field.
	unencoded bool
}

func newTokenEndpoint(o config.OAuth) *tokenEndpoint {
	return &tokenEndpoint{o: o, credentialCache: newCredentialCache[string](0)}
}

// validate checks that the configured secrets and files are readable, without contacting the endpoint.
func (e *tokenEndpoint) validate() error {
	_, _, err := e.settings()
	return err
}

// token returns a valid token.
func (e *tokenEndpoint) token(ctx context.Context) (string, error) { return e.get(ctx, e.issue) }

func (e *tokenEndpoint) issue(ctx context.Context) (string, time.Time, error) {
	requested := time.Now()
	t, err := e.fetchToken(ctx)
	switch {
	case err != nil:
	case !isToken(t.AccessToken):
		err = fmt.Errorf("sasl.oauth.token_url: what %s answered %w", e.host(), errToken)
	case !t.Expiry.IsZero() && !t.Expiry.After(requested):
		err = fmt.Errorf("sasl.oauth.token_url: the token that %s answered has expired: compare the clocks", e.host())
	default:
		return t.AccessToken, t.Expiry, nil
	}
	return "", time.Time{}, err
}

// host returns the endpoint's host, for use in messages. Messages omit the URL's path and query, which may hold secrets.
func (e *tokenEndpoint) host() string {
	u, err := url.Parse(e.o.TokenURL)
	if err != nil {
		return "the endpoint"
	}
	return u.Host
}

func (e *tokenEndpoint) fetchToken(ctx context.Context) (*oauth2.Token, error) {
	c, hc, err := e.settings()
	if err != nil {
		return nil, err
	}
	defer hc.CloseIdleConnections()
	// RFC 6749 requires the client id and secret to be URL-encoded in the header. Kafka's clients send them unencoded by default, and some
	// endpoints accept only that form. So after a refusal, try once more with the other form, if the two forms differ.
	differs := url.QueryEscape(c.ClientID) != c.ClientID || url.QueryEscape(c.ClientSecret) != c.ClientSecret
	t, err := requestToken(ctx, c, *hc, e.unencoded)
	if re, ok := errors.AsType[*oauth2.RetrieveError](err); ok && differs && re.Response.StatusCode < http.StatusTooManyRequests {
		if other, again := requestToken(ctx, c, *hc, !e.unencoded); again == nil {
			t = other
			err = nil
			e.unencoded = !e.unencoded
		}
	}
	if err != nil {
		return nil, fmt.Errorf("token endpoint %s: %w", e.host(), redactOAuthError(err))
	}
	return t, nil
}

func requestToken(ctx context.Context, c *clientcredentials.Config, hc http.Client, unencoded bool) (*oauth2.Token, error) {
	if unencoded {
		hc.Transport = basicAuth{hc.Transport, c.ClientID, c.ClientSecret}
	}
	return c.Token(context.WithValue(ctx, oauth2.HTTPClient, &hc))
}

// basicAuth is an HTTP transport that sends the OAuth client id and secret without URL encoding, because some token endpoints accept only
// that form. It replaces the Authorization header that x/oauth2 has set.
type basicAuth struct {
	next       http.RoundTripper
	id, secret string
}

// RoundTrip implements http.RoundTripper.
func (b basicAuth) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.SetBasicAuth(b.id, b.secret)
	return b.next.RoundTrip(r)
}

// redactOAuthError reduces a token endpoint's error to the HTTP status and the error code from RFC 6749, because the remaining text may
// repeat secrets from the request.
func redactOAuthError(err error) error {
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
	if errors.As(err, &ue) { // drop the url.Error, whose text contains the whole URL, which may hold secrets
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
func (e *tokenEndpoint) settings() (*clientcredentials.Config, *http.Client, error) {
	pass, err := secret("sasl.oauth.client_secret", e.o.ClientSecretFile, e.o.ClientSecretEnv)
	if err != nil {
		return nil, nil, err
	}
	trust, err := config.TLS{Enabled: true, CAFile: e.o.CAFile}.Client("sasl.oauth.ca_file")
	if err != nil {
		return nil, nil, err
	}
	tc := trust.Config(net.JoinHostPort((&url.URL{Host: e.host()}).Hostname(), "443"))
	tc.ServerName = "" // the transport sets the server name itself, also for an HTTP proxy
	c := &clientcredentials.Config{
		ClientID: e.o.ClientID, ClientSecret: pass, TokenURL: e.o.TokenURL,
		Scopes: strings.Fields(e.o.Scope), AuthStyle: oauth2.AuthStyleInHeader,
	}
	if e.o.Audience != "" {
		c.EndpointParams = url.Values{"audience": {e.o.Audience}}
	}
	return c, &http.Client{
		Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, TLSClientConfig: tc, DisableKeepAlives: true, ForceAttemptHTTP2: true,
			DialContext: func(ctx context.Context, kind, addr string) (net.Conn, error) {
				return network.Of(ctx).DialContext(ctx, kind, addr)
			},
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return errRedirect },
	}, nil
}
