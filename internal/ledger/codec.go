package ledger

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// ErrNewer means that a newer release of Lockstep wrote the value. The whole entry is treated as unreadable. It is never read in part,
// because this release can't know what the other fields mean.
var ErrNewer = errors.New("written in a newer format; run the same version of lockstep everywhere")

// partitionStateJSON is the JSON form in which a mirrored partition's [PartitionState] is stored in the ledger topic.
type partitionStateJSON struct {
	V         int    `json:"v"`
	Mirror    string `json:"mirror"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`

	State      State  `json:"state"`
	Desired    State  `json:"desired,omitempty"`
	Previous   State  `json:"previous,omitempty"`
	StateEpoch int64  `json:"stateEpoch"`
	Error      string `json:"error,omitempty"`
	Retries    int    `json:"retries,omitempty"`

	epoch.Log               // The log's fields are inlined in the JSON. A golden test pins them for each format version.
	Shadow    *epoch.Shadow `json:"shadow,omitempty"`

	Lacks    bool              `json:"lacks,omitempty"`
	Cleaner  map[string]string `json:"cleaner,omitempty"`
	CopyFrom time.Time         `json:"copyFrom,omitzero"`
	Plain    bool              `json:"plain,omitempty"`

	Lineage       string         `json:"lineage"`
	TopicID       ID             `json:"topicId"`
	SourceTopicID ID             `json:"sourceTopicId"`
	SourceCluster string         `json:"sourceCluster"`
	Path          []string       `json:"path,omitempty"`
	Pairs         []LastMirrored `json:"pairs,omitempty"`
	DiscardLocal  bool           `json:"discardLocal,omitempty"`

	CommandSeq    int64        `json:"commandSeq,omitempty"`
	Past          []epoch.Past `json:"past,omitempty"`
	SourceLineage string       `json:"sourceLineage,omitempty"`
	SourcePast    []epoch.Past `json:"sourcePast,omitempty"`
	Left          *Left        `json:"left,omitempty"`
	Cut           *Truncation  `json:"cut,omitempty"`
	Checked       int32        `json:"checked,omitempty"`
	CutAt         int64        `json:"cutAt,omitempty"`
}

// mirrorSettingsJSON is the JSON form in which [MirrorSettings] are stored in the ledger topic. It adds the format version.
type mirrorSettingsJSON struct {
	V int `json:"v"`
	MirrorSettings
}

// topicConfigsJSON is the JSON form in which the ledger stores the configs that Lockstep has set on a topic. It adds the format version to
// [TopicConfigs].
type topicConfigsJSON struct {
	V int `json:"v"`
	TopicConfigs
}

// aclsJSON is the JSON form in which the ledger stores one shard of a mirror's ACLs. It adds the format version to [ACLs].
type aclsJSON struct {
	V int `json:"v"`
	ACLs
}

// Decode decodes an entry of the ledger topic. Depending on the key, it returns a *[PartitionState], *[Checkpoint], *[Command],
// *[Instance], *[MirrorSettings], *[TopicConfigs], *[ACLs] or *[Note]. It returns nil for a tombstone.
//
// Decode refuses an unknown format version ([ErrNewer]), an unknown field, a value that belongs to another key, and an offset mapping
// ([epoch.Log]) that breaks its invariants. Every error contains the key.
func Decode(key, value []byte) (any, error) {
	k, err := ParseKey(key)
	if err != nil {
		return nil, err
	}
	if value == nil {
		return nil, nil //nolint:nilnil // a tombstone is no error and no entry
	}
	v, err := decodeAs(k, value)
	if err != nil {
		return nil, fmt.Errorf("ledger entry %q: %w", k, err)
	}
	return v, nil
}

