package config

import "github.com/lockstep-kafka/lockstep/internal/topics/systopic"

// NewMirror returns the initial settings of a mirror in a newly written configuration file. These settings exclude only system topics. In
// contrast, [DefaultMirror] excludes every topic that begins with two underscores, including some applications' topics. That default can't
// be changed, because an upgrade must not change which topics an existing file selects.
func NewMirror() Mirror {
	m := DefaultMirror()
	m.Topics.Exclude = []string{systopic.Expression()}
	return m
}

// SystemACLs returns an expression for acls.exclude that matches the ACLs of system topics. [NewMirror] excludes the same topics from
// mirroring.
func SystemACLs() string { return "topic:" + systopic.Expression() }
