package docs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// installs returns the programs that .ci/install-tools installs or requires for a tier. The script runs beside a need.sh that only prints.
func installs(t *testing.T, tier string) (programs []string) {
	dir := filepath.Join(t.TempDir(), ".ci")
	require.NoError(t, os.Mkdir(dir, 0o755))
	const printing = `need() { echo "need $1"; }; require() { need "$1"; }`
	require.NoError(t, os.WriteFile(filepath.Join(dir, "need.sh"), []byte(printing), 0o600))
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

func TestAProgramThatIsTooOldIsNamed(t *testing.T) {
	check := func(prints string) (string, error) {
		script := page(t, ".ci/need.sh") + "\nset -euo pipefail\nmvn() { " + prints + "; }\nrequire mvn 3.10"
		out, err := exec.CommandContext(t.Context(), "bash", "-c", script).CombinedOutput()
		return string(out), err
	}
	for _, version := range []string{"3.10", "3.10.3", "4.0.0"} {
		out, err := check("echo Apache Maven " + version + "; echo Java version: 17.0.1")
		require.NoError(t, err, out)
	}
	out, err := check("echo Apache Maven 3.9.11; echo Java version: 25.0.3")
	require.Error(t, err)
	require.Contains(t, out, "need mvn 3.10 or later, and found 3.9.11")
	out, err = check("return 127")
	require.Error(t, err)
	require.Contains(t, out, "found none")
}
