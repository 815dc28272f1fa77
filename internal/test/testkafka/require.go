package testkafka

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Require declares that a test needs Java, and perhaps further programs. A build tag decides a test's tier, and a plain
// `go test ./...` must start no broker. So a test that gets here without such a tag fails, and is not skipped unseen.
func Require(t testing.TB, programs ...string) {
	t.Helper()
	if !tagged {
		t.Fatalf("%s needs Java, but was built without a tag: move it to a file named *_long_test.go that begins with //go:build long, "+
			"and run it with go test -tags long", t.Name())
	}
	RequirePrograms(t, append([]string{"java", "javac", "mvn"}, programs...)...)
}

// RequirePrograms leaves a test out on a machine that lacks one of the programs. With CI=true the test fails instead.
func RequirePrograms(t testing.TB, programs ...string) {
	t.Helper()
	var lacking []string
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			lacking = append(lacking, p)
		}
	}
	if len(lacking) == 0 {
		return
	}
	tier := "tests"
	if slices.ContainsFunc(lacking, func(p string) bool { return slices.Contains([]string{"chromium", "python3", "node", "npm"}, p) }) {
		tier = "stories" // make test runs none of these
	}
	lacks(t, strings.Join(lacking, ", ")+". On Debian or Ubuntu, run: sudo .ci/install-tools "+tier)
}

// RequireCommit is like RequirePrograms, for a commit of the repository's history.
func RequireCommit(t testing.TB, commit string) {
	t.Helper()
	if exec.CommandContext(t.Context(), "git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		lacks(t, "commit "+commit+", which only a clone with its history has. In a shallow clone, run: git fetch --unshallow")
	}
}

func lacks(t testing.TB, needs string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("NOT TESTED: %s needs %s", t.Name(), needs)
	}
	LeaveOut(t, needs)
}

// LeaveOut skips a test, and says what it needs. It does so on stderr and in the file that LOCKSTEP_SKIPPED names, which
// make prints at its end.
func LeaveOut(t testing.TB, needs string) {
	t.Helper()
	msg := fmt.Sprintf("NOT TESTED: %s needs %s", t.Name(), needs)
	fmt.Fprintln(os.Stderr, "\n*** "+msg+"\n")
	if path := os.Getenv("LOCKSTEP_SKIPPED"); path != "" {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			t.Fatalf("LOCKSTEP_SKIPPED: %v", err)
		}
		_, _ = fmt.Fprintln(f, msg)
		_ = f.Close()
	}
	t.Skip(msg)
}
