package topicrules

import (
	"maps"
	"math"
	"slices"
	"strconv"
)

// Facts is the input from which [Facts.Plan] computes a destination topic's configs: the topic's configs on both clusters, the mirror's
// settings, and the state of the copy.
type Facts struct {
	Source Configs
	Destination
	Rules    Rules
	Replicas Replicas
	// HiddenBytes is added to retention.bytes to make room for hidden records, and is rounded up to whole segments. Brokers count hidden
	// records towards the limit, and would otherwise delete visible records too early (M6).
	HiddenBytes int64
	// CleanerPaused is true while Lockstep has turned the topic's log cleaner off to rewrite a partition's records. The plan then leaves
	// the [CleanerPauseKeys] unchanged, because the code that mirrors the partition restores them.
	CleanerPaused bool
	// Filling is true while a partition still has to delete the empty records of its fill.
	Filling bool
	// FailedOver is true if nothing is mirrored into the topic any more. Rules, Replicas and HiddenBytes are then ignored. They come from
	// the mirror's configuration or from the source, and a failover must work even if both are gone.
	FailedOver bool
}

// Plan returns the config changes that the topic needs. A mirrored topic gets the source's configs, except those that would make the
// brokers change or refuse the source's batches. After a failover, the topic gets the source's values for those configs too.
func (f Facts) Plan() Plan {
	if f.FailedOver {
		return f.restore()
	}
	want := Wanted(f.Source, f.Defaults, f.Rules)
	if keep := number(want["retention.bytes"]); keep > 0 {
		want["retention.bytes"] = strconv.FormatInt(keep+f.HiddenBytes, 10)
	}
	f.OmitRedundant(want, f.Source)
	f.allowFill(want)
	if n := f.minInSync(); n > 0 {
		want[minInSync] = strconv.FormatInt(n, 10)
	}
	set := map[string]string{}
	maps.Copy(set, f.Set)
	f.replaceLegacyBound(want, set)
	f.addTierConfigs(want, set)
	if f.CleanerPaused {
		for _, k := range CleanerPauseKeys() {
			delete(want, k)
			delete(set, k)
		}
	}
	p := PlanChanges(f.Topic, want, set)
	// p.Set is stored in the ledger, and lists the configs that Lockstep deletes once they are no longer wanted. It must not list
	// remote.storage.enable, because an earlier Lockstep release that read the list would try to delete that config.
	delete(p.Set, RemoteStorage)
	f.couplePolicyAndRetention(p, want)
	for _, k := range CleanerPauseKeys() {
		if v, ours := f.Set[k]; ours && f.CleanerPaused {
			p.Set[k] = v
		}
	}
	return p
}

// fillPolicy is the cleanup.policy under which a compacted topic accepts DeleteRecords.
const fillPolicy = "delete,compact"

// HasFillPolicy reports whether Lockstep has added delete to a compacted topic's cleanup policy, so that a fill can remove its empty
// records with DeleteRecords.
func (f Facts) HasFillPolicy() bool {
	if !f.Source.onlyCompacted() {
		return false // Only a topic whose policy lacks delete needs a different policy for its fill.
	}
	// The topic must have fillPolicy now (f.Topic). Lockstep must also have set that value itself (f.Set), because somebody else could have
	// chosen the same policy.
	return f.Set["cleanup.policy"] == fillPolicy && f.Topic["cleanup.policy"].Value == fillPolicy
}

// onlyCompacted reports whether the cleanup policy is compact without delete. Brokers refuse DeleteRecords on such a topic.
func (c Configs) onlyCompacted() bool { return c.Compacted() && !c.deletes() }

// allowFill adds "delete" to the cleanup policy of a compacted topic during a fill, so that the fill can remove its empty records. That
// policy also turns retention on for the whole topic, including the partitions that already have mirrored records. So one config change
// first makes retention unlimited, and a later change adds "delete". After the fill, the two changes are undone in reverse order.
func (f Facts) allowFill(want map[string]string) {
	switch {
	case !f.Source.onlyCompacted():
		return // The topic already accepts DeleteRecords.
	case !f.Filling && !f.HasFillPolicy():
		return // The fill is finished and the policy no longer contains delete, so retention can do no harm.
	}

	want["retention.ms"] = "-1"
	want["retention.bytes"] = "-1"
	if f.Filling && f.Topic["retention.ms"].Value == "-1" && f.Topic["retention.bytes"].Value == "-1" {
		want["cleanup.policy"] = fillPolicy
	}
}

