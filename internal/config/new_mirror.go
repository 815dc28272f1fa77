package config

import "github.com/lockstep-kafka/lockstep/internal/topics/systopic"

// NewMirror returns what a new file begins with. The defaults leave out every name with two leading underscores, and so some
// applications' topics. They stay as they are, because an upgrade must not change what a file selects.
func NewMirror() Mirror {
	m := DefaultMirror()
	m.Topics.Exclude = []string{systopic.Expression()}
	return m
}

// SystemACLs returns the entry of acls.exclude that goes with the topics of [NewMirror].
func SystemACLs() string { return "topic:" + systopic.Expression() }
