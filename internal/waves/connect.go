package waves

import (
	"regexp"
	"slices"
	"strings"
)

// connectIDs returns the client ids of each Connect cluster, by its group. A worker's clients share no name, and its tasks can't
// do without each other. They are known by the ids that Connect makes up on a host whose worker reads the config topic.
func connectIDs(uses []Use) map[string][]string {
	readers := map[string][]string{} // of a config topic, by host
	for _, u := range uses {
		if strings.HasSuffix(u.ID, "-configs") {
			readers[u.Host] = append(readers[u.Host], u.ID)
		}
	}
	clusters := map[string][]string{}
	onHost := map[string][]string{}
	for _, u := range uses {
		if u.Kind == Joins && slices.ContainsFunc(readers[u.Host], func(id string) bool { return strings.HasPrefix(id, u.Name+"-") }) {
			clusters[u.Name] = append(clusters[u.Name], u.ID)
			onHost[u.Host] = append(onHost[u.Host], u.Name)
		}
	}
	task := regexp.MustCompile(`\Aconnector-(consumer|producer|dlq-producer)-`)
	store := regexp.MustCompile(`-(configs|configs-leader|offsets|statuses)\z`)
	for _, u := range uses {
		for _, group := range onHost[u.Host] {
			// Every task's client on a worker's host counts. The client of a config, offset or status topic must also name the group.
			if task.MatchString(u.ID) || (store.MatchString(u.ID) && strings.HasPrefix(u.ID, group+"-")) {
				clusters[group] = append(clusters[group], u.ID)
			}
		}
	}
	return clusters
}

// connectAdmin matches the admin client of a cluster's workers, which no front sees use a topic.
func connectAdmin(group string) string { return Literal(group) + "-(.*-)?shared-admin" }
