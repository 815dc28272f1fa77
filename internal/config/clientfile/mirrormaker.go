package clientfile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// Flow is one replication flow of a MirrorMaker 2 configuration (such as A->B), translated into Lockstep's settings for the two clusters
// and for a mirror between them.
type Flow struct {
	Source, Destination *Cluster
	// Mirror has the mirror's name and its selection of topics, groups and configs. Mirror.Source is not set.
	Mirror config.Mirror
	// NoACLs says that the user has chosen not to copy ACLs.
	NoACLs bool
	// BothWays says that the file also enables the opposite flow.
	BothWays bool
	// Warnings describe the settings that are not translated, or that behave differently in Lockstep. Source and Destination have further
	// warnings.
	Warnings []string
}

func isMirrorMakerFile(s settings) bool { return s["clusters"] != nil || isConnectorFile(s) }

// isConnectorFile reports whether the settings belong to a MirrorMaker connector of Kafka Connect, rather than to a dedicated MirrorMaker.
// A connector's settings may contain the key clusters too, which Connect ignores.
func isConnectorFile(s settings) bool {
	ownAddress := func(alias string) bool { return s[alias+".bootstrap.servers"] != nil }
	switch {
	case s["source.cluster.bootstrap.servers"] == nil:
		// Every connector has this key, for the brokers of its source.
		return false
	case s["connector.class"] != nil:
		// Only a connector has the key connector.class.
		return true
	case s["clusters"] == nil:
		// The file of a dedicated MirrorMaker would have the key clusters.
		return true
	}
	// The file is for a dedicated MirrorMaker only if some alias in the key clusters has a key ALIAS.bootstrap.servers.
	return !slices.ContainsFunc(list(s["clusters"].value), ownAddress)
}

// ReadMirrorMaker translates one replication flow from the properties file of connect-mirror-maker.sh, or from the settings of a
// MirrorSourceConnector. The cluster aliases source and target choose among several flows, and may be empty.
func ReadMirrorMaker(path, source, target string) (*Flow, error) {
	s, err := load(path)
	if err != nil {
		return nil, err
	}
	return translateFlow(s, path, source, target)
}

func translateFlow(s settings, path, source, target string) (f *Flow, err error) {
	f = &Flow{Mirror: config.NewMirror()}
	var from, to, own settings
	switch {
	case isConnectorFile(s):
		source, target, err = f.connectorAliases(s, path, source, target)
		if err != nil {
			return nil, err
		}
		from = s.under("source.cluster.", "consumer.", "source.consumer.")
		to = s.under("target.cluster.")
		own = s
	case s["clusters"] != nil:
		source, target, err = f.chooseAliases(s, source, target)
		if err != nil {
			return nil, err
		}
		flow := source + "->" + target + "."
		from = s.under("", source+".", source+".consumer.", flow+"source.cluster.")
		to = s.under("", target+".", target+".producer.", flow+"target.cluster.")
		own = s.under("", flow)
	default:
		return nil, fmt.Errorf("%s has neither clusters nor source.cluster.bootstrap.servers, so it is no file of MirrorMaker 2: "+
			"give a client's file with --source or --destination", path)
	}
	f.Source, err = translate(newSettingsReader(from, s))
	if err != nil {
		return nil, fmt.Errorf("cluster %s: %w", source, err)
	}
	f.Destination, err = translate(newSettingsReader(to, s))
	if err != nil {
		return nil, fmt.Errorf("cluster %s: %w", target, err)
	}
	r := newSettingsReader(own, s)
	aliases := []string{source, target}
	if p := s.find("clusters"); p != nil {
		aliases = append(aliases, list(p.value)...)
	}
	f.translateSelection(r, source, target, aliases)
	if r.err != nil {
		return nil, r.err
	}
	// The file may set a key for all clusters or flows, and override that key for the chosen flow. The overridden key is marked as used, so
	// that it causes no warning.
	for key, p := range s {
		p.used = p.used || slices.ContainsFunc([]settings{from, to, own}, func(v settings) bool { return v[key] != nil && v[key].used })
	}
	f.Warnings = append(f.Warnings, s.untranslatedWarning()...)
	return f, nil
}

func (f *Flow) warn(format string, args ...any) {
	f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...))
}

// connectorAliases returns the aliases of the source and target clusters in a connector's settings. The arguments source and target are the
// aliases that the user has asked for, and may be empty. A connector copies in only one direction between two clusters, so it is an error
// if the user has asked for other aliases.
func (f *Flow) connectorAliases(s settings, path, source, target string) (_, _ string, _ error) {
	r := newSettingsReader(s, s)
	from := cmp.Or(r.get("source.cluster.alias"), "source")
	to := cmp.Or(r.get("target.cluster.alias"), "target")
	if r.err == nil && (cmp.Or(source, from) != from || cmp.Or(target, to) != to) {
		return "", "", fmt.Errorf("%s is a connector from %q to %q, and has no other flow: leave --source and --destination out",
			path, from, to)
	}
	s.find("name")
	if class := r.get("connector.class"); class != "" && !strings.Contains(class, "MirrorSource") {
		f.warn("%s is a %q, which copies no topic. Give the file of the MirrorSourceConnector, or check the selection before you start",
			path, class)
	}
	return from, to, r.err
}

