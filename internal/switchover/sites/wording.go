package sites

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Direction has the names of the two clusters for one direction of mirroring: From is the source, and To is the destination. It is used to
// rewrite messages with the clusters' real names. Both names are empty if the configuration doesn't name the clusters.
type Direction struct {
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Whole is the mirror's name if the mirror has waves. Messages suggest commands, and --mirror is removed from a suggested switch unless
	// it names a wave. Whole serves to tell the mirror's own name from a wave's.
	Whole string `json:"whole,omitempty"`
}

// roles finds the words "source" and "destination" in a message, so that they can be replaced with the clusters' names. It matches them
// after "the", and in short phrases such as "Source unreachable". Its second capture group is non-empty if the word begins a configuration
// key such as source.bootstrap, which must not be replaced.
var roles = regexp.MustCompile(`\b[Tt]he (source|destination)(?: cluster\b)?([-_.]?\w)?|\b((?i:source|destination))( unreachable| can't| not reached| takes)`)

// keys finds configuration keys such as source.bootstrap in a message, so that they can be reworded. A configuration that names its
// clusters has these keys under each cluster, not under source and destination.
var keys = regexp.MustCompile(`\b(source|destination)\.(bootstrap|ledger_replication_factor)\b`)

// ForLog returns the functions that adapt log messages to a configuration that names its clusters. They rewrite only suggested commands and
// configuration keys. The sentences keep the words "source" and "destination", so that operators can search for them.
func (w Direction) ForLog() problem.Wording {
	return problem.Wording{Command: w.rewriteCommand, Prose: w.rewriteKeys}
}

func (w Direction) rewriteKeys(text string) string {
	return keys.ReplaceAllStringFunc(text,
		strings.NewReplacer("source.", "cluster "+w.From+"'s ", "destination.", "cluster "+w.To+"'s ").Replace)
}

// Wording returns the functions that replace "source" and "destination" in messages with the clusters' names. The functions also rewrite
// suggested commands into the form for an installation with named clusters.
func (w Direction) Wording() problem.Wording {
	if w == (Direction{}) {
		return problem.Wording{Command: func(c problem.Command) problem.Command { return c }}
	}
	return problem.Wording{Command: w.rewriteCommand, Prose: w.rewriteProse}
}

func (w Direction) rewriteProse(text string) string {
	return roles.ReplaceAllStringFunc(w.rewriteKeys(text), func(found string) string {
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

func (w Direction) rewriteCommand(c problem.Command) problem.Command {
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

			// The command is being rewritten for a configuration with the key `clusters`, which has only one mirror. So --mirror is needed
			// only to name a wave. If the source is lost, the flag is dropped even for a wave, because such a switch moves all waves.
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
