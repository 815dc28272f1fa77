package diverged

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// Line is one line of the JSON file that `lockstep diverged export` writes and `lockstep diverged import` reads. It holds one diverged
// record with its topic and partition.
type Line struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Record
}

// maxLine limits the length of a line. It is enough for the largest record that can be written back, in base64.
const maxLine = 128 << 20

// eachLine calls f for the records of an export.
func eachLine(from io.Reader, f func(*Line) error) error {
	lines := bufio.NewScanner(from)
	lines.Buffer(make([]byte, 64<<10), maxLine)
	for n := 1; lines.Scan(); n++ {
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}
		l, err := parseLine(lines.Bytes())
		if err != nil {
			return fmt.Errorf("line %d is not a record of lockstep diverged export: %w", n, err)
		}
		if err := f(l); err != nil {
			return err
		}
	}
	return lines.Err()
}

// parseLine decodes one line of an export. It requires every field that affects the import, because a missing value would otherwise be
// written as a tombstone.
func parseLine(text []byte) (*Line, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text, &fields); err != nil {
		return nil, err
	}
	for _, name := range []string{"topic", "partition", "offset", "epoch", "timestamp", "key", "value"} {
		// Kafka allows a null key or value. A null in any other field would silently be decoded as 0 or "".
		nullable := name == "key" || name == "value"
		if v, ok := fields[name]; !ok || (string(v) == "null" && !nullable) {
			return nil, fmt.Errorf("it has no %s", name)
		}
	}

	var l Line
	if err := json.Unmarshal(text, &l); err != nil {
		return nil, err
	}
	if l.Partition < 0 || l.Offset < 0 {
		return nil, errors.New("its partition or offset is negative")
	}
	if p := l.Producer; p != nil {
		if p.ID < 0 || p.Sequence < 0 || p.Commit < 0 {
			return nil, errors.New("a number of its producer is negative")
		}
	}
	if l.Origin == Late {
		// Refuse a record that was exported from the former source before a failback. The failback may have mirrored the record since, so
		// an import could duplicate it.
		return nil, problem.Errorf("it was exported from the source before a failback, so %s appends it", problem.Run("late append --all"))
	}
	return &l, nil
}

// record returns the record as a consumer would have read it.
func (l *Line) record() writeback.Record {
	r := &kgo.Record{
		Topic:       l.Topic,
		Partition:   l.Partition,
		Offset:      l.Offset,
		LeaderEpoch: l.Epoch,
		Timestamp:   time.UnixMilli(l.Timestamp),
		Key:         l.Key,
		Value:       l.Value,
	}
	for _, h := range l.Headers {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: string(h.Key), Value: h.Value})
	}
	return writeback.Record{Record: r, Producer: l.Producer}
}
