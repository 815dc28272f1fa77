package waves

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Application is a set of clients that must move to the other cluster in the same wave, whichever topics they write. Clients form one
// application if their client ids differ only in a per-process suffix. So do clients that share a group or a transactional id, and the
// clients of one Kafka Connect cluster.
type Application struct {
	Name   string   `json:"name"` // the beginning of one of the client ids, or the application's group
	IDs    []string `json:"ids"`  // regular expressions that together match all of the client ids
	Writes []string `json:"writes,omitempty"`
	Reads  []string `json:"reads,omitempty"`
	Groups []string `json:"groups,omitempty"`
	Hosts  int      `json:"hosts"`
	// AmbiguousIDs lists those of the application's client ids that are a client library's default and are used on several hosts. Such an
	// id may really belong to several applications.
	AmbiguousIDs []string `json:"vague,omitempty"`
	// Unobserved means that no front has observed the application. Its existence is inferred from a group that has committed offsets. The
	// application is given the client id that a Java consumer would generate for that group.
	Unobserved bool `json:"asleep,omitempty"`
}

// idSuffix is a pattern for the end of a client id, such as a UUID or a number. The client ids of one application's processes or threads
// differ only in such a suffix. The pattern is used to recognise that these clients belong together.
type idSuffix struct {
	re   *regexp.Regexp
	tail string
}

func idSuffixes() (suffixes []idSuffix) {
	for _, tail := range []string{
		`-[0-9a-f]{8}-[0-9a-f]{4}-.*`,           // a UUID, as in Kafka Streams
		`-[0-9a-f]{8,10}-[0-9a-z]{5}(-[0-9]+)*`, // the suffix of a pod of a Kubernetes Deployment
		`(-[0-9]+)+`,
	} {
		suffixes = append(suffixes, idSuffix{regexp.MustCompile(`\A(?s:(.+?)` + tail + `)\z`), tail})
	}
	return suffixes
}

// stemOf returns a client id without its per-process suffix, and a regular expression that matches the ids of all the application's
// processes.
func stemOf(suffixes []idSuffix, id string) (stem, pattern string) {
	for _, f := range suffixes {
		if found := f.re.FindStringSubmatch(id); found != nil {
			return found[1], Literal(found[1]) + f.tail
		}
	}
	return id, Literal(id)
}

// Literal returns a regular expression that matches only the given name. The expression is printable ASCII, so it can safely be shown
// anywhere.
func Literal(name string) string {
	var b strings.Builder
	for _, r := range regexp.QuoteMeta(name) {
		if r < ' ' || r > '~' {
			fmt.Fprintf(&b, `\x{%x}`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// isDefaultID reports whether stem is the beginning of the client ids that some client library generates by default.
func isDefaultID(stem string) bool {
	return slices.Contains([]string{
		"", "producer", "consumer", "adminclient", "rdkafka", "sarama", "kgo", "kafkajs", "console-producer", "console-consumer",
	}, stem) ||
		strings.HasPrefix(stem, "kafka-python") || strings.HasPrefix(stem, "aiokafka")
}

// unionFind is a disjoint-set structure over strings, used to group client ids into applications. Each set is represented by its smallest
// string.
type unionFind map[string]string

func (s unionFind) find(name string) string {
	for {
		next, joined := s[name]
		if !joined {
			return name
		}
		if further, ok := s[next]; ok {
			s[name] = further
		}
		name = next
	}
}

func (s unionFind) union(a, b string) {
	a = s.find(a)
	b = s.find(b)
	if a != b {
		s[max(a, b)] = min(a, b)
	}
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// groupApplications groups the observed clients into applications. The patterns for one application's client ids never match a client id of
// another application.
func groupApplications(uses []Use) []*Application {
	suffixes := idSuffixes()
	stems := map[string]string{}
	patterns := map[string]string{}
	same := unionFind{}
	users := map[Fact]string{}
	for _, u := range uses {
		if _, known := stems[u.ID]; !known {
			stems[u.ID], patterns[u.ID] = stemOf(suffixes, u.ID)
		}
		if other, shared := users[u.fact()]; shared {
			same.union(other, stems[u.ID])
		} else if !u.Kind.OfTopic() {
			users[u.fact()] = stems[u.ID]
		}
	}
	clusters := connectIDs(uses)
	for _, ids := range clusters {
		for _, id := range ids {
			same.union(stems[ids[0]], stems[id])
		}
	}
	ids := slices.Sorted(maps.Keys(stems))
	tried := map[string]bool{}
	for _, id := range ids {
		if stem, pattern := stems[id], patterns[id]; stem != id && !tried[pattern] {
			tried[pattern] = true
			re := regexp.MustCompile(`\A(?s:` + pattern + `)\z`)
			for i, _ := slices.BinarySearch(ids, stem); i < len(ids) && strings.HasPrefix(ids[i], stem); i++ {
				if re.MatchString(ids[i]) {
					same.union(stem, stems[ids[i]])
				}
			}
		}
	}
	by := map[string]*Application{}
	hosts := map[[2]string]bool{}
	defaultIDHosts := map[string]string{}
	for _, u := range uses {
		name := same.find(stems[u.ID])
		if by[name] == nil {
			by[name] = &Application{Name: name, Unobserved: true}
		}
		a := by[name]
		if at := [2]string{name, u.Host}; u.Host != "" && !hosts[at] {
			hosts[at] = true
			a.Hosts++
			a.Unobserved = false
		}
		if first, seen := defaultIDHosts[stems[u.ID]]; seen && first != u.Host {
			a.AmbiguousIDs = append(a.AmbiguousIDs, stems[u.ID])
		} else if isDefaultID(stems[u.ID]) {
			defaultIDHosts[stems[u.ID]] = u.Host
		}
		a.addUse(u, patterns[u.ID])
	}
	for _, group := range slices.Sorted(maps.Keys(clusters)) {
		a := by[same.find(stems[clusters[group][0]])]
		a.IDs = append(a.IDs, connectAdmin(group))
		a.Name = group
	}
	all := make([]*Application, 0, len(by))
	for _, name := range slices.Sorted(maps.Keys(by)) {
		a := by[name]
		a.IDs = sortedSet(a.IDs)
		a.Writes = sortedSet(a.Writes)
		a.Reads = sortedSet(a.Reads)
		a.Groups = sortedSet(a.Groups)
		a.AmbiguousIDs = sortedSet(a.AmbiguousIDs)
		if len(a.Groups) == 1 && a.Name == "consumer-"+a.Groups[0] {
			a.Name = a.Groups[0]
		}
		all = append(all, a)
	}
	return all
}

func (a *Application) addUse(u Use, pattern string) {
	a.IDs = append(a.IDs, pattern)
	switch {
	case u.Kind == Writes:
		a.Writes = append(a.Writes, u.Name)
	case u.Kind.Reading():
		a.Reads = append(a.Reads, u.Name)
	case u.Kind == Joins:
		a.Groups = append(a.Groups, u.Name)
	}
}
