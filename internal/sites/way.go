package sites

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Way names the clusters of one half of an installation at two sites. Its messages call From the source, and To the
// destination. Both are empty in any other installation.
type Way struct {
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Whole is the mirror's name if it has waves. A command keeps any other name.
	Whole string `json:"whole,omitempty"`
}

// roles matches a cluster's role after an article, or in a title. The second group is set for a key, such as source.bootstrap.
var roles = regexp.MustCompile(`\b[Tt]he (source|destination)(?: cluster\b)?([-_.]?\w)?|\b((?i:source|destination))( unreachable| can't| not reached| takes)`)

// Wording puts the half's messages in the clusters' names, and its commands in the form that such an installation takes.
func (w Way) Wording() problem.Wording {
	if w == (Way{}) {
		return problem.Wording{Command: func(c problem.Command) problem.Command { return c }}
	}
	return problem.Wording{Command: w.command, Prose: w.prose}
}

func (w Way) prose(text string) string {
	return roles.ReplaceAllStringFunc(text, func(found string) string {
		m := roles.FindStringSubmatch(found)
		role, word, name := m[1]+m[3], "cluster ", w.To
		if m[2] != "" {
			return found
		}
		if found[0] < 'a' {
			word = "Cluster "
		}
		if strings.EqualFold(role, "source") {
			name = w.From
		}
		return word + name + m[4]
	})
}

func (w Way) command(c problem.Command) problem.Command {
	switch {
	case !c.Ours() || slices.Contains(c, "--to") || slices.Contains(c, "--cluster"):
		return c
	case c[1] == "ledger":
		return c.With("--cluster", w.To)
	case c[1] != "switch":
		return c
	}
	to, rest := w.To, []string{}
	for i := 2; i < len(c); i++ {
		switch c[i] {
		case "--mirror":
			if i++; w.Whole != "" && i < len(c) && c[i] != w.Whole && !slices.Contains(c, "--source-lost") {
				rest = append(rest, "--mirror", c[i])
			}
		case "--back":
			to = w.From
		case "--destination-lost":
			to, rest = w.From, append(rest, "--lost")
		case "--source-lost":
			rest = append(rest, "--lost")
		default:
			rest = append(rest, c[i])
		}
	}
	return problem.Run("switch --to", to).With(rest...)
}
