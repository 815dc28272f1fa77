package topicrules

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// A tiered topic (KIP-405) may be far larger than the brokers' disks, so its copy is tiered too if the destination allows it.

// RemoteStorage is the key that makes a topic tiered.
const RemoteStorage = confignote.RemoteStorage

// tierConfigs returns the keys that follow on a tiered topic. Brokers check the others against the last, so it is tried
// last. The keys by which tiering is ended never follow, because the copy may need it for longer.
func tierConfigs() []string {
	return []string{"local.retention.bytes", "local.retention.ms", "remote.copy.lag.bytes", "remote.copy.lag.ms", RemoteStorage}
}

// Tiered reports whether the topic keeps records in remote storage.
func (c Configs) Tiered() bool { return c[RemoteStorage].Value == "true" }

func (f Facts) tiers() bool { return f.Source.Tiered() && f.Rules.Filter.Selects(RemoteStorage) }

// tierKeys returns those of the tierConfigs that both clusters know, and that configs.include and configs.exclude let be copied. The
// destination would refuse a key that it doesn't know. f.Defaults has the configs of another topic there, and so all its keys.
func (f Facts) tierKeys() (keys []string) {
	if !f.tiers() || len(f.Untiered()) > 0 {
		return nil
	}
	for _, k := range tierConfigs() {
		_, listed := f.Defaults[k]
		knownHere := listed || len(f.Defaults) == 0 // If the destination's defaults are unknown, it may know any key.
		if knownHere && f.Source[k].Value != "" && f.Rules.Filter.Selects(k) {
			keys = append(keys, k)
		}
	}
	return keys
}

// tier adds the values that are in force on the source. One that the source only inherits yields to the operator's.
//
// Tiering is never taken back, so the keys leave set when the source isn't tiered. Switching it off would delete the
// remote records, and on the way back from a cluster without tiered storage the former source still needs it.
func (f Facts) tier(want, set map[string]string) {
	for _, k := range tierConfigs() {
		if k == RemoteStorage || !f.tiers() {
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
	// Brokers refuse a retention below the local one. So if the wanted retention is below the copy's local one, that is reset too.
	for _, whole := range []string{"retention.bytes", "retention.ms"} {
		local := f.Topic["local."+whole].Value
		_, follows := want["local."+whole]
		switch {
		case follows:
			// The source's local retention is copied too, and that fits the source's retention.
		case !f.Topic.Tiered() || local == "" || local == sameAsWhole:
			// The topic has no local retention of its own.
		case limit(want[whole]) < limit(local):
			want["local."+whole] = sameAsWhole
		}
	}
}

// sameAsWhole is the local retention that equals the topic's.
const sameAsWhole = "-2"

// Untiered warns of a tiered topic whose destination doesn't even know the key, as before Kafka 3.6.
func (f Facts) Untiered() []string {
	if _, known := f.Defaults[RemoteStorage]; known || len(f.Defaults) == 0 || !f.tiers() {
		return nil
	}
	return []string{"the destination has no tiered storage, so " + Without(RemoteStorage)}
}

// Without says what follows if the destination refuses one of the [Facts.Optional] keys.
func Without(key string) string {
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