func decodeAs(k Key, value []byte) (any, error) {
	switch k.Kind {
	case KindCheckpoint:
		return decodeCheckpoint(k, value)
	case KindInstance:
		return decodeInstance(k, value)
	case KindCommand:
		return decodeCommand(k, value)
	case KindMirror:
		return decodeMirrorSettings(k, value)
	case KindConfigs:
		return decodeTopicConfigs(k, value)
	case KindACLs:
		return decodeACLs(k, value)
	case KindNote:
		return decodeNote(k, value)
	}
	return decodePartitionState(k, value)
}

func decodePartitionState(k Key, value []byte) (*PartitionState, error) {
	if lost := decodeLost(value); lost != nil {
		return nil, lost
	}
	var j partitionStateJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.Topic != k.Topic || j.Partition != k.Partition {
		return nil, fmt.Errorf("the value is about %s", PartitionKey(j.Topic, j.Partition))
	}
	r := &PartitionState{
		V:             j.V,
		Mirror:        j.Mirror,
		Topic:         j.Topic,
		Partition:     j.Partition,
		State:         j.State,
		Desired:       j.Desired,
		Previous:      j.Previous,
		StateEpoch:    j.StateEpoch,
		Error:         j.Error,
		Retries:       j.Retries,
		Log:           j.Log,
		Shadow:        j.Shadow,
		Lacks:         j.Lacks,
		Cleaner:       j.Cleaner,
		CopyFrom:      j.CopyFrom,
		Plain:         j.Plain,
		Lineage:       j.Lineage,
		TopicID:       j.TopicID,
		SourceTopicID: j.SourceTopicID,
		SourceCluster: j.SourceCluster,
		Path:          j.Path,
		Pairs:         j.Pairs,
		DiscardLocal:  j.DiscardLocal,
		CommandSeq:    j.CommandSeq,
		Past:          j.Past,
		SourceLineage: j.SourceLineage,
		SourcePast:    j.SourcePast,
		Left:          j.Left,
		Cut:           j.Cut,
		Checked:       j.Checked,
		CutAt:         j.CutAt,
		Causes:        decodeCauses(j.Error, j.Left),
	}
	if err := r.validate(); err != nil {
		return nil, err
	}
	return r, nil
}

// validate checks the rules that a partition's state must satisfy, both when it is read and when it is written.
func (r *PartitionState) validate() error {
	switch {
	case !r.State.Valid():
		return fmt.Errorf("unknown state %q", r.State)
	case r.Desired != "" && !r.Desired.Valid(), r.Previous != "" && !r.Previous.Valid():
		return fmt.Errorf("unknown desired or previous state %q, %q", r.Desired, r.Previous)
	case r.StateEpoch < 1:
		return fmt.Errorf("state epoch %d, want 1 or more", r.StateEpoch)
	}
	err := r.Log.Validate()
	if err == nil {
		err = r.Shadow.Validate(&r.Log)
	}
	if err != nil {
		return fmt.Errorf("virtual log: %w", err)
	}
	return nil
}

func decodeMirrorSettings(k Key, value []byte) (*MirrorSettings, error) {
	var j mirrorSettingsJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.Name != k.ID {
		return nil, fmt.Errorf("the value is about mirror %q", j.Name)
	}
	return &j.MirrorSettings, nil
}

func decodeTopicConfigs(k Key, value []byte) (*TopicConfigs, error) {
	var j topicConfigsJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.Topic != k.ID {
		return nil, fmt.Errorf("the value is about topic %q", j.Topic)
	}
	return &j.TopicConfigs, nil
}

func decodeACLs(k Key, value []byte) (*ACLs, error) {
	var j aclsJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.Key() != k.String() {
		return nil, fmt.Errorf("the value is about %q", j.Key())
	}
	return &j.ACLs, nil
}

