package config

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Reloadable reports whether a change of a key (as [Changes] names it) takes
// effect without a restart.
func Reloadable(key string) bool {
	return key == "log.level" || strings.HasPrefix(key, "limits.") || strings.HasPrefix(key, "mirrors[")
}

// OfMirrors reports whether a change of the key restarts the mirrors.
func OfMirrors(key string) bool {
	switch key {
	case "limits.max_frame_bytes", "limits.mirror_memory":
		return true
	}
	if !strings.HasPrefix(key, "mirrors[") {
		return false
	}
	// A running mirror takes these two keys over without a restart.
	return !strings.HasSuffix(key, "].unclean_leader_election") && !strings.HasSuffix(key, "].max_bytes_per_second")
}

// Take returns next, with the settings that are not [Reloadable] kept from c.
func (c *Config) Take(next *Config) *Config {
	out := *next
	out.Listeners = c.Listeners
	out.Destination = c.Destination
	out.Admin = c.Admin
	out.Instance = c.Instance
	out.Log.Format = c.Log.Format
	out.Clusters = c.Clusters
	out.last = c.last
	out.oneWay = c.oneWay
	out.UsersFile = c.UsersFile
	switch {
	case reshaped(c, next):
		out.Mirrors = c.Mirrors // the fronts belong to them
	case c.Named():
		out.Mirrors = slices.Clone(next.Mirrors)
		out.Mirrors[0].Source = c.Mirrors[0].Source // it is one of the clusters
	}
	return &out
}

// reshaped reports whether two configurations differ in how their clusters are set up. A reload can't apply that, so the running
// mirrors then stay as they are until a restart.
func reshaped(a, b *Config) bool {
	switch {
	case a.Paired() != b.Paired():
		// Only one of them is paired: it mirrors back after a switch, and so has a ledger on both clusters.
		return true
	case a.Named() != b.Named():
		// Only one of them gives its two clusters names, such as primary and standby.
		return true
	}
	// A configuration with named clusters has exactly one mirror. The running fronts refer to it by name, so a reload can't rename
	// it.
	return a.Named() && a.Mirrors[0].Name != b.Mirrors[0].Name
}

// Changes returns the keys in which two configurations differ, in the order of the reference. It identifies mirrors by
// name, as in mirrors[dc1].acks. An added or removed mirror yields the single key mirrors[dc1].
func Changes(a, b *Config) []string {
	var keys []string
	if reshaped(a, b) {
		return []string{"clusters"}
	}
	a = a.withoutDerived()
	b = b.withoutDerived()
	differ(reflect.ValueOf(*a), reflect.ValueOf(*b), "", &keys)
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
			differ(reflect.ValueOf(*m), reflect.ValueOf(*n), key+".", &keys)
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

func differ(a, b reflect.Value, prefix string, keys *[]string) {
	t := a.Type()
	for i := range t.NumField() {
		f := t.Field(i)
		if !f.IsExported() || f.Type == reflect.TypeFor[[]Mirror]() {
			continue
		}
		key := prefix + f.Tag.Get("yaml")
		switch {
		case f.Type.Kind() == reflect.Struct && f.Type != reflect.TypeFor[PortRange]():
			differ(a.Field(i), b.Field(i), key+".", keys)
		case isCollection(f.Type) && a.Field(i).Len() == 0 && b.Field(i).Len() == 0:
			// A nil slice or map is as good as an empty one, although DeepEqual tells them apart.
		case !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()):
			*keys = append(*keys, key)
		}
	}
}

// isCollection reports whether t is a slice or a map.
func isCollection(t reflect.Type) bool { return t.Kind() == reflect.Slice || t.Kind() == reflect.Map }

// Fingerprint returns, by key, a short digest of each setting that affects the mirror's result on the destination.
// These must be equal on all instances of one destination, while file paths and credentials may differ.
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
	// Defaults are left out, so that releases without these keys compare as equal.
	if m.Topics.SourceIDs == SourceIDsAll {
		out["topics.source_ids"] = string(SourceIDsAll)
	}
	if m.SameOffsets.Enabled {
		sum := sha256.Sum256(fmt.Append(nil, m.SameOffsets))
		out["same_offsets"] = hex.EncodeToString(sum[:4])
	}
	if z := m.ZeroLoss; len(z.Covered()) > 0 {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %s %t", z.Covered(), z.WithoutStandby, z.Transactions))
		out["zero_loss"] = hex.EncodeToString(sum[:4])
	}
	if m.Topics.BeginAt.Late() {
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
	if m.Topics.OnExclude == OnExcludeHold {
		out["topics.on_exclude"] = string(OnExcludeHold)
	}
	return out
}
