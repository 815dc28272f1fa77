package setup

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// bracketedRE matches the parts of a regular expression in which a comma is legitimate: repetition counts and character classes.
var bracketedRE = regexp.MustCompile(`\{[^}]*\}|\[[^\]]*\]`)

// selectionNotes returns remarks for the operator about anything that was requested for mirroring, but that the new configuration will not
// mirror.
func (p *draft) selectionNotes() (notes []string) {
	topics := p.mirror.Topics
	for _, x := range topics.Include {
		// The configuration has been loaded, so its expressions compile.
		start, whole := regexp.MustCompile(x).LiteralPrefix()
		if name := strings.Trim(x, "^$"); !strings.ContainsAny(name, `\^$*+?()[]{}|`) {
			// Treat dots as literal, because people rarely escape the dots in a topic's name.
			start, whole = name, true
		}
		excluding := slices.IndexFunc(topics.Exclude, func(exclude string) bool {
			re := regexp.MustCompile(`^(?:` + exclude + `)$`)
			return re.MatchString(start) && (whole || re.MatchString(start+"\x00"))
		})
		switch {
		case strings.Contains(bracketedRE.ReplaceAllString(x, ""), ","):
			notes = append(notes, fmt.Sprintf("%q has a comma, which no topic's name has. Give --topics once for each expression", x))
		case whole && ledger.IsLockstepTopic(start):
			notes = append(notes, fmt.Sprintf("%q is a topic of Lockstep itself, and is never mirrored", x))
		case excluding >= 0:
			notes = append(notes, fmt.Sprintf("%q selects nothing, because %q of topics.exclude wins. Narrow that in the file",
				x, topics.Exclude[excluding]))
		}
	}
	if p.bothWays && p.OneWay {
		// MirrorMaker's file replicates in both directions, but the new configuration won't. The user may not expect that, because OneWay
		// is also set automatically for a source that is too old.
		notes = append(notes, "This file mirrors nothing back. docs/how-to/read-only.md says how to set up the way back")
	} else if p.bothWays {
		notes = append(notes, "The way back needs no flow of its own: after a switch, "+p.src.displayName()+" follows "+p.dst.displayName())
	}
	switch {
	case !p.src.hasAuthorizer:
	case !p.dst.hasAuthorizer:
		notes = append(notes, "ACLs are not copied, because "+p.dst.displayName()+
			" has no authorizer. Every client may do everything there")
	case p.noACLs:
		notes = append(notes, "As in MirrorMaker's file, ACLs are not copied. A switch is refused while "+
			p.dst.displayName()+" lacks the clients' rules")
	}
	return notes
}