// couplePolicyAndRetention makes p set a compacted topic's cleanup policy and retention together, if the mirror fills new partitions.
//
// During a fill, Lockstep makes retention unlimited and adds "delete" to the policy. Afterwards it undoes both. If the two were set
// separately, one instance could add "delete" while another instance restores the retention limit. The brokers would then delete records.
func (f Facts) couplePolicyAndRetention(p Plan, want map[string]string) {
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

// Optional returns the keys of the configs without which the topic can still be mirrored. If the destination refuses a change of several
// configs, Lockstep changes the optional ones one by one, in the order of this list.
func (f Facts) Optional() []string {
	implied := f.Implied()
	own, _ := f.Source.Split()
	maps.DeleteFunc(own, func(k, _ string) bool { return !f.Rules.Filter.isCopied(k) })
	maps.Copy(own, f.Set)
	maps.DeleteFunc(own, func(k, _ string) bool { return f.isRequired(k) || slices.Contains(implied, k) })
	return append(slices.Sorted(maps.Keys(own)), implied...)
}

// Implied returns the keys of the configs that Lockstep may set on the copy although nobody has set them on the source's topic. These are
// the limits that the source's topic inherits from its brokers, the configs of tiered storage, and min.insync.replicas. All of them are
// [Facts.Optional].
func (f Facts) Implied() []string {
	return slices.Concat(Inherited(f.Source, f.Rules.Filter), f.tierKeys(), []string{minInSync})
}

// isRequired reports whether a key must be changed, because the brokers could otherwise alter, refuse or wrongly delete mirrored records.
func (f Facts) isRequired(key string) bool {
	switch key {
	case "retention.ms", "retention.bytes":
		// A fill must delete its empty records, so Lockstep adds "delete" to a compacted topic's cleanup policy. Retention must then be
		// off, or the brokers would delete records that the source keeps. This applies if a fill may come, or has already changed the
		// policy.
		mayHaveFillPolicy := f.Rules.Fills || f.Set["cleanup.policy"] == fillPolicy
		return f.Source.onlyCompacted() && mayHaveFillPolicy
	case legacyBound:
		return !f.Defaults.hasSplitBounds()
	}
	return slices.Contains(overridden(), key)
}

// overridden returns the config keys that Lockstep overrides while it mirrors a topic.
func overridden() []string {
	return []string{
		"cleanup.policy", "compression.type", deadLetterKey, "max.compaction.lag.ms", "max.message.bytes",
		boundAfter, boundBefore, legacyBound, "message.timestamp.type", "min.compaction.lag.ms", "retention.bytes",
	}
}

// restore returns the changes that undo Lockstep's overrides after a failover. A value that somebody else has set in the meantime stays
// unchanged.
func (f Facts) restore() Plan {
	p := Plan{Alter: map[string]string{}}
	for _, k := range overridden() {
		have, known := f.Topic[k]
		if !known {
			continue // The destination's brokers have no such config.
		}
		hidden := k == legacyBound && have.Value == "" // Kafka 4 doesn't show this value.
		if have.Dynamic && have.Value != f.Set[k] && !hidden {
			continue // The value is set on the topic but differs from the value that Lockstep set, so an operator has chosen it.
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
			// The values are equal, but the source sets the value on the topic, while the destination's topic only inherits it.
			p.Alter[k] = want.Value
		}
	}
	return p
}

// afterFailover returns the value that a topic config should have after a failover. key is one of the configs that Lockstep overrides while
// it mirrors. afterFailover returns false if the source has no such config.
func (f Facts) afterFailover(key string, have Entry) (Entry, bool) {
	src, ok := f.Source[key]
	switch key {
	case "cleanup.policy":
		if src.Value != have.Value && !f.HasFillPolicy() {
			// The source's policy differs from the copy's, and is not applied, because it might turn compaction on. Compaction could keep a
			// hidden record in place of a visible record with the same key. Lockstep prevents that by rewriting the visible record, but can
			// do so only while it mirrors the partition (H1).
			return have, true
		}
	case "retention.bytes":
		keep := number(src.Value)
		// During mirroring, Lockstep sets the limit to the source's limit plus room for hidden records. The next cases leave the limit
		// unchanged if Lockstep can't have computed it that way.
		room := number(have.Value) - number(src.Value)
		switch {
		case !have.Dynamic || room < 0:
			return have, true // The limit is inherited, or is below the source's.
		case room > 0 && keep <= 0:
			return have, true // Lockstep adds room only to a positive limit, so somebody else has set this value.
		}
		// Hidden records still count towards the limit after the failover, so most of the room stays. But the room was rounded up to whole
		// segments, and can be up to one segment too large. So one segment is subtracted.
		room -= max(f.Source.Int("segment.bytes"), 1)
		if room > 0 {
			return Entry{strconv.FormatInt(keep+room, 10), true}, true
		}
	case boundBefore, boundAfter:
		return f.sourceBound(key)
	case legacyBound:
		return src, src.Value != "" && !f.Topic.hasSplitBounds()
	}
	return src, ok
}

// Relevant returns those configs of a source topic on which [Facts.Plan] depends.
func Relevant(src Configs) Configs {
	keys := append(overridden(), minInSync)
	for _, g := range limitConfigs(src) {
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

// AdoptedAtFailback returns the configs that Lockstep takes charge of when a failback turns this cluster, the former source, into the copy.
// These are the configs that were copied from this cluster before the failover. They are treated as set by Lockstep. So if somebody has
// removed one of them on the other cluster, Lockstep removes it on this cluster too.
//
// have is the topic's configs on this cluster. theirs has the values that Lockstep set on the other cluster before the failover.
func AdoptedAtFailback(have Configs, theirs map[string]string, f ConfigFilter) map[string]string {
	out := map[string]string{}
	for k, v := range theirs {
		switch {
		case have[k] != (Entry{v, true}):
			// The topic on this cluster has a different value from the one that was copied, or only inherits the value.
		case f.isCopied(k):
			out[k] = v
		case k == minInSync || slices.Contains(tierConfigs(), k):
			// f.isCopied is false for these keys, because separate rules copy them. configs.include and configs.exclude still apply.
			if f.Selects(k) {
				out[k] = v
			}
		}
	}
	return out
}

// CleanerPauseKeys returns all keys that occur in [CleanerPauseConfigs].
func CleanerPauseKeys() []string {
	return []string{"max.compaction.lag.ms", "min.cleanable.dirty.ratio", "min.compaction.lag.ms"}
}

// CleanerPauseConfigs returns the alternative sets of configs that keep the log cleaner from compacting a topic, in the order in which they
// are tried.
//
// The first set uses a dirty ratio of 1, which a log never exceeds. It also disables max.compaction.lag.ms, the only config that overrides
// the ratio. Hosted clusters refuse or ignore the ratio. So the second set makes every record too young for compaction, whatever its
// timestamp.
func CleanerPauseConfigs() []map[string]string {
	forever := strconv.FormatInt(math.MaxInt64, 10)
	return []map[string]string{
		{"max.compaction.lag.ms": forever, "min.cleanable.dirty.ratio": "1"},
		{"max.compaction.lag.ms": forever, "min.compaction.lag.ms": forever},
	}
}

// CleanerOff reports whether one of the [CleanerPauseConfigs] is in force.
func (c Configs) CleanerOff() bool {
	ratio, _ := strconv.ParseFloat(c["min.cleanable.dirty.ratio"].Value, 64)
	return c.Int("max.compaction.lag.ms") == math.MaxInt64 && (ratio >= 1 || c.Int("min.compaction.lag.ms") == math.MaxInt64)
}

// Purgeable reports whether a topic has unlimited retention and accepts DeleteRecords. Only DeleteRecords frees the space of such a topic.
func (c Configs) Purgeable() bool {
	switch {
	case c == nil:
		return false // The configs are unknown.
	case !c.deletes() && c.Compacted():
		return false // Brokers refuse DeleteRecords on a topic that is only compacted.
	}
	return c.Retention() == Retention{Unlimited, Unlimited}
}
