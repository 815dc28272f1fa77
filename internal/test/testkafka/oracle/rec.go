package oracle

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Timestamp types as clients name them.
const (
	CreateTime    = "CreateTime"
	LogAppendTime = "LogAppendTime"
)

// Rec is a Kafka record as a consumer gets it, in the form in which tests compare the results of different clients. Every client program of
// the tests prints it as one line of JSON. A null key, value or header value is nil, and differs from an empty one.
type Rec struct {
	Partition     int32    `json:"partition"`
	Offset        int64    `json:"offset"`
	LeaderEpoch   int32    `json:"leaderEpoch"` // -1 if the client doesn't report it
	Timestamp     int64    `json:"timestamp"`   // in milliseconds
	TimestampType string   `json:"timestampType"`
	Key           []byte   `json:"key"`
	Value         []byte   `json:"value"`
	Headers       []Header `json:"headers"`
}

// Header is a header of a Kafka record that a test has read. Its key is a string, because Kafka allows no null header key.
type Header struct {
	Key   string `json:"k"`
	Value []byte `json:"v"`
}

// String returns a short description for messages, in which long keys and values are shortened.
func (r Rec) String() string {
	var h []string
	for _, x := range r.Headers {
		h = append(h, fmt.Sprintf("%q=%s", x.Key, short(x.Value)))
	}
	return fmt.Sprintf("(%d@%d e%d ts=%d/%s %s=%s [%s])", r.Partition, r.Offset, r.LeaderEpoch, r.Timestamp, r.TimestampType,
		short(r.Key), short(r.Value), strings.Join(h, " "))
}

func short(b []byte) string {
	switch {
	case b == nil:
		return "null"
	case len(b) > 40:
		return fmt.Sprintf("%q…(%d bytes)", b[:20], len(b))
	default:
		return fmt.Sprintf("%q", b)
	}
}

// ParseLine reads one line of a client's output.
func ParseLine(line []byte) (Rec, error) {
	var r Rec
	if err := json.Unmarshal(line, &r); err != nil {
		return r, fmt.Errorf("oracle: record line %q: %w", line[:min(len(line), 200)], err)
	}
	return r, nil
}

// Equal reports whether all fields are equal. Null and empty count as different.
func (r Rec) Equal(o Rec) bool {
	return r.Partition == o.Partition && r.Offset == o.Offset && r.LeaderEpoch == o.LeaderEpoch && r.Timestamp == o.Timestamp &&
		r.TimestampType == o.TimestampType && same(r.Key, o.Key) && same(r.Value, o.Value) &&
		slices.EqualFunc(r.Headers, o.Headers, func(a, b Header) bool { return a.Key == b.Key && same(a.Value, b.Value) })
}

func same(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// Diff describes how got differs from want, with the numbers of records and the first differences. It returns "" if they are equal.
func Diff(want, got []Rec) string {
	const most = 5
	var out []string
	for i := range max(len(want), len(got)) {
		switch {
		case i >= len(want):
			out = append(out, fmt.Sprintf("#%d: got %v beyond the end", i, got[i]))
		case i >= len(got):
			out = append(out, fmt.Sprintf("#%d: %v is missing", i, want[i]))
		case !want[i].Equal(got[i]):
			out = append(out, fmt.Sprintf("#%d:\n  want %v\n  got  %v", i, want[i], got[i]))
		}
		if len(out) == most {
			break
		}
	}
	if len(out) == 0 {
		return ""
	}
	return fmt.Sprintf("want %d records, got %d\n%s", len(want), len(got), strings.Join(out, "\n"))
}
