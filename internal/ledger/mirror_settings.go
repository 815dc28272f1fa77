package ledger

import (
	"context"
	"maps"
	"time"
)

// MirrorSettings holds the settings that an operator has given a mirror with verbs. They override the configuration
// files on every instance. Any instance may write them, outside of the owners' transactions.
type MirrorSettings struct {
	Name string `json:"name"`
	// Deleted says that the mirror no longer runs. Its partitions' records stay, because a later start in either
	// direction needs them.
	Deleted bool `json:"deleted,omitempty"`
	// UncleanElections switches the support for the source's unclean leader elections. If it is nil, the configuration
	// applies. TopicUncleanElections overrides it per topic.
	UncleanElections      *bool           `json:"uncleanElections,omitempty"`
	TopicUncleanElections map[string]bool `json:"topicUncleanElections,omitempty"`

	By string    `json:"by,omitempty"` // the requester
	At time.Time `json:"at"`
}

// Key returns the entry's key in the ledger topic.
func (m *MirrorSettings) Key() string { return MirrorKey(m.Name) }

// Unclean reports whether a topic is mirrored with support for unclean leader elections. configured is the
// configuration's value. m may be nil.
func (m *MirrorSettings) Unclean(topic string, configured bool) bool {
	if m == nil {
		return configured
	}
	if on, ok := m.TopicUncleanElections[topic]; ok {
		return on
	}
	if m.UncleanElections != nil {
		return *m.UncleanElections
	}
	return configured
}

// Clone returns a copy that the caller may change.
func (m *MirrorSettings) Clone() *MirrorSettings {
	n := *m
	n.TopicUncleanElections = maps.Clone(m.TopicUncleanElections)
	return &n
}

// MirrorSettings returns a mirror's settings, or nil if it has none. The caller must not change them.
func (v *View) MirrorSettings(name string) *MirrorSettings {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.settings[name]
}

// PutMirrorSettings stores a mirror's settings and returns when the view shows them.
func (w *Writer) PutMirrorSettings(ctx context.Context, m *MirrorSettings) error {
	value, err := m.Encode()
	if err != nil {
		return err
	}
	return w.putNamed(ctx, m.Key(), value)
}
