package libraries_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

// The table of docs/reference/clients.md is the list of clients, and its versions are those that are pinned.
func TestClientsPage(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/clients.md")
	require.NoError(t, err)
	for _, c := range foreign.Clients() {
		row := "| " + c.Library + " |"
		for _, k := range foreign.Cases() {
			switch {
			case c.Has(k):
				row += " yes |"
			default:
				require.NotEmpty(t, c.Lacks[k], "%s: why not %s", c.Name, k)
				row += " - |"
			}
		}
		require.Contains(t, string(page), row+"\n")
	}
	const pinned = "../testkafka/clients/python/requirements.txt"
	for name, pin := range map[string][2]string{
		"java":           {"java/pom.xml", "<kv>%s</kv>"},
		"java-2.8":       {"drivers.go", "\"%s\""},
		"librdkafka":     {pinned, "confluent-kafka==%s\n"},
		"librdkafka-old": {"python/requirements-old.txt", "confluent-kafka==%s\n"},
		"franz-go":       {"golang/go.mod", "franz-go v%s\n"},
		"sarama":         {"golang/go.mod", "sarama v%s\n"},
		"kafka-go":       {"golang/go.mod", "kafka-go v%s\n"},
		"kafka-python":   {pinned, "kafka-python==%s\n"},
		"aiokafka":       {pinned, "aiokafka==%s\n"},
		"kafkajs":        {"node/package.json", "\"kafkajs\": \"%s\""},
	} {
		file, err := os.ReadFile("../../../../internal/test/foreign/" + pin[0])
		require.NoError(t, err)
		i := slices.IndexFunc(foreign.Clients(), func(c foreign.Client) bool { return c.Name == name })
		version := regexp.MustCompile(`\d+\.\d+\.\d+`).FindString(foreign.Clients()[i].Library)
		require.Contains(t, string(file), fmt.Sprintf(pin[1], version), name)
	}
}