// maxClusters limits the number of clusters in a MirrorMaker file, because the search for a flow tries every pair of clusters.
const maxClusters = 100

// chooseAliases chooses one replication flow, such as A->B, from the file of a dedicated MirrorMaker. It returns the aliases of the flow's
// two clusters. The arguments source and target are the aliases that the user has asked for, and may be empty. Exactly one flow must match
// them.
//
// The keys of all other flows and clusters are kept out of the warning about untranslated settings.
func (f *Flow) chooseAliases(s settings, source, target string) (_, _ string, _ error) {
	clusters := s.find("clusters")
	aliases := slices.Compact(slices.Sorted(slices.Values(list(clusters.value))))
	if len(aliases) < 2 {
		return "", "", clusters.errorf("it must name at least two clusters, as in clusters = A, B")
	}
	if len(aliases) > maxClusters {
		return "", "", clusters.errorf("it names more than %d clusters", maxClusters)
	}
	for _, alias := range []string{source, target} {
		if alias != "" && !slices.Contains(aliases, alias) {
			return "", "", clusters.errorf("it has no alias %q, only %s", alias, strings.Join(aliases, ", "))
		}
	}
	var enabled []string
	var fitting [][2]string
	for _, a := range aliases {
		for _, b := range aliases {
			p := s.find(a + "->" + b + ".enabled")
			on := a != b && p != nil && strings.EqualFold(p.value, "true")
			if on {
				enabled = append(enabled, a+"->"+b)
			}
			// source and target are the aliases that the user has given, and an empty one matches any cluster. A user who gives both
			// gets that flow even if the file doesn't enable it.
			enabledAndFits := on && cmp.Or(source, a) == a && cmp.Or(target, b) == b
			namedInFull := a != b && source == a && target == b
			if enabledAndFits || namedInFull {
				fitting = append(fitting, [2]string{a, b})
			}
		}
	}
	if len(fitting) == 0 && len(enabled) == 0 {
		return "", "", clusters.errorf("no flow between %.40q is enabled: choose one with --source ALIAS --destination ALIAS", aliases)
	}
	if len(fitting) != 1 {
		from, to, _ := strings.Cut(enabled[0], "->")
		if len(fitting) > 0 {
			from, to = fitting[0][0], fitting[0][1]
		}
		return "", "", fmt.Errorf("%s enables %s: choose the flow from the cluster that has the clients now, as with --source %q --destination %q",
			clusters.file, strings.Join(enabled, ", "), from, to)
	}
	source, target = fitting[0][0], fitting[0][1]
	chosen := source + "->" + target
	if !slices.Contains(enabled, chosen) {
		f.warn("The flow %s is carried over, although the file doesn't enable it", chosen)
	}
	if others := slices.DeleteFunc(enabled, func(flow string) bool { return flow == chosen }); len(others) > 0 {
		f.warn("Only the flow %s is carried over, not %s. A topic is written on one cluster at a time", chosen, strings.Join(others, ", "))
		f.BothWays = slices.Contains(others, target+"->"+source)
	}
	for key, p := range s {
		prefix, _, _ := strings.Cut(key, ".")
		ours := strings.HasPrefix(key, chosen+".") || prefix == source || prefix == target
		// The user gets a warning that lists each key that is not marked as used. The keys of other clusters and flows would only clutter
		// that list, so they are marked. A key with a misspelt alias is still listed.
		p.used = p.used || (!ours && isClusterOrFlow(prefix, aliases))
	}
	return source, target, nil
}

// isClusterOrFlow reports whether a key's prefix is one of the aliases, or a flow such as A->B between two of them.
func isClusterOrFlow(prefix string, aliases []string) bool {
	from, to, isFlow := strings.Cut(prefix, "->")
	return slices.Contains(aliases, from) && (!isFlow || slices.Contains(aliases, to))
}

