package topicrules

import (
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Entry is the value of one topic config from a DescribeConfigs response, with a flag that says whether the value is set on the topic or
// inherited.
type Entry struct {
	Value   string
	Dynamic bool // set on the topic itself, not inherited from broker or default
}

// Configs is the set of one topic's configs, by key, as DescribeConfigs returns them. A cluster lists every key that it supports, including
// those that the topic only inherits.
type Configs map[string]Entry

// neverSynced lists the configs whose values are not simply copied from the source. Some describe how a cluster stores its replicas. For
// the rest, [Wanted] chooses a value that keeps mirrored records intact.
var neverSynced = map[string]bool{
	"unclean.leader.election.enable":                true,
	"min.insync.replicas":                           true, // computed in replicas.go
	"leader.replication.throttled.replicas":         true,
	"follower.replication.throttled.replicas":       true,
	"message.downconversion.enable":                 true,
	"message.format.version":                        true,
	"compression.type":                              true, // computed by Wanted
	"min.compaction.lag.ms":                         true, // computed by Wanted
	"max.compaction.lag.ms":                         true, // computed by Wanted
	"max.message.bytes":                             true, // computed by Wanted
	"confluent.placement.constraints":               true,
	"file.delete.delay.ms":                          true,
	"preallocate":                                   true,
	"flush.messages":                                true,
	"flush.ms":                                      true,
	"message.timestamp.type":                        true, // computed by Wanted
	"message.timestamp.before.max.ms":               true, // computed by Wanted
	"message.timestamp.after.max.ms":                true, // computed by Wanted
	"message.timestamp.difference.max.ms":           true, // computed by Wanted
	"internal.segment.bytes":                        true,
	deadLetterKey:                                   true, // computed by Wanted
	"mirror.unclean.leader.election.enable":         true,
	"mirror.support.unclean.leader.election.enable": true,
}

// deadLetterKey is the config that lets share groups use a topic as their dead-letter queue. It must be off on a mirrored topic, because
// the brokers' writes would bypass Lockstep.
const deadLetterKey = "errors.deadletterqueue.group.enable"

// neverSync reports whether a config's value must not simply be copied from the source. That applies to the keys in neverSynced, and to the
// configs of tiered storage, which tiered.go handles.
func neverSync(key string) bool {
	return neverSynced[key] || strings.HasPrefix(key, "remote.") || strings.HasPrefix(key, "local.")
}

// ConfigFilter selects which topic configs a mirror copies from the source. It consists of include and exclude expressions (RE2) that must
// match a whole key, and exclude wins. The filter has no effect on configs that [Wanted] computes or that are never copied.
type ConfigFilter struct{ include, exclude []*regexp.Regexp }

// NewConfigFilter compiles the expressions.
func NewConfigFilter(include, exclude []string) (f ConfigFilter, err error) {
	f.include, err = CompileAnchored("config", include)
	if err != nil {
		return f, err
	}
	f.exclude, err = CompileAnchored("config", exclude)
	return f, err
}

// isCopied reports whether the source's value of a key is copied to the destination. The zero filter selects every key.
func (f ConfigFilter) isCopied(key string) bool {
	return !neverSync(key) && f.Selects(key)
}

// Selects reports whether the expressions select a key.
func (f ConfigFilter) Selects(key string) bool {
	return (f.include == nil || Matches(f.include, key)) && !Matches(f.exclude, key)
}

// Rules holds the settings of a mirror that affect the configs of its destination topics, such as which configs are copied from the source.
type Rules struct {
	Filter ConfigFilter
	// MinLag is the lowest min.compaction.lag.ms for a compacted topic. The log cleaner could otherwise keep a hidden record, and drop an
	// earlier visible record with the same key. The lag gives Lockstep time to write the visible record again (H1).
	MinLag time.Duration
	Fills  bool // new partitions are filled before they are mirrored
}

// Wanted returns the configs that a destination topic must have while it is mirrored. These are the source topic's own configs, the
// [Inherited] configs, and the following overrides, which keep mirrored batches intact:
//   - compression.type is producer, because the broker would otherwise recompress each batch.
//   - The timestamp type is CreateTime without bounds, because the broker would otherwise overwrite or reject the source's timestamps.
//   - The destination's share groups may not use the topic as a dead-letter queue.
//   - max.message.bytes is at least the source's effective value.
//   - On a compacted topic, both compaction lags are at least rules.MinLag. Compaction could replace a visible record with a later hidden
//     record of the same key. The lag gives Lockstep time to write the visible record again (H1).
//
// The parameter known lists the configs that the destination supports, which depend on the Kafka version. Unsupported configs are omitted
// from the result.
func Wanted(src, known Configs, rules Rules) map[string]string {
	want := map[string]string{}
	for k, e := range src {
		if e.Dynamic && rules.Filter.isCopied(k) {
			want[k] = e.Value
		}
	}
	for _, k := range Inherited(src, rules.Filter) {
		want[k] = src[k].Value
	}
	if RaisedSegmentNotice(src, rules.Filter) != "" {
		want["segment.bytes"] = strconv.Itoa(MinSegmentBytes)
	}
	// An empty policy is copied too. It means that the brokers apply neither retention nor compaction.
	if p, ok := src["cleanup.policy"]; ok {
		want["cleanup.policy"] = p.Value
	}
	if src[deadLetterKey].Value == "true" {
		want[deadLetterKey] = "false"
	}
	want["compression.type"] = "producer"
	want["message.timestamp.type"] = "CreateTime"
	forever := strconv.FormatInt(math.MaxInt64, 10)
	for _, k := range []string{boundBefore, boundAfter, legacyBound} { // timestamp_bounds.go chooses which of these keys are set
		want[k] = forever
	}
	if n := src.Int("max.message.bytes"); n > 0 {
		if src.Compacted() {
			// On a compacted topic, the mirror rewrites a batch that has holes, and adds a header to each record. So the limit is raised to
			// fit the larger batch. The increase is capped, because the source may itself be a copy whose limit was already raised.
			n = max(n, min(2*n+1<<20, maxRaisedMessageBytes))
		}
		want["max.message.bytes"] = strconv.FormatInt(max(n, known.Int("max.message.bytes")), 10)
	}
	if src.Compacted() {
		lag := max(src.Int("min.compaction.lag.ms"), rules.MinLag.Milliseconds())
		want["min.compaction.lag.ms"] = strconv.FormatInt(lag, 10)
		if m := src.Int("max.compaction.lag.ms"); m > 0 {
			want["max.compaction.lag.ms"] = strconv.FormatInt(max(m, lag), 10)
		}
	}
	if len(known) > 0 {
		maps.DeleteFunc(want, func(k, _ string) bool {
			_, ok := known[k]
			return !ok
		})
	}
	return want
}

// maxRaisedMessageBytes is the highest value to which Lockstep raises max.message.bytes of a compacted topic. It is well below the default
// size limit of a request.
const maxRaisedMessageBytes = 64 << 20

// Plan is a list of changes to make to the configs of one topic or group: the values to set, and the keys to delete.
type Plan struct {
	Alter map[string]string // the values to set; only those that differ, so the operator's other settings stay
	Drop  []string          // the keys to delete, which Lockstep set earlier and no longer wants
	// Set has all values that Lockstep will have set after the change. It is stored in the ledger before any config is changed.
	Set map[string]string
}

// ByKey splits the changes into one plan for each config.
func (p Plan) ByKey() map[string]Plan {
	out := map[string]Plan{}
	for k, v := range p.Alter {
		out[k] = Plan{Alter: map[string]string{k: v}}
	}
	for _, k := range p.Drop {
		out[k] = Plan{Drop: []string{k}}
	}
	return out
}

// Without returns the plan without the changes to the given keys.
func (p Plan) Without(keys ...string) Plan {
	p.Alter = maps.Clone(p.Alter)
	maps.DeleteFunc(p.Alter, func(k, _ string) bool { return slices.Contains(keys, k) })
	p.Drop = slices.DeleteFunc(slices.Clone(p.Drop), func(k string) bool { return slices.Contains(keys, k) })
	return p
}

// IsApplied reports whether the configs in have already include all changes of the plan.
func (p Plan) IsApplied(have Configs) bool {
	for k, v := range p.Alter {
		if have[k].Value != v {
			return false
		}
	}
	return !slices.ContainsFunc(p.Drop, func(k string) bool { return have[k].Dynamic })
}

// PlanChanges returns the changes that turn a topic's configs, have, into the wanted configs. set has the values that Lockstep has set
// earlier. A config in set is deleted when it is no longer wanted, unless an operator has changed its value since. A wanted value may
// already be set on the topic, for example on a former source. That value is then treated as set by Lockstep.
func PlanChanges(have Configs, want, set map[string]string) Plan {
	p := Plan{Alter: map[string]string{}, Set: map[string]string{}}
	for k, v := range want {
		_, ours := set[k]
		if e, ok := have[k]; !ok || e.Value != v {
			p.Alter[k] = v
			ours = true
		}
		if ours || have[k].Dynamic {
			p.Set[k] = v
		}
	}
	for k, v := range set {
		if _, wanted := want[k]; !wanted && have[k].Dynamic && have[k].Value == v {
			// The key stays in p.Set until the next sync finds that the config has been deleted.
			p.Drop = append(p.Drop, k)
			p.Set[k] = v
		}
	}
	slices.Sort(p.Drop)
	return p
}

// Compacted reports whether the cleanup policy includes compaction.
func (c Configs) Compacted() bool { return strings.Contains(c["cleanup.policy"].Value, "compact") }

func (c Configs) deletes() bool { return strings.Contains(c["cleanup.policy"].Value, "delete") }

// Int returns the value of a numeric config, or 0 if it is missing.
func (c Configs) Int(key string) int64 { return number(c[key].Value) }

func number(s string) int64 {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return 0
	}
	return n
}
