package setup

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// lineRE matches the line numbers in a configuration's errors. They are removed, because the user has never seen the generated text.
var lineRE = regexp.MustCompile(`(?m)^line \d+(?:, column \d+)?: `)

// configText returns the text of the configuration file. The text has only the keys that differ from their defaults, with comments on the
// keys that need an explanation.
func (p *draft) configText(c *config.Config) (string, error) {
	heading := "# A migration. docs/migration.md has the steps, and docs/reference/config.md every key.\n"
	if p.Standby {
		heading = "# Disaster recovery. docs/standby.md has the steps, and docs/reference/config.md every key.\n"
	}
	switch {
	case p.OneWay:
		heading += "# Every instance has this same file, and runs next to " + p.dst.displayName() + ".\n"
	case p.Standby || len(p.sites) > 1:
		heading += fmt.Sprintf("# Every instance has this same file. LOCKSTEP_SITE says where it runs: %s or %s.\n", p.src.name, p.dst.name)
	}
	comments := map[string]string{
		"listeners[0]":                 "The front, for clients. It shows " + p.src.displayName() + " until `lockstep switch`.",
		"listeners[0].broker_ports":    "Broker id n is at the first of these ports plus n.",
		"listeners[0].proxy_protocol":  "HAProxy tells each client's address. So could anybody else who reaches these ports.",
		"clusters[0]":                  "The cluster that has the clients at the beginning" + describeBrokerIDs(p.src) + ".",
		"clusters[1]":                  "The cluster that follows it" + describeBrokerIDs(p.dst) + ".",
		"clusters[0].read_only":        "Nothing is mirrored back to it (docs/how-to/read-only.md).",
		"mirrors":                      "What is copied from the cluster with the clients to the other one.",
		"mirrors[0].topics.include":    "Regular expressions for whole names.",
		"mirrors[0].topics.exclude":    "Kafka, its vendors and Lockstep have their own topics on each cluster.",
		"mirrors[0].topics.on_exclude": "A topic that you exclude later stays read-only.",
		"mirrors[0].topics.undo_for":   "A deleted topic is gone on both clusters, but you can recover its records for this long.",
		"mirrors[0].acls":              "Clients need their rights on both clusters, so the ACLs are copied.",
		"mirrors[0].zero_loss":         "Clients of these topics wait for both clusters (docs/how-to/zero-loss.md).",
		"mirrors[0].same_offsets":      "So that clients can leave Lockstep in the end. It delays the first copy; `lockstep check` says how long.",
		"admin":                        "The status page, the metrics and the commands.",
		"admin.health_address":         "Load balancers ask here. It answers nothing but /readyz and /livez.",
		"limits.drain_delay":           "An instance that shuts down takes clients until HAProxy has noticed.",
	}
	if c.Listeners[0].AdvertisedHost != "" {
		comments["listeners[0].advertised_host"] = "The host of --address may be a load balancer's, " +
			"so the listeners take connections on all interfaces."
	}
	if p.CertFile == "" {
		comments["listeners[0].tls"] = "This certificate is self-signed and lasts two years. Clients must trust it."
	}
	body, err := c.CommentedYAML(comments)
	return heading + string(body), err
}

func describeBrokerIDs(s *clusterInfo) string {
	switch n := len(s.brokers); n {
	case 0:
		return ""
	case 1:
		return fmt.Sprint(", with the broker id ", s.brokers[0])
	default:
		if n > 6 {
			return fmt.Sprintf(", with broker ids from %d to %d", s.brokers[0], s.brokers[n-1])
		}
		return ", with the broker ids " + strings.ReplaceAll(strings.Trim(fmt.Sprint(s.brokers), "[]"), " ", ", ")
	}
}