var unsafeInName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// translateSelection translates the flow's selection of topics, groups and configs. It adds a warning wherever Lockstep will select
// differently from MirrorMaker.
func (f *Flow) translateSelection(r *settingsReader, source, target string, aliases []string) {
	m := &f.Mirror
	m.Name = unsafeInName.ReplaceAllString(source, "-")
	if m.Name != source {
		f.warn("The mirror is named %s, because %q can't be a mirror's name", m.Name, source)
	}
	m.Topics.Include = f.translatePatterns(r, []string{".*"}, "topics")
	m.Groups.Include = f.translatePatterns(r, m.Groups.Include, "groups")
	m.Groups.Enabled = len(m.Groups.Include) > 0
	if !m.Groups.Enabled {
		f.warn("No group is selected, so groups.enabled is false, and consumers that move start without their offsets")
	}
	m.Groups.Exclude = f.translatePatterns(r, nil, "groups.exclude", "groups.blacklist")
	m.Configs.Exclude = f.translatePatterns(r, nil, "config.properties.exclude", "config.properties.blacklist")
	f.NoACLs = strings.EqualFold(r.get("sync.topic.acls.enabled"), "false")
	if p := r.settings["replication.factor"]; p != nil {
		if n, err := strconv.ParseInt(p.value, 10, 16); err == nil && n > 0 {
			m.ReplicationFactor = int(n)
			p.used = true
		}
		if m.ReplicationFactor == 1 { // Kafka's sample file sets replication.factor to 1.
			f.warn("As in MirrorMaker's file, each copy gets only one replica, so the loss of one broker loses records. " +
				"Remove replication_factor from the mirror unless this is a trial")
		}
	}
	if p := r.settings["sync.group.offsets.enabled"]; p != nil {
		p.used = strings.EqualFold(p.value, "true") == m.Groups.Enabled
	}

	added := slices.Concat(m.Topics.Exclude, f.mirrorMakerTopics(r, source, target, aliases))
	theirs := f.translatePatterns(r, nil, "topics.exclude", "topics.blacklist")
	added = slices.DeleteFunc(added, func(x string) bool { return slices.Contains(theirs, x) })
	m.Topics.Exclude = slices.Concat(added, theirs)
	if len(added) > 0 {
		f.warn("topics.exclude also leaves out internal topics, and those that MirrorMaker makes: %s", strings.Join(added, ", "))
	}

	// MirrorMaker excludes some topics and groups by default. Lockstep mirrors them, because applications that move to the other cluster
	// need them.
	var kept []string
	if r.first("topics.exclude", "topics.blacklist") == nil {
		kept = append(kept, `applications' topics that begin with "__", or end in "internal" or ".replica"`)
	}
	if m.Groups.Enabled && r.first("groups.exclude", "groups.blacklist") == nil {
		kept = append(kept, "the groups of Connect and of console consumers")
	}
	if len(kept) > 0 {
		f.warn("Unlike MirrorMaker, Lockstep doesn't leave out %s", strings.Join(kept, ", nor "))
	}
}

// mirrorMakerTopics returns regular expressions for the topics that MirrorMaker has created on the source. The expression for heartbeat
// topics allows only cluster aliases as prefixes, because an application's topic may end in ".heartbeats" too.
func (f *Flow) mirrorMakerTopics(r *settingsReader, source, target string, aliases []string) []string {
	separator := "."
	copies := []string{}
	switch policy := r.get("replication.policy.class"); {
	case strings.HasSuffix(policy, ".IdentityReplicationPolicy"), strings.HasSuffix(policy, ".LegacyReplicationPolicy"):
		f.warn("Lockstep leaves the topics alone that MirrorMaker has filled on the destination. " +
			"End MirrorMaker, and then delete them or see docs/how-to/init.md")
	case policy == "" || strings.HasSuffix(policy, ".DefaultReplicationPolicy"):
		separator = cmp.Or(r.get("replication.policy.separator"), separator)
		// A topic on the source whose name begins with the target's alias is MirrorMaker's own copy of a target's topic. Exclude such
		// topics, so that they are not copied back.
		copies = append(copies, regexp.QuoteMeta(target+separator)+".*")
		f.warn("Topics keep their names, without MirrorMaker's prefix %q", source+separator)
	default:
		f.warn("Topics keep their names, whatever %s makes of them. "+
			"If the destination has MirrorMaker's copies under those names, see docs/how-to/init.md", policy)
	}
	var quoted []string
	for _, alias := range slices.Compact(slices.Sorted(slices.Values(aliases))) {
		quoted = append(quoted, regexp.QuoteMeta(alias))
	}
	heartbeats := fmt.Sprintf("((%s)%s)*heartbeats", strings.Join(quoted, "|"), regexp.QuoteMeta(separator))
	return append([]string{`mm2-.*\.internal`, `.*\.checkpoints\.internal`, heartbeats}, copies...)
}

// javaOnly matches the syntax of Java's regular expressions that has a different meaning in RE2: the union and the intersection of
// character classes, and \v.
var javaOnly = regexp.MustCompile(`^(?:\\.|[^\\])*?(?:\[(?:\\.|[^\\\]])*(?:\[|&&)|\\v)`)

// translatePatterns reads a list of Java regular expressions, and returns the expressions that have the same meaning in RE2. It adds a
// warning for each expression that it drops. If none of the keys is set, it returns fallback.
func (f *Flow) translatePatterns(r *settingsReader, fallback []string, keys ...string) (out []string) {
	p := r.first(keys...)
	if p == nil {
		return fallback
	}
	for _, x := range list(r.resolve(p, p.value)) {
		if _, err := regexp.Compile(x); err != nil || javaOnly.MatchString(x) {
			f.warn("%q of %s is not carried over, because Lockstep's expressions (RE2) can't say that. "+
				"Check the selection before you start", x, p.key)
		} else {
			out = append(out, x)
		}
	}
	return out
}
