package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// maxResponseBytes limits the size of a response of the admin API. The limit leaves room for several hundred thousand partitions.
const maxResponseBytes = 256 << 20

// Client is an HTTP client for the admin API of a running Lockstep instance. It sends requests with the admin token, and decodes the JSON
// responses and errors.
type Client struct {
	topic string // the topic that requests are about; set by SetTopic
	base  string
	token string
	http  *http.Client

	cluster, wave string // the cluster and the wave that requests are about; set by SetTarget
	direction     *sites.Direction
}

// NewClient makes a client for a base URL (http://host:port, or host:port).
// tokenFile may be empty.
func NewClient(on network.Net, base, tokenFile string) (*Client, error) {
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	u, err := url.Parse(base)
	if err != nil || !isHTTPURL(u) {
		return nil, fmt.Errorf("%q is no URL of an admin address: write http://host:port", base)
	}
	c := &Client{base: strings.TrimSuffix(base, "/"), http: &http.Client{
		Transport: on.Transport(), Timeout: time.Minute,
		// Redirects are not followed, so that the token is never sent to another address.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if tokenFile != "" {
		c.token, err = textfile.ReadLine("the file of the admin token", tokenFile)
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

// isHTTPURL reports whether u names a host, and has the scheme http or https.
func isHTTPURL(u *url.URL) bool {
	return u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// Get sends a GET request, and decodes the JSON response into v. If v is a *json.RawMessage, the response is copied into v instead.
func (c *Client) Get(ctx context.Context, path string, query url.Values, v any) error {
	if len(query) > 0 {
		path += "?" + query.Encode()
	}
	return c.do(ctx, http.MethodGet, path, nil, v)
}

// Post sends body as JSON, and decodes the response into v.
func (c *Client) Post(ctx context.Context, path string, body, v any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode the request: %w", err)
	}
	return c.do(ctx, http.MethodPost, path, b, v)
}

// ErrUnreachable means that no Lockstep instance has responded at the address.
var ErrUnreachable = problem.Errorf("no running Lockstep answers there: start %s, or name another with --admin", problem.Run("serve"))

// ErrNoRoute means that the server has no route for the path, for example because it runs an older release.
var ErrNoRoute = errors.New("404 Not Found")

func (c *Client) do(ctx context.Context, method, path string, body []byte, v any) error {
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("admin API: %w", err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.send(req)
	if err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return fmt.Errorf("%w (%w)", ErrUnreachable, err)
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return fmt.Errorf("admin API: read the answer: %w", err)
	}
	if resp.StatusCode == http.StatusOK {
		if err := json.Unmarshal(b, v); err != nil {
			return fmt.Errorf("admin API: the answer of %s can't be read: %w", c.base+path, err)
		}
		return nil
	}
	var e control.Error
	if err := json.Unmarshal(b, &e); err == nil && e.Cause != "" {
		return &e
	}
	text := strings.TrimSpace(string(b[:min(len(b), 300)]))
	if resp.StatusCode == http.StatusUnauthorized {
		return &control.Error{Kind: control.Failed, Cause: text, Remedy: "give --token-file, or --config with admin.token_file"}
	}
	if resp.StatusCode == http.StatusNotFound {
		return fmt.Errorf("admin API: %s answered %w: %s", c.base+path, ErrNoRoute, text)
	}
	return fmt.Errorf("admin API: %s answered %s: %s", c.base+path, resp.Status, text)
}
