package testprometheus

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func promtool(t *testing.T, dir string, args ...string) {
	t.Helper()
	testkafka.RequirePrograms(t, "promtool")
	cmd := exec.CommandContext(t.Context(), "promtool", args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "promtool %s\n%s", args, out)
	require.Contains(t, string(out), "SUCCESS")
}

// promtool evaluates every rule in every minute of every test. So each test gets a file with only the rules of the
// alerts that it names, which is thirty times less work. TestAllRulesTogether runs the files as they are.
func TestRules(t *testing.T) {
	head, rules := entries(t, "alerts.yml", "      - alert: ")
	testsHead, tests := entries(t, "alerts_test.yml", "  - name: ")
	dir := t.TempDir()
	args := []string{"test", "rules"}
	tested := map[int]bool{}
	for i, test := range tests {
		own := head
		for n, rule := range rules {
			if strings.Contains(test, `alertname="`+strings.Fields(rule)[2]+`"`) {
				own, tested[n] = own+rule, true
			}
		}
		require.NotEqual(t, head, own, "this test names no alert:\n%s", test)
		rulesFile, testFile := fmt.Sprintf("rules-%d.yml", i), fmt.Sprintf("test-%d.yml", i)
		test = strings.Replace(testsHead, "[alerts.yml]", "["+rulesFile+"]", 1) + test
		require.NoError(t, os.WriteFile(filepath.Join(dir, rulesFile), []byte(own), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, testFile), []byte(test), 0o600))
		args = append(args, testFile)
	}
	for n, rule := range rules {
		require.True(t, tested[n], "add a test of %s to deploy/alerts_test.yml", strings.Fields(rule)[2])
	}
	promtool(t, deploy(t), "check", "config", "prometheus.yml")
	promtool(t, deploy(t), "check", "rules", "alerts.yml")
	promtool(t, dir, args...)
}

// entries cuts a file in deploy before each line that begins with a prefix.
func entries(t *testing.T, name, prefix string) (head string, all []string) {
	parts := strings.Split(file(t, name), "\n"+prefix)
	require.Greater(t, len(parts), 1, name)
	for _, part := range parts[1:] {
		all = append(all, prefix+part+"\n")
	}
	return parts[0] + "\n", all
}
