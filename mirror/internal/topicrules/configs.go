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

// Entry is one topic config as a cluster describes it.
type Entry struct {
	Value   string
	Dynamic bool // set on the topic itself, not inherited from broker or default
}

// Configs are a topic's configs by key. A cluster lists every key that it knows.
type Configs map[string]Entry

// neverSynced lists the configs that are not copied. Either they describe how a
// cluster stores its replicas, or [Wanted] computes them.
var neverSynced = map[string]bool{
	"unclean.leader.election.enable":                true,
	"min.insync.replicas":                           true, // set in replicas.go
	"leader.replication.throttled.replicas":         true,
	"follower.replication.throttled.replicas":       true,
	"message.downconversion.enable":                 true,
	"message.format.version":                        true,
	"compression.type":                              true, // set below
	"min.compaction.lag.ms":                         true, // set below
	"max.compaction.lag.ms":                         true, // set below
	"max.message.bytes":                             true, // set below
	"confluent.placement.constraints":               true,
	"file.delete.delay.ms":                          true,
	"preallocate":                                   true,
	"flush.messages":                                true,
	"flush.ms":                                      true,
	"message.timestamp.type":                        true, // set below
	"message.timestamp.before.max.ms":               true, // set below
	"message.timestamp.after.max.ms":                true, // set below
	"message.timestamp.difference.max.ms":           true, // set below
	"internal.segment.bytes":                        true,
	deadLetters:                                     true, // set below
	"mirror.unclean.leader.election.enable":         true,
	"mirror.support.unclean.leader.election.enable": true,
}

// deadLetters lets share groups use a topic as their dead-letter queue. The brokers would write past Lockstep then.
const deadLetters = "errors.deadletterqueue.group.enable"

// neverSync includes the configs of tiered storage, which tiered.go chooses.
func neverSync(key string) bool {
	return neverSynced[key] || strings.HasPrefix(key, "remote.") || strings.HasPrefix(key, "local.")
}

// ConfigFilter selects the topic configs that follow the source, by RE2
// expressions that match a whole key. Exclude wins over include. The filter has no
// effect on the configs that [Wanted] computes or that never follow.
type ConfigFilter struct{ include, exclude []*regexp.Regexp }

// NewConfigFilter compiles the expressions.
func NewConfigFilter(include, exclude []string) (f ConfigFilter, err error) {
	f.include, err = WholeNames("config", include)
	if err != nil {
		return f, err
	}
	f.exclude, err = WholeNames("config", exclude)
	return f, err
}

// follows reports whether a key of the source's topic is set here too. The zero
// filter follows all.
func (f ConfigFilter) follows(key string) bool {
	return !neverSync(key) && f.Selects(key)
}

// Selects reports whether the expressions select a key.
func (f ConfigFilter) Selects(key string) bool {
	return (f.include == nil || Matches(f.include, key)) && !Matches(f.exclude, key)
}

// Rules are a mirror's settings for the configs of its topics.
type Rules struct {
	Filter ConfigFilter
	MinLag time.Duration // gives a rebuild time before the cleaner can prefer a dead record (H1)
	Fills  bool          // new partitions are filled before they are mirrored
}

// Wanted is what the destination's topic must have while it is
// mirrored: the source topic's own configs, the [Inherited] ones, and the
// settings that keep stamped batches as they are:
//   - compression.type=producer, or the broker recompresses each batch;
//   - CreateTime with open bounds, or the broker overwrites or rejects the
//     source's timestamps;
//   - no dead letters from the destination's own share groups;
//   - max.message.bytes no lower than the source's effective one;
//   - on compacted topics a floor for min.compaction.lag.ms, which gives time to supersede dead records (H1), and
//     max.compaction.lag.ms no lower than that.
//
// known has the keys the destination knows (its version decides which
// timestamp bounds exist); a key it doesn't know is left out.
func Wanted(src, known Configs, rules Rules) map[string]string {
	want := map[string]string{}
	for k, e := range src {
		if e.Dynamic && rules.Filter.follows(k) {
			want[k] = e.Value
		}
	}
	for _, k := range Inherited(src, rules.Filter) {
		want[k] = src[k].Value
	}
	if Raised(src, rules.Filter) != "" {
		want["segment.bytes"] = strconv.Itoa(MinSegmentBytes)
	}
	// An empty policy counts too: it neither deletes nor compacts.
	if p, ok := src["cleanup.policy"]; ok {
		want["cleanup.policy"] = p.Value
	}
	if src[deadLetters].Value == "true" {
		want[deadLetters] = "false"
	}
	want["compression.type"] = "producer"
	want["message.timestamp.type"] = "CreateTime"
	forever := strconv.FormatInt(math.MaxInt64, 10)
	for _, k := range []string{boundBefore, boundAfter, formerBound} { // timestamp_bounds.go chooses among them
		want[k] = forever
	}
	if n := src.Int("max.message.bytes"); n > 0 {
		if src.Compacted() {
			// Batches with holes are written anew with a header per record.
			// Bounded, as the source may be a mirror itself, whose value is raised already.
			n = max(n, min(2*n+1<<20, maxGrown))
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

// maxGrown limits how far max.message.bytes of a compacted topic is raised above
// the source's. It is well below the default size limit of a request.
const maxGrown = 64 << 20

// Plan lists the changes to a topic's configs.
type Plan struct {
	Alter map[string]string // only the values that differ, so the operator's other settings stay
	Drop  []string          // set by Lockstep, and not wanted any more
	Set   map[string]string // the values that Lockstep will have set; stored before any change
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

// Without returns the changes of all other configs.
func (p Plan) Without(keys ...string) Plan {
	p.Alter = maps.Clone(p.Alter)
	maps.DeleteFunc(p.Alter, func(k, _ string) bool { return slices.Contains(keys, k) })
	p.Drop = slices.DeleteFunc(slices.Clone(p.Drop), func(k string) bool { return slices.Contains(keys, k) })
	return p
}

// Done reports whether a topic's configs show the changes.
func (p Plan) Done(have Configs) bool {
	for k, v := range p.Alter {
		if have[k].Value != v {
			return false
		}
	}
	return !slices.ContainsFunc(p.Drop, func(k string) bool { return have[k].Dynamic })
}

// PlanChanges compares a topic's configs with the wanted ones. set holds the
// values that Lockstep has set. Such a config is dropped when it is no longer
// wanted, unless an operator has changed its value since. A wanted value that the
// topic has already, as a former source does, counts as set by Lockstep.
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
			// forgotten at the next sync, when it is gone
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
