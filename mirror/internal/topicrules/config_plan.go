package topicrules

import (
	"maps"
	"math"
	"slices"
	"strconv"
)

// Facts are all that decides a destination topic's configs.
type Facts struct {
	Source Configs
	Destination
	Rules    Rules
	Replicas Replicas
	// Room is what hidden records add to retention.bytes, in whole segments. The brokers count them too, and would otherwise delete visible
	// records too early (hazard M6).
	Room int64
	// Held says that a partition keeps the cleaner off. It restores the [HoldKeys] itself.
	Held bool
	// Filling says that a partition has yet to delete the empty records of its fill.
	Filling bool
	// FailedOver says that nothing is mirrored into the topic any more. The rules, the replicas and the room don't count
	// then, because a failover must work with nothing but the ledger.
	FailedOver bool
}

// Plan returns the changes that the topic needs. While it is mirrored, it has the source's configs except those that
// would make the brokers change or refuse the source's batches. After a failover it gets those too.
func (f Facts) Plan() Plan {
	if f.FailedOver {
		return f.restore()
	}
	want := Wanted(f.Source, f.Defaults, f.Rules)
	if keep := number(want["retention.bytes"]); keep > 0 {
		want["retention.bytes"] = strconv.FormatInt(keep+f.Room, 10)
	}
	f.Trim(want, f.Source)
	f.allowFill(want)
	if n := f.minInSync(); n > 0 {
		want[minInSync] = strconv.FormatInt(n, 10)
	}
	set := map[string]string{}
	maps.Copy(set, f.Set)
	f.replaceFormerBound(want, set)
	f.tier(want, set)
	if f.Held {
		for _, k := range HoldKeys() {
			delete(want, k)
			delete(set, k)
		}
	}
	p := PlanChanges(f.Topic, want, set)
	delete(p.Set, RemoteStorage) // an earlier release would try to take it back
	f.together(p, want)
	for _, k := range HoldKeys() {
		if v, ours := f.Set[k]; ours && f.Held {
			p.Set[k] = v
		}
	}
	return p
}

// fillPolicy lets a compacted topic take DeleteRecords.
const fillPolicy = "delete,compact"

// ForFill reports whether the topic has the policy that only its fill needs, to remove its empty records by DeleteRecords.
func (f Facts) ForFill() bool {
	if !f.Source.onlyCompacted() {
		return false // Only a topic whose policy lacks delete needs another one for its fill.
	}
	// f.Set has the values that Lockstep has set, and f.Topic those in force. A policy that somebody else has set is not the fill's.
	return f.Set["cleanup.policy"] == fillPolicy && f.Topic["cleanup.policy"].Value == fillPolicy
}

// onlyCompacted reports whether the cleanup policy is compact without delete. Brokers refuse DeleteRecords on such a topic.
func (c Configs) onlyCompacted() bool { return c.Compacted() && !c.deletes() }

// allowFill adds delete to the policy of a compacted topic while it is filled. Retention would then take records of its
// other partitions. So that is switched off one change earlier, and comes back one change later.
func (f Facts) allowFill(want map[string]string) {
	switch {
	case !f.Source.onlyCompacted():
		return // The topic takes DeleteRecords as it is.
	case !f.Filling && !f.ForFill():
		return // The fill has nothing left to delete, and delete is out of the policy again, so retention can do no harm.
	}

	want["retention.ms"] = "-1"
	want["retention.bytes"] = "-1"
	if f.Filling && f.Topic["retention.ms"].Value == "-1" && f.Topic["retention.bytes"].Value == "-1" {
		want["cleanup.policy"] = fillPolicy
	}
}

// together makes a change of a filled topic's policy or retention name both. Two instances that change one each could
// otherwise leave it with delete and a limit.
func (f Facts) together(p Plan, want map[string]string) {
	if !f.Rules.Fills || !f.Source.onlyCompacted() {
		return
	}
	changes := func(key string) bool {
		_, alters := p.Alter[key]
		return alters || slices.Contains(p.Drop, key)
	}
	if changes("retention.ms") || changes("retention.bytes") {
		p.Alter["cleanup.policy"] = want["cleanup.policy"]
	}
	if p.Alter["cleanup.policy"] == fillPolicy {
		p.Alter["retention.ms"] = "-1"
		p.Alter["retention.bytes"] = "-1"
	}
}

