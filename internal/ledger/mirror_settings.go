package ledger

import (
	"context"
	"maps"
	"time"
)

// MirrorSettings is the ledger entry with the settings that an operator has given a mirror through commands. These settings override the
// configuration files on every instance. Any instance may write the entry, without a transaction.
type MirrorSettings struct {
	Name string `json:"name"`
	// Deleted says that the mirror no longer runs. The states of its partitions stay in the ledger, because they are needed if mirroring
	// later starts again in either direction.
	Deleted bool `json:"deleted,omitempty"`
	// UncleanElections says what happens when the source loses records in an unclean leader election. If it is true, Lockstep hides those
	// records in the copy too. If it is false, the partition becomes FAILED. If it is nil, the configuration applies. TopicUncleanElections
	// overrides it per topic.
	UncleanElections      *bool           `json:"uncleanElections,omitempty"`
	TopicUncleanElections map[string]bool `json:"topicUncleanElections,omitempty"`

	By string    `json:"by,omitempty"` // who changed the settings
	At time.Time `json:"at"`
}

// Key returns the entry's key in the ledger topic.
func (m *MirrorSettings) Key() string { return MirrorKey(m.Name) }

// SupportsUnclean reports whether a topic is mirrored with support for unclean leader elections. configured is the value from the
// configuration file. m may be nil.
func (m *MirrorSettings) SupportsUnclean(topic string, configured bool) bool {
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

// PutMirrorSettings stores a mirror's settings. It returns when this instance has read them back.
func (w *Writer) PutMirrorSettings(ctx context.Context, m *MirrorSettings) error {
	value, err := m.Encode()
	if err != nil {
		return err
	}
	return w.putGlobal(ctx, m.Key(), value)
}
