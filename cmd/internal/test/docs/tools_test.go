package docs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// installs returns the programs that .ci/install-tools installs for a tier. The script runs beside a need.sh that only prints.
func installs(t *testing.T, tier string) (programs []string) {
	dir := filepath.Join(t.TempDir(), ".ci")
	require.NoError(t, os.Mkdir(dir, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "need.sh"), []byte(`need() { echo "need $1"; }`), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "install-tools"), []byte(page(t, ".ci/install-tools")), 0o600))
	out, err := exec.CommandContext(t.Context(), "bash", filepath.Join(dir, "install-tools"), tier).CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, m := range regexp.MustCompile(`need (\S+)`).FindAllStringSubmatch(string(out), -1) {
		programs = append(programs, m[1])
	}
	return programs
}

func TestEachTierInstallsWhatItRuns(t *testing.T) {
	require.ElementsMatch(t, []string{"javac", "mvn", "promtool", "haproxy"}, installs(t, "tests"))
	require.Subset(t, installs(t, "stories"), []string{"javac", "mvn", "haproxy", "git", "python3", "chromium"})
	require.Subset(t, installs(t, "deb"), append(installs(t, "stories"), "cc"))
	require.Regexp(t, `\ntest-stories:.*\n\t\$\(call install,stories\)\n`, page(t, "Makefile"))
	require.Contains(t, page(t, ".ci/run"), "\n.ci/install-tools deb\n")
}
