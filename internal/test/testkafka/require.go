package testkafka

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Require declares that a test needs Java, and perhaps further programs. That, and not what its package imports,
// decides a test's tier: `make test-unit` sets LOCKSTEP_JAVA=no and so leaves it to the tiers with real Kafka.
func Require(t testing.TB, programs ...string) {
	t.Helper()
	if os.Getenv("LOCKSTEP_JAVA") == "no" {
		t.Skip("it needs Java, so it runs in make test or make test-long")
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
	needs := strings.Join(lacking, ", ") + ". On Debian or Ubuntu, run: sudo .ci/install-tools tests"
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
