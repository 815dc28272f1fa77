package waves

import (
	"regexp"
	"slices"
	"strings"
)

// connectIDs returns the client ids of each Kafka Connect cluster, keyed by the cluster's group. All clients of a Connect cluster must move
// in one wave, because they depend on each other. But they share no group or other name. So connectIDs finds the hosts on which a worker
// reads the config topic, and looks on those hosts for the client ids that Connect generates.
func connectIDs(uses []Use) map[string][]string {
	readers := map[string][]string{} // the ids of the clients that read a Connect config topic, by host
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
			// A task's client id doesn't contain the name of its Connect cluster, so every task on a worker's host is included. The ids of
			// a worker's clients for the config, offset and status topics begin with the group. That prefix distinguishes two Connect
			// clusters on one host.
			if task.MatchString(u.ID) || (store.MatchString(u.ID) && strings.HasPrefix(u.ID, group+"-")) {
				clusters[group] = append(clusters[group], u.ID)
			}
		}
	}
	return clusters
}

// connectAdmin returns a regular expression that matches the id of a Connect worker's admin client. group is the Connect cluster's group.
// The fronts never observe that client using a topic, so connectIDs can't find its id.
func connectAdmin(group string) string { return Literal(group) + "-(.*-)?shared-admin" }
