package waves

import (
	"regexp"
	"slices"
	"strings"
)

// connectIDs returns the client ids of each Kafka Connect cluster, by its group. A worker's clients share no name, and its tasks can't do
// without each other, so they must move in one wave. They are known by the ids that Connect makes up on a host whose worker reads the
// config topic. Each of uses is something that a front has seen a client do, such as joining a group.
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
			// A task's client id doesn't name its Connect cluster, so each one on a worker's host counts. The ids of a worker's clients for
			// the config, offset and status topics begin with the group, which tells apart two clusters on one host.
			if task.MatchString(u.ID) || (store.MatchString(u.ID) && strings.HasPrefix(u.ID, group+"-")) {
				clusters[group] = append(clusters[group], u.ID)
			}
		}
	}
	return clusters
}

// connectAdmin matches the admin client of a cluster's workers, which no front sees use a topic.
func connectAdmin(group string) string { return Literal(group) + "-(.*-)?shared-admin" }
