package waves

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Application is the clients that must move together whatever they write: those whose ids differ only by instance, those
// that share a group or a transactional id, and those of a Connect cluster.
type Application struct {
	Name   string   `json:"name"` // the start of one of its ids, or its group
	IDs    []string `json:"ids"`  // expressions that match them all
	Writes []string `json:"writes,omitempty"`
	Reads  []string `json:"reads,omitempty"`
	Groups []string `json:"groups,omitempty"`
	Hosts  int      `json:"hosts"`
	// Vague has those of its ids that a client library has chosen, and that come from several hosts. They may be several applications.
	Vague []string `json:"vague,omitempty"`
	// Asleep says that no front has seen it. A group has offsets, and its id is the one that Java would make up.
	Asleep bool `json:"asleep,omitempty"`
}

// idForm is an ending by which the instances or threads of one application differ.
type idForm struct {
	re   *regexp.Regexp
	tail string
}

func idForms() (forms []idForm) {
	for _, tail := range []string{
		`-[0-9a-f]{8}-[0-9a-f]{4}-.*`,           // a UUID, as in Kafka Streams
		`-[0-9a-f]{8,10}-[0-9a-z]{5}(-[0-9]+)*`, // a pod of a deployment
		`(-[0-9]+)+`,
	} {
		forms = append(forms, idForm{regexp.MustCompile(`\A(?s:(.+?)` + tail + `)\z`), tail})
	}
	return forms
}

// stemOf returns what an id has in common with those of the other instances, and an expression for all of them.
func stemOf(forms []idForm, id string) (stem, pattern string) {
	for _, f := range forms {
		if found := f.re.FindStringSubmatch(id); found != nil {
			return found[1], Literal(found[1]) + f.tail
		}
	}
	return id, Literal(id)
}

// Literal returns the expression that matches only one name. It is printable ASCII, so it stays text wherever it is shown.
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

// stock reports whether a client library makes up ids with this stem.
func stock(stem string) bool {
	return slices.Contains([]string{
		"", "producer", "consumer", "adminclient", "rdkafka", "sarama", "kgo", "kafkajs", "console-producer", "console-consumer",
	}, stem) ||
		strings.HasPrefix(stem, "kafka-python") || strings.HasPrefix(stem, "aiokafka")
}

// sets joins names into sets, each of which is known by its least name.
type sets map[string]string

func (s sets) of(name string) string {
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

func (s sets) join(a, b string) {
	a = s.of(a)
	b = s.of(b)
	if a != b {
		s[max(a, b)] = min(a, b)
	}
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// applications sorts some uses into applications. No expression of one matches an id of another.
func applications(uses []Use) []*Application {
	forms := idForms()
	stems := map[string]string{}
	patterns := map[string]string{}
	same := sets{}
	users := map[Fact]string{}
	for _, u := range uses {
		if _, known := stems[u.ID]; !known {
			stems[u.ID], patterns[u.ID] = stemOf(forms, u.ID)
		}
		if other, shared := users[u.fact()]; shared {
			same.join(other, stems[u.ID])
		} else if !u.Kind.OfTopic() {
			users[u.fact()] = stems[u.ID]
		}
	}
	clusters := connectIDs(uses)
	for _, ids := range clusters {
		for _, id := range ids {
			same.join(stems[ids[0]], stems[id])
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
					same.join(stem, stems[ids[i]])
				}
			}
		}
	}
	by := map[string]*Application{}
	hosts := map[[2]string]bool{}
	stockHosts := map[string]string{}
	for _, u := range uses {
		name := same.of(stems[u.ID])
		if by[name] == nil {
			by[name] = &Application{Name: name, Asleep: true}
		}
		a := by[name]
		if at := [2]string{name, u.Host}; u.Host != "" && !hosts[at] {
			hosts[at] = true
			a.Hosts++
			a.Asleep = false
		}
		if first, seen := stockHosts[stems[u.ID]]; seen && first != u.Host {
			a.Vague = append(a.Vague, stems[u.ID])
		} else if stock(stems[u.ID]) {
			stockHosts[stems[u.ID]] = u.Host
		}
		a.take(u, patterns[u.ID])
	}
	for _, group := range slices.Sorted(maps.Keys(clusters)) {
		a := by[same.of(stems[clusters[group][0]])]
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
		a.Vague = sortedSet(a.Vague)
		if len(a.Groups) == 1 && a.Name == "consumer-"+a.Groups[0] {
			a.Name = a.Groups[0]
		}
		all = append(all, a)
	}
	return all
}

func (a *Application) take(u Use, pattern string) {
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
