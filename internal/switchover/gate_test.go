package switchover

import (
	"io"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestAYesNamesEachUnknownOnce(t *testing.T) {
	gates := []Gate{{Name: "lag", Level: OK}, Warn("safety", "it has fewer replicas", "add some")}
	require.Equal(t, "Ready to switch: yes, to cluster new.", ReadySentence("cluster new", append(gates, UnknownClientGates(nil)...)))
	gates = append(gates,
		GateOf(problem.Problem{Kind: "users", Cause: "a known fault"},
			problem.Problem{Unknown: "who logs in"}, problem.Problem{Unknown: "who logs in"}),
		NotKnown("groups", "which groups run", io.EOF, "check again"))
	require.Equal(t, "Ready to switch: yes, to cluster new, but it is not known who logs in, nor which groups run, nor why.",
		ReadySentence("cluster new", append(gates, UnknownClientGates([]string{"why"})...)))
}

// A gate that words an unknown as an ordinary warning would leave it out of the first line.
func TestNoGateHidesAnUnknownInAWarning(t *testing.T) {
	plainWarning := regexp.MustCompile(`\b[wW]arn\(.*it is not known.*`)
	for _, dir := range []string{".", "../members", "../waves", "../../cmd/internal/clients/parity"} {
		files := os.DirFS(dir)
		require.NoError(t, fs.WalkDir(files, ".", func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			code, err := fs.ReadFile(files, path)
			for _, call := range plainWarning.FindAllString(string(code), -1) {
				if !strings.Contains(call, "Logger") && !strings.Contains(call, `"err"`) { // a line of the log is no gate
					t.Errorf("%s/%s: use NotKnown or notKnown in place of %s", dir, path, call)
				}
			}
			return err
		}))
	}
}
