package twin

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoriesCanBeReplayedAndUseEveryStep(t *testing.T) {
	unused := verbs()
	for seed := range uint64(500) {
		h := Generate(seed, 20)
		require.Equal(t, h, Generate(seed, 20))
		again, err := Parse(h.String())
		require.NoError(t, err)
		require.Equal(t, h, again)
		for _, s := range h.Steps {
			delete(unused, s.Verb)
		}
	}
	require.Empty(t, unused)
}

func TestParseRefusesMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"switch":               "no colon",
		"pear: switch":         `"pear" is not peer`,
		": swatch":             `"swatch" is no step`,
		": write alpha 0":      "write TOPIC PARTITION N",
		": write alpha zero 1": "write TOPIC PARTITION N",
		": kill third":         "kill PROCESS",
	} {
		_, err := Parse(text)
		require.ErrorContains(t, err, want)
	}
}

func TestShrinkKeepsOnlyWhatTheFaultNeeds(t *testing.T) {
	h, err := Parse("peer follow slow: create alpha 1; stall; settle; second; switch; mend; check; grow alpha; kill peer; switch")
	require.NoError(t, err)
	runs := 0
	// The fault needs a peer, a switch and a later grow. Without the topic, a history has another fault.
	try := func(h History) *FaultError {
		runs++
		at := func(verb string) int { return slices.IndexFunc(h.Steps, func(s Step) bool { return s.Verb == verb }) }
		switch {
		case at("create") < 0:
			return &FaultError{Kind: "another", Step: 1}
		case h.Peer && at("switch") >= 0 && at("grow") > at("switch"):
			return &FaultError{Kind: "the one", Step: at("grow") + 1}
		}
		return nil
	}
	short, f := Shrink(h, try(h), 100, try)
	require.Equal(t, "peer: create alpha 1; switch; grow alpha", short.String())
	require.Equal(t, &FaultError{Kind: "the one", Step: 3}, f)

	runs = 0
	_, _ = Shrink(h, &FaultError{Kind: "the one", Step: 8}, 2, try)
	require.Equal(t, 2, runs)
}

func TestAllowedDifferencesAreThoseOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/limits.md")
	require.NoError(t, err)
	_, section, found := strings.Cut(string(page), "## What a client can tell\n")
	require.True(t, found)
	section, _, _ = strings.Cut(section, "\n## ")
	var listed []string
	for _, item := range strings.Split(section, "\n- ")[1:] {
		listed = append(listed, strings.Join(strings.Fields(item), " "))
	}
	require.Equal(t, Allowed(), listed)
}
