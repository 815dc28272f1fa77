//go:build long

//test:part life

package e2e_test

import (
	"cmp"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestLife plays the ordinary life of a standby that nobody touches. After `init` and `serve`, the only command is the planned switch.
//
// The life consists of rounds. Each round plays all stories, whose steps the seed interleaves, and leaves the clients on the primary with
// the same topics as before. So the figures that are taken after the first and the last round can be compared.
//
// No round begins after LOCKSTEP_LIFE (1h). LOCKSTEP_LIFE_SEED repeats a run's events, and the expression LOCKSTEP_LIFE_STORIES chooses
// among the stories. If LOCKSTEP_KEEP_LOGS names a folder, it gets the instances' logs and each round's ledgers.
func TestLife(t *testing.T) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("LOCKSTEP_LIFE"), "1h"))
	require.NoError(t, err)
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("LOCKSTEP_LIFE_SEED"), strconv.FormatUint(rand.Uint64(), 10)), 10, 64)
	require.NoError(t, err)
	chosen, err := regexp.Compile(os.Getenv("LOCKSTEP_LIFE_STORIES"))
	require.NoError(t, err)
	t.Logf("to repeat: LOCKSTEP_LIFE=%v LOCKSTEP_LIFE_SEED=%d LOCKSTEP_LIFE_STORIES='%s'", length, seed, chosen)

	s := startStandbyLife(withTimeout(t, length+10*time.Minute), t, seed)
	defer s.judgeWarnings() // They help most when the life ends early.
	var rounds []lifeFigures
	for len(rounds) == 0 || time.Since(s.began) < length {
		stories := slices.DeleteFunc(s.stories(len(rounds)+1), func(story lifeStory) bool { return !chosen.MatchString(story.name) })
		require.NotEmpty(t, stories, "LOCKSTEP_LIFE_STORIES matches no story")
		s.playRound(stories)
		rounds = append(rounds, s.measure(len(rounds)+1))
	}

	s.reportWaits()
	s.compare(rounds)
	s.judgeAlerts()
	s.stopWriting()
	s.workload.judge(s.address())
}

// playRound plays the stories to their ends. Each story keeps the order of its own steps.
func (s *standbyLife) playRound(stories []lifeStory) {
	var turns []int
	for i, story := range stories {
		turns = append(turns, slices.Repeat([]int{i}, len(story.steps))...)
	}
	s.random.Shuffle(len(turns), func(a, b int) { turns[a], turns[b] = turns[b], turns[a] })
	played := make([]int, len(stories))
	for _, i := range turns {
		s.play(stories[i].steps[played[i]])
		played[i]++
	}
}

func (s *standbyLife) judgeAlerts() {
	// Without these series, most rules could not fire.
	assert.Len(s, s.prometheus.Query(`lockstep_failover_ready{job="lockstep"}`), len(s.instances), "Prometheus scrapes every instance")
	s.prometheus.Firing() // It fails the test if a rule has an error.
	assert.Empty(s, s.prometheus.EverIn("firing"), "alerts have fired")
	var pending []string
	for _, labels := range s.prometheus.EverIn("pending") {
		pending = append(pending, labels["alertname"])
	}
	slices.Sort(pending)
	s.Logf("alerts whose conditions have held for a while: %v", slices.Compact(pending))
}