// unmarshal decodes one JSON object. It refuses an unknown format version, an unknown field, and any data after the object.
func unmarshal(value []byte, kind Kind, into any) error {
	if !utf8.Valid(value) {
		return errors.New("garbled: not UTF-8")
	}
	format, err := formatOf(value)
	if err != nil {
		return err
	}
	switch {
	case format > kind.baseFormat() && format > kind.Format():
		return fmt.Errorf("format %d, newest known here %d: %w", format, kind.Format(), ErrNewer)
	case format < 1:
		return fmt.Errorf("garbled: format %d", format)
	case format < kind.baseFormat():
		return fmt.Errorf("format %d is older than any release: see \"The ledger topic is lost or unreadable\" in docs/troubleshooting.md",
			format)
	}
	d := json.NewDecoder(bytes.NewReader(value))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("garbled: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("garbled: something follows the value")
	}
	return nil
}

// formatOf returns a value's format version. Lockstep always writes the version as the first field.
func formatOf(value []byte) (int, error) {
	if rest, ok := bytes.CutPrefix(value, []byte(`{"v":`)); ok {
		if digits, _, ok := bytes.Cut(rest, []byte{','}); ok {
			if n, err := strconv.Atoi(string(digits)); err == nil {
				return n, nil
			}
		}
	}
	var head map[string]json.RawMessage
	if err := json.Unmarshal(value, &head); err != nil {
		return 0, fmt.Errorf("garbled: %w", err)
	}
	var format int
	if err := json.Unmarshal(head["v"], &format); err != nil {
		return 0, errors.New(`garbled: no format number in "v"`)
	}
	return format, nil
}

// Encode returns the state as JSON, in the oldest format version that can represent it. Encode refuses a state that [Decode] would refuse,
// so that an unreadable entry never reaches the ledger.
func (r *PartitionState) Encode() ([]byte, error) {
	key := r.Key()
	k, err := ParseKey([]byte(key))
	if err == nil && k.Kind != KindPartitionState {
		err = fmt.Errorf("%q is no topic", r.Topic)
	}
	err = cmp.Or(err, r.validate())
	if err != nil {
		return nil, fmt.Errorf("not written: ledger entry %q: %w", key, err)
	}
	return marshal(KindPartitionState, key, &partitionStateJSON{
		Mirror:        r.Mirror,
		Topic:         r.Topic,
		Partition:     r.Partition,
		State:         r.State,
		Desired:       r.Desired,
		Previous:      r.Previous,
		StateEpoch:    r.StateEpoch,
		Error:         r.Error,
		Retries:       r.Retries,
		Log:           r.Log,
		Shadow:        r.Shadow,
		Lacks:         r.Lacks,
		Cleaner:       r.Cleaner,
		CopyFrom:      r.CopyFrom,
		Plain:         r.Plain,
		Lineage:       r.Lineage,
		TopicID:       r.TopicID,
		SourceTopicID: r.SourceTopicID,
		SourceCluster: r.SourceCluster,
		Path:          r.Path,
		Pairs:         r.Pairs,
		DiscardLocal:  r.DiscardLocal,
		CommandSeq:    r.CommandSeq,
		Past:          r.Past,
		SourceLineage: r.SourceLineage,
		SourcePast:    r.SourcePast,
		Left:          r.Left,
		Cut:           r.Cut,
		Checked:       r.Checked,
		CutAt:         r.CutAt,
	})
}

// Encode returns the settings as JSON, in the oldest format version that can represent them.
func (m *MirrorSettings) Encode() ([]byte, error) {
	return marshal(KindMirror, m.Key(), &mirrorSettingsJSON{MirrorSettings: *m})
}

// Encode returns the configs as JSON, in the oldest format version that can represent them.
func (c *TopicConfigs) Encode() ([]byte, error) {
	return marshal(KindConfigs, c.Key(), &topicConfigsJSON{TopicConfigs: *c})
}

// Encode returns the ACLs as JSON, in the oldest format version that can represent them.
func (a *ACLs) Encode() ([]byte, error) {
	return marshal(KindACLs, a.Key(), &aclsJSON{ACLs: *a})
}
