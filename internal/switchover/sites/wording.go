package sites

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Way names the clusters of one half of an installation. Its messages call From the source, and To the
// destination. Both are empty if the configuration doesn't name the clusters.
type Way struct {
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Whole is the mirror's name if it has waves. A command keeps any other name.
	Whole string `json:"whole,omitempty"`
}

// roles matches a cluster's role after an article, or in a title. The second group is set for a key, such as source.bootstrap.
var roles = regexp.MustCompile(`\b[Tt]he (source|destination)(?: cluster\b)?([-_.]?\w)?|\b((?i:source|destination))( unreachable| can't| not reached| takes)`)

// keys matches the keys that a file with clusters has in each of those instead.
var keys = regexp.MustCompile(`\b(source|destination)\.(bootstrap|ledger_replication_factor)\b`)

// ForLog is Wording for only the commands and the keys. A log's sentences stay the same, so that they can be searched for.
func (w Way) ForLog() problem.Wording { return problem.Wording{Command: w.command, Prose: w.keys} }

func (w Way) keys(text string) string {
	return keys.ReplaceAllStringFunc(text,
		strings.NewReplacer("source.", "cluster "+w.From+"'s ", "destination.", "cluster "+w.To+"'s ").Replace)
}

// Wording puts the half's messages in the clusters' names, and its commands in the form that such an installation takes.
func (w Way) Wording() problem.Wording {
	if w == (Way{}) {
		return problem.Wording{Command: func(c problem.Command) problem.Command { return c }}
	}
	return problem.Wording{Command: w.command, Prose: w.prose}
}

func (w Way) prose(text string) string {
	return roles.ReplaceAllStringFunc(w.keys(text), func(found string) string {
		m := roles.FindStringSubmatch(found)
		role := m[1] + m[3]
		word := "cluster "
		name := w.To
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
	brokers := map[string]string{"SOURCE:9092": w.From, "DESTINATION:9092": w.To}
	switch {
	case len(c) > 2 && c[1] == "--bootstrap-server" && brokers[c[2]] != "":
		return c[:2].With(strings.ToUpper(brokers[c[2]]) + "-BROKER:9092").With(c[3:]...)
	case !c.Ours() || slices.Contains(c, "--to") || slices.Contains(c, "--cluster"):
		return c
	case c[1] == "ledger":
		return c.With("--cluster", w.To)
	case c[1] != "switch":
		return c
	}
	to := w.To
	rest := []string{}
	for i := 2; i < len(c); i++ {
		switch c[i] {
		case "--mirror":
			i++

			// An installation that names its clusters has only one mirror, so --mirror is needed only to name a wave. It is dropped even
			// then if the source is lost, because such a switch moves all waves.
			namesWave := w.Whole != "" && i < len(c) && c[i] != w.Whole
			if namesWave && !slices.Contains(c, "--source-lost") {
				rest = append(rest, "--mirror", c[i])
			}
		case "--back":
			to = w.From
		case "--destination-lost":
			to = w.From
			rest = append(rest, "--lost")
		case "--source-lost":
			rest = append(rest, "--lost")
		default:
			rest = append(rest, c[i])
		}
	}
	return problem.Run("switch --to", to).With(rest...)
}
