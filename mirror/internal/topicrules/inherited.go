package topicrules

import (
	"fmt"
	"math"
	"strconv"
)

// MinSegmentBytes is the smallest segment.bytes that Kafka 4 accepts (LogConfig).
// It applies to older destinations too: a broker refuses a batch that is larger
// than a segment, and the mirror merges small batches into larger ones.
const MinSegmentBytes = 1 << 20

// governing is a config that decides what a topic keeps or accepts, and that
// therefore follows the source even where the source topic only inherits it.
// [Wanted] has rules of its own for the cleanup policy, the compaction lags, the
// batch size and the timestamp bounds.
type governing struct {
	key string
	// risk says what a lower value on the destination does. It is empty if a
	// lower value only makes the broker clean up more promptly.
	risk string
}

func governingConfigs(src Configs) []governing {
	const deletes = "the destination deletes records that the source still keeps"
	all := []governing{
		{"segment.bytes", "the destination refuses batches that are larger than its segments"},
		{"segment.ms", ""},
	}
	if src.deletes() {
		all = append(all, governing{"retention.ms", deletes}, governing{"retention.bytes", deletes})
	}
	if src.Compacted() {
		all = append(all,
			governing{"delete.retention.ms", "the destination deletes tombstones that the source still keeps"},
			governing{"min.cleanable.dirty.ratio", ""})
	}
	return all
}

// limit reads a config in which a negative value means "unlimited".
func limit(value string) int64 {
	if n, err := strconv.ParseInt(value, 10, 64); err == nil && n >= 0 {
		return n
	}
	return math.MaxInt64
}

// Inherited returns the keys that are wanted although the source topic only
// inherits them from its broker.
func Inherited(src Configs, f ConfigFilter) (keys []string) {
	for _, g := range governingConfigs(src) {
		if e := src[g.key]; e.Value != "" && !e.Dynamic && f.follows(g.key) {
			keys = append(keys, g.key)
		}
	}
	return keys
}

// Destination describes the destination's side of a topic.
type Destination struct {
	Topic Configs // nil if the topic has yet to be created
	// Defaults are the configs of any other topic there. Its entries that are not
	// dynamic show what a topic inherits.
	Defaults Configs
	Set      map[string]string // the values that Lockstep has set on the topic
}

// Trim removes from want the inherited configs that need not be set: those that
// the destination inherits with the same value, and those for which its operator
// has set a value on the topic that keeps at least as much.
func (d Destination) Trim(want map[string]string, src Configs) {
	for _, g := range governingConfigs(src) {
		v, wanted := want[g.key]
		if !wanted || src[g.key].Dynamic {
			continue
		}
		have := d.Topic[g.key]
		var needless bool
		switch {
		case have.Dynamic && have.Value != d.Set[g.key]:
			needless = g.risk == "" || limit(have.Value) >= limit(v)
		case d.Topic == nil && d.Defaults[g.key].Dynamic: // the default is unknown until the topic exists
			needless = g.risk == ""
		case have.Dynamic, d.Topic == nil:
			needless = d.Defaults[g.key] == Entry{Value: v}
		default:
			needless = have.Value == v
		}
		if needless {
			delete(want, g.key)
		}
	}
}

// Excluded returns a warning for each governing config that configs.include or configs.exclude keeps from being copied, although its value
// on the destination differs from the source's. dst is nil if the destination's values are unknown.
func Excluded(src, dst Configs, f ConfigFilter) (texts []string) {
	for _, g := range governingConfigs(src) {
		there, here := src[g.key].Value, dst[g.key].Value
		switch {
		case f.follows(g.key):
			continue // The key is copied, so no difference will last.
		case there == "" || there == here:
			continue // The source has no such config, or both clusters have the same value.
		case dst != nil && here == "":
			continue // The destination has told its configs, and has no such key.
		}

		by := "configs.include"
		if Matches(f.exclude, g.key) {
			by = "configs.exclude"
		}
		text := fmt.Sprintf("%s is %s on the source and %s on the destination, because %s leaves it out",
			g.key, show(there), show(here), by)
		if g.risk != "" && limit(here) < limit(there) {
			text += ": " + g.risk
		}
		texts = append(texts, text)
	}
	return texts
}

func show(value string) string {
	switch value {
	case "":
		return "unknown"
	case "-1":
		return "-1 (unlimited)"
	}
	return value
}

// Raised says that segment.bytes is raised to [MinSegmentBytes]. It returns ""
// if the source's value is taken as it is.
func Raised(src Configs, f ConfigFilter) string {
	n := src.Int("segment.bytes")
	if n <= 0 || n >= MinSegmentBytes || !f.follows("segment.bytes") {
		return ""
	}
	return fmt.Sprintf("segment.bytes is %d on the source and is raised to %d on the destination, the least that Kafka 4 accepts",
		n, MinSegmentBytes)
}

// Retention is how long and how much a topic keeps.
type Retention struct{ Millis, Bytes int64 }

// Unlimited is the value of a [Retention] field that sets no limit.
const Unlimited = math.MaxInt64

// Retention returns the limits that are in force under the cleanup policy.
func (c Configs) Retention() Retention {
	if !c.deletes() {
		return Retention{Unlimited, Unlimited}
	}
	return Retention{limit(c["retention.ms"].Value), limit(c["retention.bytes"].Value)}
}

// Below reports whether either limit is lower than the other topic's.
func (r Retention) Below(other Retention) bool {
	return r.Millis < other.Millis || r.Bytes < other.Bytes
}
