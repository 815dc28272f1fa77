package config

import (
	"fmt"
	"strings"
	"time"
)

// BeginAt is the value of the setting topics.begin_at, which says from where in the source's log a mirror begins to copy a topic: "start",
// "end", or a time in RFC 3339.
type BeginAt string

// These are the values of topics.begin_at other than a time.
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
	if parseEnum(t, b, BeginAtStart, BeginAtEnd) != nil {
		return fmt.Errorf("%q is no place to begin: write start, end, or a time with its zone, such as 2026-01-31T08:00:00Z", t)
	}
	return nil
}

// SkipsRecords reports whether the mirror skips old records, because it begins at the log's end or at a time.
func (b BeginAt) SkipsRecords() bool { return b != "" && b != BeginAtStart }

// Time returns the time that b specifies, or the zero time if b is not a time.
func (b BeginAt) Time() time.Time {
	at, _ := time.Parse(time.RFC3339, string(b))
	return at
}
