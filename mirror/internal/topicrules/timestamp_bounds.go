package topicrules

import (
	"math"
	"strconv"
)

// These configs limit the timestamps that a topic accepts. Kafka 3.6 split the legacy key, message.timestamp.difference.max.ms, into two
// keys, and Kafka 4 removed it. If a topic keeps the legacy key through that upgrade, brokers can refuse every change of its configs until
// the key is deleted (KAFKA-19851). So Lockstep sets the legacy key only if the brokers don't support the two newer keys.
const (
	legacyBound = "message.timestamp.difference.max.ms"
	boundBefore = "message.timestamp.before.max.ms"
	boundAfter  = "message.timestamp.after.max.ms"
)

// hasSplitBounds reports whether the brokers support message.timestamp.before.max.ms and message.timestamp.after.max.ms, which Kafka 3.6
// introduced.
func (c Configs) hasSplitBounds() bool {
	_, known := c[boundBefore]
	return known
}

// unbounded returns the value with which message.timestamp.before.max.ms and message.timestamp.after.max.ms allow any timestamp. That is
// normally math.MaxInt64. But Kafka 3 treats math.MaxInt64 as "not set", and then uses message.timestamp.difference.max.ms instead
// (LogConfig.getMessageTimestampBeforeMaxMs). So if that older config sets a limit, unbounded returns math.MaxInt64-1.
func (d Destination) unbounded() string {
	if min(parseLimit(d.Topic[legacyBound].Value), parseLimit(d.Defaults[legacyBound].Value)) < math.MaxInt64 {
		return strconv.FormatInt(math.MaxInt64-1, 10)
	}
	return strconv.FormatInt(math.MaxInt64, 10)
}

// replaceLegacyBound replaces a mirrored topic's message.timestamp.difference.max.ms with message.timestamp.before.max.ms and
// message.timestamp.after.max.ms, if the brokers support these newer configs. The old config is deleted even if an operator has set it.
// Mirroring overrides every timestamp limit anyway, and Kafka 4 doesn't show the old config's value.
func (d Destination) replaceLegacyBound(want, set map[string]string) {
	if !d.Defaults.hasSplitBounds() {
		return
	}
	delete(want, legacyBound)
	want[boundBefore] = d.unbounded()
	want[boundAfter] = d.unbounded()
	if e := d.Topic[legacyBound]; e.Dynamic {
		set[legacyBound] = e.Value
	}
}

// sourceBound returns the value for boundBefore or boundAfter with which the copy accepts the same timestamps as the source. It returns
// false if the source has no such config. math.MaxInt64 means no bound.
func (f Facts) sourceBound(key string) (Entry, bool) {
	src, ok := f.Source[key]
	switch old := f.Source[legacyBound]; {
	case old.Value == "":
		// The source shows no value for the legacy key.
	case parseLimit(src.Value) != math.MaxInt64:
		// The newer key sets a bound, which wins.
	case !ok || parseLimit(old.Value) < math.MaxInt64:
		// The source uses the legacy key. Either its brokers lack the newer key, or only the legacy key sets a bound.
		src, ok = old, true
	}
	if parseLimit(src.Value) == math.MaxInt64 {
		src.Value = f.unbounded()
	}
	return src, ok
}
