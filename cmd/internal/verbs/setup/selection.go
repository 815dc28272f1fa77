package setup

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// bracketedRE matches the parts of an expression in which a comma has a meaning.
var bracketedRE = regexp.MustCompile(`\{[^}]*\}|\[[^\]]*\]`)

// selectionNotes names what the user has asked to be mirrored, and the file will leave out all the same.
func (p *plan) selectionNotes() (notes []string) {
	topics := p.mirror.Topics
	for _, x := range topics.Include {
		// The file has been loaded, so the expressions compile.
		start, whole := regexp.MustCompile(x).LiteralPrefix()
		if name := strings.Trim(x, "^$"); !strings.ContainsAny(name, `\^$*+?()[]{}|`) { // people rarely escape a name's dots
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
	if p.bothWays && p.OneWay { // only the survey may have decided that
		notes = append(notes, "This file mirrors nothing back. docs/how-to/read-only.md says how to set up the way back")
	} else if p.bothWays {
		notes = append(notes, "The way back needs no flow of its own: after a switch, "+p.src.called()+" follows "+p.dst.called())
	}
	switch {
	case !p.src.enforced:
	case !p.dst.enforced:
		notes = append(notes, "ACLs are not copied, because "+p.dst.called()+" has no authorizer. Every client may do everything there")
	case p.noACLs:
		notes = append(notes, "As in MirrorMaker's file, ACLs are not copied. A switch is refused while "+
			p.dst.called()+" lacks the clients' rules")
	}
	return notes
}
