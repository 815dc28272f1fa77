package topicrules

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// A tiered topic (KIP-405) may be far larger than the brokers' disks, so its copy is tiered too if the destination allows it.

// RemoteStorage is the key that makes a topic tiered.
const RemoteStorage = confignote.RemoteStorage

// tierConfigs returns the names of the tiered-storage configs that are copied from a tiered topic. If Lockstep has to set them one by one,
// it follows this order. remote.storage.enable comes last, because brokers validate the other configs against it. The configs that turn
// tiering off are never copied, because the copy may need tiering for longer than the source.
func tierConfigs() []string {
	return []string{"local.retention.bytes", "local.retention.ms", "remote.copy.lag.bytes", "remote.copy.lag.ms", RemoteStorage}
}

// Tiered reports whether the topic keeps records in remote storage.
func (c Configs) Tiered() bool { return c[RemoteStorage].Value == "true" }

func (f Facts) copiesTiering() bool {
	return f.Source.Tiered() && f.Rules.Filter.Selects(RemoteStorage)
}

// tierKeys returns the names of the tiered-storage configs to copy. Both clusters must support a config, because the destination would
// refuse an unknown one. configs.include and configs.exclude must select the config too. The destination supports the configs that occur in
// f.Defaults.
func (f Facts) tierKeys() (keys []string) {
	if !f.copiesTiering() || len(f.TieringWarnings()) > 0 {
		return nil
	}
	for _, k := range tierConfigs() {
		_, listed := f.Defaults[k]
		// If the destination's defaults are unknown, every key is assumed to be supported.
		supported := listed || len(f.Defaults) == 0
		if supported && f.Source[k].Value != "" && f.Rules.Filter.Selects(k) {
			keys = append(keys, k)
		}
	}
	return keys
}

// addTierConfigs adds the source's tiered-storage configs to want. An operator's value on the copy takes precedence over a default of the
// source's brokers.
//
// addTierConfigs also makes sure that Lockstep never turns tiering off, which would delete the remote records. For example, a tiered topic
// must stay tiered during a failback from a cluster without tiered storage. Lockstep deletes an unwanted config only if the map set
// contains it. So if the source isn't tiered, the tiered-storage configs are removed from that map.
func (f Facts) addTierConfigs(want, set map[string]string) {
	for _, k := range tierConfigs() {
		if k == RemoteStorage || !f.copiesTiering() {
			delete(set, k)
		}
	}
	for _, k := range f.tierKeys() {
		src, have := f.Source[k], f.Topic[k]
		switch {
		case src.Dynamic || k == RemoteStorage:
		case have.Dynamic && have.Value != f.Set[k], f.Defaults[k] == src:
			continue
		}
		want[k] = src.Value
	}
	// Brokers refuse a total retention that is below the local retention. So if the wanted retention is below the copy's local retention,
	// the local retention is reset.
	for _, total := range []string{"retention.bytes", "retention.ms"} {
		local := f.Topic["local."+total].Value
		_, copied := want["local."+total]
		switch {
		case copied:
			// The source's local retention is copied too, and that fits the source's retention.
		case !f.Topic.Tiered() || local == "" || local == sameAsTotalRetention:
			// The topic has no local retention of its own.
		case parseLimit(want[total]) < parseLimit(local):
			want["local."+total] = sameAsTotalRetention
		}
	}
}

// sameAsTotalRetention is the value of local.retention.ms or local.retention.bytes that means "the same as the topic's total retention".
const sameAsTotalRetention = "-2"

// TieringWarnings returns a warning if the source's topic is tiered but the destination doesn't support remote.storage.enable at all, as
// before Kafka 3.6.
func (f Facts) TieringWarnings() []string {
	if _, known := f.Defaults[RemoteStorage]; known || len(f.Defaults) == 0 || !f.copiesTiering() {
		return nil
	}
	return []string{"the destination has no tiered storage, so " + RefusalEffect(RemoteStorage)}
}

// RefusalEffect describes, for a warning, what happens if the destination refuses one of the [Facts.Optional] keys.
func RefusalEffect(key string) string {
	switch {
	case key == RemoteStorage:
		return "all that the topic has in remote storage lands on the brokers' disks (list " +
			RemoteStorage + " in configs.exclude if they have room)"
	case slices.Contains(tierConfigs(), key):
		return "the brokers' disks may hold more of the topic"
	case key == minInSync || strings.Contains(key, "retention."):
		return "the destination may keep less"
	}
	return "the copy goes on without it"
}
