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

// Flow is one direction between two clusters.
type Flow struct {
	Source, Destination *Cluster
	// Mirror has the flow's name and selection, but no source.
	Mirror config.Mirror
	// NoACLs says that the user has chosen not to copy ACLs.
	NoACLs bool
	// Notes name what is not carried over, apart from the clusters' own notes.
	Notes []string
}

func ofMirrorMaker(s settings) bool { return s["clusters"] != nil || ofConnector(s) }

func ofConnector(s settings) bool { return s["source.cluster.bootstrap.servers"] != nil }

// ReadMirrorMaker translates one flow of the file of connect-mirror-maker.sh, or the settings of a MirrorSourceConnector.
// The aliases source and target choose among several flows, and may be empty.
func ReadMirrorMaker(path, source, target string) (*Flow, error) {
	s, err := load(path)
	if err != nil {
		return nil, err
	}
	return flowOf(s, path, source, target)
}

func flowOf(s settings, path, source, target string) (f *Flow, err error) {
	f = &Flow{Mirror: config.DefaultMirror()}
	var from, to, own settings
	switch {
	case s["clusters"] != nil:
		if source, target, err = f.choose(s, source, target); err != nil {
			return nil, err
		}
		flow := source + "->" + target + "."
		from, to, own = s.under("", source+".", source+".consumer.", flow+"source.cluster."), s.under("", target+".", target+".producer.", flow+"target.cluster."), s.under("", flow)
	case ofConnector(s):
		from, to, own = s.under("source.cluster.", "consumer.", "source.consumer."), s.under("target.cluster."), s
		r := newReader(s, s)
		source, target = cmp.Or(r.get("source.cluster.alias"), "source"), cmp.Or(r.get("target.cluster.alias"), "target")
		s.find("name", "connector.class")
	default:
		return nil, fmt.Errorf("%s has neither clusters nor source.cluster.bootstrap.servers, so it is no file of MirrorMaker 2: give a client's file with --source or --destination", path)
	}
	if f.Source, err = translate(newReader(from, s)); err != nil {
		return nil, fmt.Errorf("cluster %s: %w", source, err)
	}
	if f.Destination, err = translate(newReader(to, s)); err != nil {
		return nil, fmt.Errorf("cluster %s: %w", target, err)
	}
	r := newReader(own, s)
	if f.selection(r, source, target); r.err != nil {
		return nil, r.err
	}
	// A value for all clusters or flows that this one has replaced needs no mention.
	for key, p := range s {
		p.used = p.used || slices.ContainsFunc([]settings{from, to, own}, func(v settings) bool { return v[key] != nil && v[key].used })
	}
	f.Notes = append(f.Notes, s.unused()...)
	return f, nil
}

// maxClusters bounds the search through all pairs of clusters.
const maxClusters = 100

// choose returns the only enabled flow that fits the aliases, and sets the others aside.
func (f *Flow) choose(s settings, source, target string) (_, _ string, _ error) {
	clusters := s.find("clusters")
	aliases := slices.Compact(slices.Sorted(slices.Values(list(clusters.value))))
	if len(aliases) > maxClusters {
		return "", "", clusters.bad("it names more than %d clusters", maxClusters)
	}
	for _, alias := range []string{source, target} {
		if alias != "" && !slices.Contains(aliases, alias) {
			return "", "", clusters.bad("it has no alias %q, only %s", alias, strings.Join(aliases, ", "))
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
			if on && cmp.Or(source, a) == a && cmp.Or(target, b) == b || a != b && source == a && target == b {
				fitting = append(fitting, [2]string{a, b})
			}
		}
	}
	if len(fitting) == 0 && len(enabled) == 0 {
		return "", "", clusters.bad("no flow between %.40q is enabled: choose one with --source ALIAS --destination ALIAS", aliases)
	}
	if len(fitting) != 1 {
		return "", "", fmt.Errorf("%s enables %s, and a Lockstep file has one destination: choose a flow with --source ALIAS --destination ALIAS",
			clusters.file, strings.Join(enabled, ", "))
	}
	source, target = fitting[0][0], fitting[0][1]
	chosen := source + "->" + target
	if others := slices.DeleteFunc(enabled, func(flow string) bool { return flow == chosen }); len(others) > 0 {
		f.Notes = append(f.Notes, fmt.Sprintf("Only the flow %s is carried over, not %s. A topic is written on one cluster at a time, and `lockstep peer` sets up the way back", chosen, strings.Join(others, ", ")))
	}
	for key, p := range s {
		owner, _, _ := strings.Cut(key, ".")
		ours := strings.HasPrefix(key, chosen+".") || owner == source || owner == target
		p.used = p.used || !ours && (strings.Contains(key, "->") || slices.Contains(aliases, owner))
	}
	return source, target, nil
}

