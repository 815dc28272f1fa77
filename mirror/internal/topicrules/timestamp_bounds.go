package topicrules

import (
	"math"
	"strconv"
)

// Kafka 3.6 split the one bound on timestamps into two, and Kafka 4 removed it. A topic that keeps the former key through
// that upgrade can have every change of its configs refused until the key is deleted (KAFKA-19851). So it is set only where
// the brokers know no other.
const (
	formerBound = "message.timestamp.difference.max.ms"
	boundBefore = "message.timestamp.before.max.ms"
	boundAfter  = "message.timestamp.after.max.ms"
)

// splitsBound reports whether the brokers know the two newer keys.
func (c Configs) splitsBound() bool {
	_, known := c[boundBefore]
	return known
}

// unbounded returns the value with which the newer keys allow any timestamp. Kafka 3 takes the highest one for "not set", and
// then goes by the former key (LogConfig.getMessageTimestampBeforeMaxMs).
func (d Destination) unbounded() string {
	if min(limit(d.Topic[formerBound].Value), limit(d.Defaults[formerBound].Value)) < math.MaxInt64 {
		return strconv.FormatInt(math.MaxInt64-1, 10)
	}
	return strconv.FormatInt(math.MaxInt64, 10)
}

// replaceFormerBound takes the former key off a mirrored topic, whoever has set it: mirroring overrides every bound, and
// Kafka 4 doesn't show the value.
func (d Destination) replaceFormerBound(want, set map[string]string) {
	if !d.Defaults.splitsBound() {
		return
	}
	delete(want, formerBound)
	want[boundBefore] = d.unbounded()
	want[boundAfter] = d.unbounded()
	if e := d.Topic[formerBound]; e.Dynamic {
		set[formerBound] = e.Value
	}
}

// sourceBound returns the value for boundBefore or boundAfter with which the copy accepts the same timestamps as the source. It returns
// false if the source has no such config. math.MaxInt64 means no bound.
func (f Facts) sourceBound(key string) (Entry, bool) {
	src, ok := f.Source[key]
	switch old := f.Source[formerBound]; {
	case old.Value == "":
		// The source shows no value for the former key.
	case limit(src.Value) != math.MaxInt64:
		// The newer key sets a bound, which wins.
	case !ok || limit(old.Value) < math.MaxInt64:
		// The source goes by the former key: its brokers lack the newer one, or only the former one sets a bound.
		src, ok = old, true
	}
	if limit(src.Value) == math.MaxInt64 {
		src.Value = f.unbounded()
	}
	return src, ok
}