// Optional returns the keys without whose change the topic can still be mirrored, in the order in which they are tried.
func (f Facts) Optional() []string {
	implied := f.Implied()
	own, _ := f.Source.Split()
	maps.DeleteFunc(own, func(k, _ string) bool { return !f.Rules.Filter.follows(k) })
	maps.Copy(own, f.Set)
	maps.DeleteFunc(own, func(k, _ string) bool { return f.needs(k) || slices.Contains(implied, k) })
	return append(slices.Sorted(maps.Keys(own)), implied...)
}

// Implied returns those of the optional keys that follow from the source's brokers, its replicas or its tiers.
func (f Facts) Implied() []string {
	return slices.Concat(Inherited(f.Source, f.Rules.Filter), f.tierKeys(), []string{minInSync})
}

// needs reports whether the brokers could change, refuse or wrongly clean mirrored records without a key's change.
func (f Facts) needs(key string) bool {
	switch key {
	case "retention.ms", "retention.bytes":
		// A compacted topic has delete in its policy while it is filled. Unless retention is off then, the brokers delete records that the
		// source keeps. Rules.Fills says that a fill may come, and f.Set shows whether one has changed the policy.
		mayHaveFillPolicy := f.Rules.Fills || f.Set["cleanup.policy"] == fillPolicy
		return f.Source.onlyCompacted() && mayHaveFillPolicy
	case formerBound:
		return !f.Defaults.splitsBound()
	}
	return slices.Contains(overridden(), key)
}

// overridden returns the keys whose values mirroring chooses for itself.
func overridden() []string {
	return []string{
		"cleanup.policy", "compression.type", deadLetters, "max.compaction.lag.ms", "max.message.bytes",
		boundAfter, boundBefore, formerBound, "message.timestamp.type", "min.compaction.lag.ms", "retention.bytes",
	}
}

// restore undoes what mirroring chose, after a failover. It leaves each value alone that somebody has set since.
func (f Facts) restore() Plan {
	p := Plan{Alter: map[string]string{}}
	for _, k := range overridden() {
		have, known := f.Topic[k]
		if !known {
			continue // The destination's brokers have no such config.
		}
		hidden := k == formerBound && have.Value == "" // Kafka 4 doesn't show this value.
		if have.Dynamic && have.Value != f.Set[k] && !hidden {
			continue // The topic's own (Dynamic) value is not the one that Lockstep has set (f.Set), so an operator has chosen it.
		}

		want, wanted := f.afterFailover(k, have)
		inherited, inherits := f.Defaults[k]
		switch {
		case !wanted, inherits && want == inherited:
			// The topic needs no value of its own, because the source has none, or the brokers' default is the same.
			if have.Dynamic {
				p.Drop = append(p.Drop, k)
			}
		case want.Value != have.Value:
			p.Alter[k] = want.Value
		case want.Dynamic && !have.Dynamic:
			p.Alter[k] = want.Value // The value is the same, but the source's topic has it set, and this one only inherits it.
		}
	}
	return p
}

// afterFailover returns what an overridden key should be. It returns false if the source has no such config.
func (f Facts) afterFailover(key string, have Entry) (Entry, bool) {
	src, ok := f.Source[key]
	switch key {
	case "cleanup.policy":
		if src.Value != have.Value && !f.ForFill() {
			// Only a mirrored partition can write its live records again behind dead ones, as compaction needs (H1).
			return have, true
		}
	case "retention.bytes":
		keep := number(src.Value)
		// While mirroring, the limit is the source's plus room for hidden records. A value that can't have come about so stays as it is.
		room := number(have.Value) - number(src.Value)
		switch {
		case !have.Dynamic || room < 0:
			return have, true // The limit is inherited, or is below the source's.
		case room > 0 && keep <= 0:
			return have, true // Mirroring adds room only to a positive limit, so this value has another origin.
		}
		// The room was rounded up by at most a segment. The hidden records go on counting after the failover, so the rest stays.
		room -= max(f.Source.Int("segment.bytes"), 1)
		if room > 0 {
			return Entry{strconv.FormatInt(keep+room, 10), true}, true
		}
	case boundBefore, boundAfter:
		return f.sourceBound(key)
	case formerBound:
		return src, src.Value != "" && !f.Topic.splitsBound()
	}
	return src, ok
}