var unsafeInName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// selection leaves out MirrorMaker's default exclusions of Connect's groups and of topics that end in "internal".
// Applications that move need those too.
func (f *Flow) selection(r *reader, source, target string) {
	m := &f.Mirror
	m.Name = unsafeInName.ReplaceAllString(source, "-")
	m.Topics.Include = f.patterns(r, []string{".*"}, "topics")
	m.Topics.Exclude = append(m.Topics.Exclude, `mm2-.*\.internal`, `.*\.checkpoints\.internal`, `(.*\.)?heartbeats`)
	m.Groups.Include = f.patterns(r, m.Groups.Include, "groups")
	m.Groups.Enabled = len(m.Groups.Include) > 0
	m.Groups.Exclude = f.patterns(r, nil, "groups.exclude", "groups.blacklist")
	m.Configs.Exclude = f.patterns(r, nil, "config.properties.exclude", "config.properties.blacklist")
	f.NoACLs = strings.EqualFold(r.get("sync.topic.acls.enabled"), "false")
	if p := r.settings["replication.factor"]; p != nil {
		if n, err := strconv.ParseInt(p.value, 10, 16); err == nil && n > 0 {
			m.ReplicationFactor, p.used = int(n), true
		}
	}
	if p := r.settings["sync.group.offsets.enabled"]; p != nil {
		p.used = strings.EqualFold(p.value, "true")
	}

	switch policy := r.get("replication.policy.class"); {
	case strings.HasSuffix(policy, ".IdentityReplicationPolicy"), strings.HasSuffix(policy, ".LegacyReplicationPolicy"):
		f.Notes = append(f.Notes, "Lockstep leaves the topics alone that MirrorMaker has filled on the destination. End MirrorMaker, and then delete them or see docs/how-to/init.md")
	case policy == "" || strings.HasSuffix(policy, ".DefaultReplicationPolicy"):
		separator := cmp.Or(r.get("replication.policy.separator"), ".")
		m.Topics.Exclude = append(m.Topics.Exclude, regexp.QuoteMeta(target+separator)+".*") // these came from the destination
		f.Notes = append(f.Notes, fmt.Sprintf("Topics keep their names, without MirrorMaker's prefix %q", source+separator))
	default:
		f.Notes = append(f.Notes, fmt.Sprintf("Topics keep their names, whatever %s makes of them", policy))
	}
	for _, x := range f.patterns(r, nil, "topics.exclude", "topics.blacklist") {
		if !slices.Contains(m.Topics.Exclude, x) {
			m.Topics.Exclude = append(m.Topics.Exclude, x)
		}
	}
}

// patterns returns the Java expressions of a list that mean the same in RE2, and names the others.
func (f *Flow) patterns(r *reader, otherwise []string, keys ...string) (out []string) {
	p := r.find(keys...)
	if p == nil {
		return otherwise
	}
	for _, x := range list(r.resolve(p, p.value)) {
		if _, err := regexp.Compile(x); err != nil || strings.Contains(x, "&&") {
			f.Notes = append(f.Notes, fmt.Sprintf("%q of %s is not carried over, because Lockstep's expressions (RE2) can't say that. Check the selection before you start", x, p.key))
		} else {
			out = append(out, x)
		}
	}
	return out
}
