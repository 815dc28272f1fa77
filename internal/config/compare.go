package config

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Reloadable reports whether a change of a configuration key takes effect without a restart of the process. The key is given in the form
// that [Changes] returns.
func Reloadable(key string) bool {
	return key == "log.level" || strings.HasPrefix(key, "limits.") || strings.HasPrefix(key, "mirrors[")
}

// RestartsMirrors reports whether a change of the key restarts the mirrors.
func RestartsMirrors(key string) bool {
	switch key {
	case "limits.max_frame_bytes", "limits.mirror_memory":
		return true
	}
	if !strings.HasPrefix(key, "mirrors[") {
		return false
	}
	// A running mirror applies a change of these two keys without a restart.
	return !strings.HasSuffix(key, "].unclean_leader_election") && !strings.HasSuffix(key, "].max_bytes_per_second")
}

// WithReloadable returns the configuration that is in force after a reload. The settings that are [Reloadable] come from next, and all
// other settings come from c.
func (c *Config) WithReloadable(next *Config) *Config {
	out := *next
	out.Listeners = c.Listeners
	out.Destination = c.Destination
	out.Admin = c.Admin
	out.Instance = c.Instance
	out.Log.Format = c.Log.Format
	out.Clusters = c.Clusters
	out.soleCluster = c.soleCluster
	out.oneWayNames = c.oneWayNames
	out.UsersFile = c.UsersFile
	switch {
	case clusterSetupDiffers(c, next):
		out.Mirrors = c.Mirrors // The running fronts refer to the old mirrors.
	case c.HasClusterNames():
		out.Mirrors = slices.Clone(next.Mirrors)
		// The mirror's source is derived from the key clusters, which a reload can't change.
		out.Mirrors[0].Source = c.Mirrors[0].Source
	}
	return &out
}

// clusterSetupDiffers reports whether two configurations differ in how their clusters are set up. A reload can't apply such a change, so
// the running mirrors keep their configuration until a restart.
func clusterSetupDiffers(a, b *Config) bool {
	switch {
	case a.TwoWay() != b.TwoWay():
		// Only one of the two configurations mirrors in both directions, and so has a ledger on both clusters.
		return true
	case a.HasClusterNames() != b.HasClusterNames():
		// Only one of the two configurations gives its clusters names, such as primary and standby.
		return true
	}
	// A configuration with named clusters has exactly one mirror. The running fronts refer to that mirror by name, so a reload can't rename
	// the mirror.
	return a.HasClusterNames() && a.Mirrors[0].Name != b.Mirrors[0].Name
}

// Changes returns the keys in which two configurations differ, in the order of docs/reference/config.md. It identifies mirrors by name, as
// in mirrors[dc1].acks. An added or removed mirror yields the single key mirrors[dc1].
func Changes(a, b *Config) []string {
	var keys []string
	if clusterSetupDiffers(a, b) {
		return []string{"clusters"}
	}
	a = a.withoutDerived()
	b = b.withoutDerived()
	appendChangedKeys(reflect.ValueOf(*a), reflect.ValueOf(*b), "", &keys)
	in := func(c *Config, name string) *Mirror {
		for i := range c.Mirrors {
			if c.Mirrors[i].Name == name {
				return &c.Mirrors[i]
			}
		}
		return nil
	}
	for i := range a.Mirrors {
		m := &a.Mirrors[i]
		key := "mirrors[" + a.Mirrors[i].Name + "]"
		if n := in(b, m.Name); n != nil {
			appendChangedKeys(reflect.ValueOf(*m), reflect.ValueOf(*n), key+".", &keys)
		} else {
			keys = append(keys, key)
		}
	}
	for i := range b.Mirrors {
		if in(a, b.Mirrors[i].Name) == nil {
			keys = append(keys, "mirrors["+b.Mirrors[i].Name+"]")
		}
	}
	return keys
}

func appendChangedKeys(a, b reflect.Value, prefix string, keys *[]string) {
	t := a.Type()
	for i := range t.NumField() {
		f := t.Field(i)
		if !f.IsExported() || f.Type == reflect.TypeFor[[]Mirror]() {
			continue
		}
		key := prefix + f.Tag.Get("yaml")
		switch {
		case f.Type.Kind() == reflect.Struct && f.Type != reflect.TypeFor[PortRange]():
			appendChangedKeys(a.Field(i), b.Field(i), key+".", keys)
		case isCollection(f.Type) && a.Field(i).Len() == 0 && b.Field(i).Len() == 0:
			// A nil slice or map counts as equal to an empty one, although DeepEqual treats them as different.
		case !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()):
			*keys = append(*keys, key)
		}
	}
}

// isCollection reports whether t is a slice or a map.
func isCollection(t reflect.Type) bool { return t.Kind() == reflect.Slice || t.Kind() == reflect.Map }

// Fingerprint returns, by key, a short digest of each setting that affects what the mirror writes to the destination. All instances of one
// destination must have the same digests. File paths and credentials may differ between instances, and are not included.
func (m *Mirror) Fingerprint() map[string]string {
	bootstrap := slices.Sorted(slices.Values(m.Source.Bootstrap))
	out := map[string]string{}
	for key, v := range map[string]any{
		"source.bootstrap":        bootstrap,
		"topics.include":          m.Topics.Include,
		"topics.exclude":          m.Topics.Exclude,
		"configs.include":         m.Configs.Include,
		"configs.exclude":         m.Configs.Exclude,
		"acls":                    m.ACLs,
		"groups.enabled":          m.Groups.Enabled,
		"groups.include":          m.Groups.Include,
		"groups.exclude":          m.Groups.Exclude,
		"replication_factor":      m.ReplicationFactor,
		"acks":                    m.Acks,
		"min_compaction_lag":      m.MinCompactionLag,
		"unclean_leader_election": m.UncleanLeaderElection,
		"bump_step":               m.BumpStep,
	} {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q", fmt.Sprint(v)))
		out[key] = hex.EncodeToString(sum[:4])
	}
	// The following keys are included only if they differ from their defaults. So an older release that doesn't have these keys computes
	// the same fingerprint.
	if m.Topics.SourceIDs == SourceIDsAll {
		out["topics.source_ids"] = string(SourceIDsAll)
	}
	if m.SameOffsets.Enabled {
		sum := sha256.Sum256(fmt.Append(nil, m.SameOffsets))
		out["same_offsets"] = hex.EncodeToString(sum[:4])
	}
	if z := m.ZeroLoss; len(z.ProtectedTopics()) > 0 {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %s %t", z.ProtectedTopics(), z.WithoutStandby, z.Transactions))
		out["zero_loss"] = hex.EncodeToString(sum[:4])
	}
	if m.Topics.BeginAt.SkipsRecords() {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q", m.Topics.BeginFor))
		out["topics.begin_at"] = string(m.Topics.BeginAt)
		out["topics.begin_for"] = hex.EncodeToString(sum[:4])
	}
	if m.CopyQuotas == CopyQuotasAlways || m.CopyQuotas == CopyQuotasNever {
		out["copy_quotas"] = string(m.CopyQuotas)
	}
	if s, err := m.Selection(); err == nil && s.Digest() != "" {
		out["waves"] = s.Digest()
	}
	if m.Topics.DeleteAfter > 0 {
		out["topics.delete_after"] = m.Topics.DeleteAfter.Std().String()
	}
	if m.Topics.UndoFor > 0 {
		out["topics.undo_for"] = m.Topics.UndoFor.Std().String()
	}
	if m.Topics.OnExclude == OnExcludeHold {
		out["topics.on_exclude"] = string(OnExcludeHold)
	}
	return out
}
