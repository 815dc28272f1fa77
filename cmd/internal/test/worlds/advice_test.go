package worlds

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests type what Lockstep suggests, at the installation that the guides write.

var (
	suggestion = regexp.MustCompile("(?:`|\\$ )lockstep ([^`\n]*)")
	// otherShape matches the flags of a file without the key clusters, and words that the guides don't explain.
	otherShape = regexp.MustCompile(`--back|--(source|destination)-lost|switch --mirror|[Tt]he (source|destination)\b|\bfence|shard error|, \)`)
)

// suggests runs a command, and returns those that it suggests.
func (s *twoSites) suggests(site, line string) (said string, lines []string) {
	s.Helper()
	said, code := s.try(site, line)
	require.NotEqual(s, exitUsage, code, said)
	require.NotRegexp(s, otherShape, said)
	for _, m := range suggestion.FindAllStringSubmatch(said, -1) {
		lines = append(lines, m[1])
	}
	return said, lines
}

// obeys runs the first command that a command suggests with a verb, and returns what that says.
func (s *twoSites) obeys(site, line, verb string) string {
	s.Helper()
	said, lines := s.suggests(site, line)
	for _, next := range lines {
		if regexp.MustCompile("^" + verb).MatchString(next) {
			out := s.run(site, next)
			require.NotRegexp(s, otherShape, out)
			return out
		}
	}
	require.FailNow(s, "nothing is suggested that begins with "+verb, said)
	return ""
}

func TestTheAdviceOfADisasterWorks(t *testing.T) {
	for _, lost := range []string{primary, standby} {
		t.Run(lost, func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				clients, left := s.begin(), otherSite(lost)
				if lost == standby {
					s.switchTo(primary, standby)
					s.awaitCheck(standby, primary)
				}
				s.link(true)
				s.write(clients[lost], "stranded")
				s.lose(lost)
				time.Sleep(45 * time.Second)
				s.suggests(left, "switch --check --to "+left)
				report := s.obeys(left, "status", "switch --to "+left+" --lost")
				require.Regexp(s, "^Switched[^\n]*\n! instance at-"+lost+` did not answer(?s:.*) after \S+ \S+ UTC may be missing`, report)
				for _, once := range []string{"at-" + lost, "failback --all"} {
					require.Len(s, regexp.MustCompile(once).FindAllString(report, -1), 1, report)
				}
				s.suggests(left, "status")

				s.clusters[lost].Up()
				s.link(false)
				s.start(lost)
				s.awaitServing(20*time.Second, lost, left)
				time.Sleep(20 * time.Second)
				for _, line := range []string{"status", "switch --check --to " + lost, "diverged list"} {
					said, _ := s.suggests(left, line)
					require.Contains(s, said, "lockstep failback", line)
					require.NotContains(s, said, "add --force", line)
				}
				s.obeys(left, "diverged export --all --output diverged.jsonl", "failback --all")
				require.NotContains(s, s.run(left, "diverged list"), "failback")
				require.Contains(s, s.obeys(left, "diverged list", "diverged export"), "Exported 1 record")
				require.Contains(s, s.run(left, "diverged import --all --skip-transactions --input diverged.jsonl"), "Imported 1 record")
				s.awaitCheck(left, lost)
				require.Contains(s, s.obeys(left, "status --wide", "switch --to "+lost), "Switched")
				require.Equal(s, s.written, s.read(lost))
			})
		})
	}
}

func TestTheAdviceOfEveryDayWorks(t *testing.T) {
	for name, x := range map[string]struct{ cause, asks, verb string }{
		"a pause, in the status":   {"pause --all", "status", "resume"},
		"a pause, in the check":    {"pause --all", "switch --check --to TO", "resume"},
		"a topic has failed over":  {"failover --topic t", "switch --check --to TO", "failback"},
		"the older way to go over": {"", "failover --all", "switch --to TO"},
		"the cluster in use":       {"", "switch --check --to FROM", "switch --to TO"},
	} {
		for _, from := range []string{primary, standby} {
			t.Run(name+" on the "+from, func(t *testing.T) {
				runTwoSites(t, func(s *twoSites) {
					s.begin()
					to := otherSite(from)
					if from == standby {
						s.switchTo(primary, standby)
						s.awaitCheck(standby, primary)
					}
					named := strings.NewReplacer("FROM", from, "TO", to).Replace
					if x.cause != "" {
						s.run(from, x.cause)
						time.Sleep(5 * time.Second)
					}
					if strings.Contains(s.obeys(from, named(x.asks), named(x.verb)), "Switched") {
						to = from
					}
					s.awaitCheck(from, to)
				})
			})
		}
	}
}

// The instance that mirrors takes its partitions over anew after its lease has run out, and never reaches the source again.
func TestAFailoverHasItsTimeAfterAnInstanceHasHung(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		time.Sleep(10 * time.Second)
		s.instances[standby].SetFrozen(true)
		time.Sleep(time.Second)
		began := time.Now()
		s.write(clients[primary], "lost")
		time.Sleep(15 * time.Second)
		s.clusters[primary].Down()
		s.instances[standby].SetFrozen(false)
		time.Sleep(30 * time.Second)
		report := s.run(standby, "switch --to standby --lost")
		found := regexp.MustCompile(`acknowledged after (.* UTC) may be missing`).FindStringSubmatch(report)
		require.NotNil(s, found, report)
		at, err := time.Parse("2006-01-02 15:04:05.000 MST", found[1])
		require.NoError(s, err)
		require.WithinRange(s, at, began.Add(-time.Minute), began)
	})
}