// Relevant returns the entries of a source topic on which [Facts.Plan] depends.
func Relevant(src Configs) Configs {
	keys := append(overridden(), minInSync)
	for _, g := range governingConfigs(src) {
		keys = append(keys, g.key)
	}
	if src.Tiered() {
		keys = append(keys, tierConfigs()...)
	}
	out := maps.Clone(src)
	maps.DeleteFunc(out, func(k string, e Entry) bool { return !e.Dynamic && !slices.Contains(keys, k) })
	return out
}

// Split returns the values that are set on the topic, and those that it inherits.
func (c Configs) Split() (own, inherited map[string]string) {
	own = map[string]string{}
	inherited = map[string]string{}
	for k, e := range c {
		if e.Dynamic {
			own[k] = e.Value
		} else {
			inherited[k] = e.Value
		}
	}
	return own, inherited
}

// Join is the reverse of [Configs.Split].
func Join(own, inherited map[string]string) Configs {
	c := Configs{}
	for k, v := range inherited {
		c[k] = Entry{Value: v}
	}
	for k, v := range own {
		c[k] = Entry{v, true}
	}
	return c
}

// Returned is for a failback, in which this cluster, the former source, becomes the copy. It lists the configs that the earlier mirror had
// copied from here. have is the topic's configs here, and theirs is what that mirror has set on the other cluster. The listed ones count as
// set by Lockstep, so that they are removed here if somebody has removed them there.
func Returned(have Configs, theirs map[string]string, f ConfigFilter) map[string]string {
	out := map[string]string{}
	for k, v := range theirs {
		switch {
		case have[k] != (Entry{v, true}):
			// The topic here has another value than was copied, or only inherits it.
		case f.follows(k):
			out[k] = v
		case k == minInSync || slices.Contains(tierConfigs(), k):
			// f.follows leaves these keys out, because rules of their own copy them. configs.include and configs.exclude still apply.
			if f.Selects(k) {
				out[k] = v
			}
		}
	}
	return out
}

// HoldKeys returns the keys that any of the [Holds] changes.
func HoldKeys() []string {
	return []string{"max.compaction.lag.ms", "min.cleanable.dirty.ratio", "min.compaction.lag.ms"}
}

// Holds returns the ways to keep the cleaner off a topic, in the order in which they are tried. A dirty ratio of 1 is
// never exceeded, and only max.compaction.lag.ms overrides it. Hosted clusters refuse or ignore the ratio, so the
// second way makes every record too young, whatever its timestamp.
func Holds() []map[string]string {
	forever := strconv.FormatInt(math.MaxInt64, 10)
	return []map[string]string{
		{"max.compaction.lag.ms": forever, "min.cleanable.dirty.ratio": "1"},
		{"max.compaction.lag.ms": forever, "min.compaction.lag.ms": forever},
	}
}

// CleanerOff reports whether one of the [Holds] is in force.
func (c Configs) CleanerOff() bool {
	ratio, _ := strconv.ParseFloat(c["min.cleanable.dirty.ratio"].Value, 64)
	return c.Int("max.compaction.lag.ms") == math.MaxInt64 && (ratio >= 1 || c.Int("min.compaction.lag.ms") == math.MaxInt64)
}

// Purgeable reports whether only DeleteRecords frees a topic's space, and brokers accept it there.
func (c Configs) Purgeable() bool {
	switch {
	case c == nil:
		return false // The configs are unknown.
	case !c.deletes() && c.Compacted():
		return false // Brokers refuse DeleteRecords on a topic that is only compacted.
	}
	return c.Retention() == Retention{Unlimited, Unlimited}
}
