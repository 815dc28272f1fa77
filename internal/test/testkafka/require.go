package testkafka

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Require declares that a test needs Java, and possibly further programs. A plain `go test ./...` must start no broker, so such a test must
// have the build tag of one of the slower test tiers. Without such a tag, Require fails the test, because a skip could go unnoticed.
func Require(t testing.TB, programs ...string) {
	t.Helper()
	if !tagged {
		t.Fatalf("%s needs Java, but was built without a tag: move it to a file named *_long_test.go that begins with //go:build long, "+
			"and run it with go test -tags long", t.Name())
	}
	RequirePrograms(t, append([]string{"java", "javac", "mvn"}, programs...)...)
}

// RequirePrograms skips the test if one of the programs is not installed. With CI=true, the test fails instead.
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
		tier = "stories" // no test of `make test` needs these programs
	}
	skipOrFail(t, strings.Join(lacking, ", ")+". To install it or learn which version is needed, run on Debian: sudo .ci/install-tools "+tier)
}

// RequireCommit is like RequirePrograms, but requires that the clone contains a certain commit.
func RequireCommit(t testing.TB, commit string) {
	t.Helper()
	if exec.CommandContext(t.Context(), "git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		skipOrFail(t, "commit "+commit+", which only a clone with its history has. In a shallow clone, run: git fetch --unshallow")
	}
}

func skipOrFail(t testing.TB, needs string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("NOT TESTED: %s needs %s", t.Name(), needs)
	}
	Skip(t, needs)
}

// Skip skips a test, and reports what the test needs. The message goes to stderr, and to the file that LOCKSTEP_SKIPPED names. make prints
// that file when it finishes.
func Skip(t testing.TB, needs string) {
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
