// Package statuspage tests the page of internal/status/page in a browser. The tests start whole instances, so they lie below cmd.
package statuspage
