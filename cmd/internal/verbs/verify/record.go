package verify

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Record is a Kafka record in the form in which `lockstep verify` shows it in the report of a difference. Its key, value and headers are
// shortened to excerpts.
type Record struct {
	Offset        int64    `json:"offset"`
	Epoch         int32    `json:"epoch"`
	Timestamp     int64    `json:"timestamp"` // in milliseconds
	LogAppendTime bool     `json:"log_append_time,omitempty"`
	Key           Excerpt  `json:"key"`
	Value         Excerpt  `json:"value"`
	Headers       []Header `json:"headers"`
}

// Header is one of a Kafka record's headers in the report of a difference. Its key and value are shortened to excerpts.
type Header struct {
	Key   Excerpt `json:"key"`
	Value Excerpt `json:"value"`
}

// Excerpt is a short part of a record's key, value or header, for display in the report of a difference. Hex and Text show up to shownBytes
// bytes, starting at the position At.
type Excerpt struct {
	Null bool   `json:"null,omitempty"`
	Size int    `json:"size"`
	At   int    `json:"at,omitempty"`
	Hex  string `json:"hex,omitempty"`
	Text string `json:"text,omitempty"`
}

const (
	shownBytes   = 48 // the maximum length of an excerpt
	shownBefore  = 16 // how many bytes before the first difference an excerpt includes
	shownHeaders = 20
)

// excerpt returns the part of b around its first difference from other.
func excerpt(b, other []byte) Excerpt {
	e := Excerpt{Null: b == nil, Size: len(b)}
	same := 0
	for same < len(b) && same < len(other) && b[same] == other[same] {
		same++
	}
	if same < len(b) && same >= shownBytes {
		e.At = same - shownBefore
	}
	shown := b[e.At:min(len(b), e.At+shownBytes)]
	e.Hex = hex.EncodeToString(shown)
	e.Text = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '.'
		}
		return r
	}, string(bytes.ToValidUTF8(shown, []byte("."))))
	return e
}

// String formats the excerpt for a person.
func (b Excerpt) String() string {
	switch {
	case b.Null:
		return "null"
	case b.Size == 0:
		return "empty"
	}
	before, after := "", ""
	if b.At > 0 {
		before = fmt.Sprintf("… from byte %d: ", b.At)
	}
	if b.At+len(b.Hex)/2 < b.Size {
		after = " …"
	}
	return fmt.Sprintf("%d bytes: %s%s%s (%s)", b.Size, before, b.Hex, after, problem.Quoted(b.Text))
}

// String formats the record for a person.
func (r *Record) String() string {
	if r == nil {
		return "no record"
	}
	kind := "CreateTime"
	if r.LogAppendTime {
		kind = "LogAppendTime"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "offset %d, leader epoch %d, timestamp %d (%s, %s)", r.Offset, r.Epoch, r.Timestamp, formatTimestamp(r.Timestamp), kind)
	fmt.Fprintf(&b, "\n    key     %s\n    value   %s", r.Key, r.Value)
	for i, h := range r.Headers {
		if i == shownHeaders {
			fmt.Fprintf(&b, "\n    … %d headers in all", len(r.Headers))
			break
		}
		fmt.Fprintf(&b, "\n    header  %s = %s", h.Key, h.Value)
	}
	return b.String()
}

func formatTimestamp(ms int64) string {
	const year10000 = 253402300800000
	if ms < 0 || ms >= year10000 {
		return "no date"
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z")
}

// decodedRecord is a Kafka record that was decoded from a fetched batch, to be compared with the other cluster's record. It is valid only
// until the iterator moves on to the next batch.
type decodedRecord struct {
	offset    int64
	epoch     int32
	time      int64
	logAppend bool
	view      protocol.RecordView
}

// toRecord converts r for use in a Difference, with excerpts around the first bytes that differ from o. o may be nil.
func (r *decodedRecord) toRecord(o *decodedRecord) *Record {
	if r == nil {
		return nil
	}
	var other protocol.RecordView
	if o != nil {
		other = o.view
	}
	out := &Record{
		Offset: r.offset, Epoch: r.epoch, Timestamp: r.time, LogAppendTime: r.logAppend,
		Key: excerpt(r.view.Key, other.Key), Value: excerpt(r.view.Value, other.Value), Headers: []Header{},
	}
	_ = r.view.EachHeader(func(k, v []byte) bool {
		out.Headers = append(out.Headers, Header{Key: excerpt(k, nil), Value: excerpt(v, nil)})
		return true
	})
	return out
}

// firstDifference describes the first difference between two records with the same offset. It returns empty values if the records are
// equal.
func (r *decodedRecord) firstDifference(o *decodedRecord) (Kind, string) {
	switch {
	case r.epoch != o.epoch:
		return KindEpoch, fmt.Sprintf("%d on the source, %d on the destination", r.epoch, o.epoch)
	case r.time != o.time:
		return KindTimestamp, fmt.Sprintf("%d on the source, %d on the destination", r.time, o.time)
	case r.logAppend != o.logAppend:
		return KindTimestamp, "the timestamp types differ"
	case !sameBytes(r.view.Key, o.view.Key):
		return KindKey, describeByteDifference(r.view.Key, o.view.Key)
	case !sameBytes(r.view.Value, o.view.Value):
		return KindValue, describeByteDifference(r.view.Value, o.view.Value)
	case r.view.NumHeaders != o.view.NumHeaders:
		return KindHeaders, fmt.Sprintf("%d on the source, %d on the destination", r.view.NumHeaders, o.view.NumHeaders)
	case !bytes.Equal(r.view.Headers, o.view.Headers) && !sameHeaders(&r.view, &o.view):
		return KindHeaders, "their keys or values differ"
	}
	return "", ""
}

func sameBytes(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// sameHeaders compares two records' headers by their decoded keys and values. Equal headers can have different bytes, because a length may
// be encoded in more bytes than necessary.
func sameHeaders(a, b *protocol.RecordView) bool {
	list := func(r *protocol.RecordView) (out [][2][]byte) {
		_ = r.EachHeader(func(k, v []byte) bool {
			out = append(out, [2][]byte{k, v})
			return true
		})
		return out
	}
	x := list(a)
	y := list(b)
	if len(x) != len(y) {
		return false
	}
	for i := range x {
		if !sameBytes(x[i][0], y[i][0]) || !sameBytes(x[i][1], y[i][1]) {
			return false
		}
	}
	return true
}

func describeByteDifference(s, d []byte) string {
	switch {
	case s == nil || d == nil:
		return "null on one side"
	case len(s) != len(d):
		return fmt.Sprintf("%d bytes on the source, %d on the destination", len(s), len(d))
	}
	i := 0
	for s[i] == d[i] {
		i++
	}
	return fmt.Sprintf("byte %d of %d is %#02x on the source, %#02x on the destination", i, len(s), s[i], d[i])
}
