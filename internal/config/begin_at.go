package config

import (
	"fmt"
	"strings"
	"time"
)

// BeginAt is where the copy of a topic begins: start, end, or a time in RFC 3339.
type BeginAt string

// These are the settings of topics.begin_at that are no time.
const (
	BeginAtStart BeginAt = "start"
	BeginAtEnd   BeginAt = "end"
)

func (b *BeginAt) parse(t string) error {
	t = strings.TrimSpace(t)
	if at, err := time.Parse(time.RFC3339, t); err == nil && at.UnixMilli() > 0 {
		*b = BeginAt(at.UTC().Format(time.RFC3339Nano))
		return nil
	}
	if word(t, b, BeginAtStart, BeginAtEnd) != nil {
		return fmt.Errorf("%q is no place to begin: write start, end, or a time with its zone, such as 2026-01-31T08:00:00Z", t)
	}
	return nil
}

// Late reports whether records are left out.
func (b BeginAt) Late() bool { return b != "" && b != BeginAtStart }

// Time is zero unless b is a time.
func (b BeginAt) Time() time.Time {
	at, _ := time.Parse(time.RFC3339, string(b))
	return at
}
