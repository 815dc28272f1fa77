package plot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// ErrNotFound is the error that [Get] returns for the HTTP status 404.
var ErrNotFound = errors.New("not found")

// Get sends a GET request to an admin API, without using Lockstep's own client. It decodes the JSON response into result, unless result is
// nil.
func Get(ctx context.Context, web *http.Client, url string, result any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := web.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%w: %s", ErrNotFound, body)
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s answers %d: %s", url, resp.StatusCode, body)
	case result == nil:
		return nil
	}
	return json.Unmarshal(body, result)
}
