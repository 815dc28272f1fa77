package plot

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func grammar() Grammar {
	return Grammar{
		Setting: []string{"peer", "slow"}, Choices: map[string][]string{"PROCESS": {"first", "second"}},
		Verbs: map[string]string{"create": "TOPIC N", "grow": "TOPIC", "kill": "PROCESS", "switch": "", "settle": ""},
	}
}

func TestParseRefusesMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"switch":              "no colon",
		"pear: switch":        `"pear" is not one of peer, slow`,
		": swatch":            `"swatch" is no step`,
		": create alpha":      "create TOPIC N",
		": create alpha zero": "create TOPIC N",
		": kill third":        "kill PROCESS",
	} {
		_, err := grammar().Parse(text)
		require.ErrorContains(t, err, want)
	}
}

func TestShrinkKeepsOnlyWhatTheFaultNeeds(t *testing.T) {
	h, err := grammar().Parse("peer slow: create alpha 1; settle; kill second; switch; settle; grow alpha; kill first; switch")
	require.NoError(t, err)
	runs := 0
	// The fault needs a peer, a switch and a later grow. Without the topic, a history has another fault.
	try := func(h History) *FaultError {
		runs++
		at := func(verb string) int { return slices.IndexFunc(h.Steps, func(s Step) bool { return s.Verb == verb }) }
		switch {
		case at("create") < 0:
			return &FaultError{Kind: "another", Step: 1}
		case h.Has("peer") && at("switch") >= 0 && at("grow") > at("switch"):
			return &FaultError{Kind: "the one", Step: at("grow") + 1}
		}
		return nil
	}
	short, f := Shrink(h, try(h), 100, try)
	require.Equal(t, "peer: create alpha 1; switch; grow alpha", short.String())
	require.Equal(t, &FaultError{Kind: "the one", Step: 3}, f)

	runs = 0
	_, _ = Shrink(h, &FaultError{Kind: "the one", Step: 6}, 2, try)
	require.Equal(t, 2, runs)
}

// Even the steps after a fault are part of the seed, so a history without them may pass.
func TestShrinkReturnsAHistoryThatFails(t *testing.T) {
	h, err := grammar().Parse("peer @3: switch; settle; switch")
	require.NoError(t, err)
	short, _ := Shrink(h, &FaultError{Kind: "rare", Step: 1}, 100, func(History) *FaultError { return nil })
	require.Equal(t, h, short)
}
