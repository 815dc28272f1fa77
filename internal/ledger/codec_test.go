package ledger

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

func sampleRecord() *PartitionState {
	return &PartitionState{
		V:          KindPartitionState.baseFormat(),
		Mirror:     "dc1",
		Topic:      "orders",
		Partition:  3,
		State:      epoch.StateFailed,
		Desired:    epoch.StateMirroring,
		Previous:   epoch.StateMirroring,
		StateEpoch: 7,
		Error:      "source: TLS",
		Retries:    2,
		Log: epoch.Log{
			Start: 5,
			Spans: []epoch.Span{
				{Kind: epoch.Mirrored, Gen: 1, VStart: 5, PStart: 0, PEpoch: 0, PEnd: 40},
				{Kind: epoch.Mirrored, Gen: 2, VStart: 45, PStart: 60, PEpoch: 3, PEnd: -1},
			},
			Chain:    epoch.Chain{{Epoch: 2, Start: 5}, {Epoch: 4, Start: 50}},
			Bump:     10,
			MaxEpoch: 12,
			LastGen:  3,
		},
		Shadow: &epoch.Shadow{
			Log: epoch.Log{
				Spans:    []epoch.Span{{Kind: epoch.Mirrored, Gen: 3, VStart: 5, PStart: 60, PEpoch: 3, PEnd: -1}},
				Chain:    epoch.Chain{{Epoch: 2, Start: 5}},
				Start:    5,
				Bump:     10,
				MaxEpoch: 12,
				LastGen:  3,
			},
			Target: 45, Local: true, Anew: true,
		},
		Lacks:         true,
		Lineage:       "l1",
		TopicID:       ID{1, 2, 3},
		SourceTopicID: ID{15: 9},
		SourceCluster: "srcCluster",
		Path:          []string{"a", "srcCluster"},
		Pairs:         []LastMirrored{{Cluster: "a", TopicID: ID{9}, Lineage: "x", LME: -1, LMO: -1}},
		DiscardLocal:  true,
		CommandSeq:    5,
		Past:          []epoch.Past{{Lineage: "l0", Below: 9}},
		SourceLineage: "sl",
		SourcePast:    []epoch.Past{{Lineage: "sl0", Below: 3}},
		Cut:           &Truncation{From: 50, End: 58},
		Left:          &Left{Offset: 60, Epoch: 4, Timestamp: 1700000000000, SourceEnd: 70, At: time.Unix(3, 0).UTC()},
		Checked:       3,
		CutAt:         6,
		Cleaner:       map[string]string{"min.cleanable.dirty.ratio": "0.5"},
		CopyFrom:      time.Date(2026, 5, 1, 8, 0, 0, 0, time.UTC),
		Plain:         true,
	}
}

func sampleCheckpoint() *Checkpoint {
	return &Checkpoint{
		Topic:      "orders",
		Partition:  3,
		Lineage:    "l1",
		Gen:        2,
		Under:      3,
		V:          60,
		ChainEnd:   59,
		P:          80,
		Position:   61,
		LastEpoch:  4,
		EndShown:   60,
		SourceEnd:  66,
		StateEpoch: 7,
		CaughtUp:   time.Date(2026, 5, 1, 9, 0, 0, 0, time.UTC),
		Open:       true,
		At:         time.Date(2026, 5, 1, 10, 0, 0, 5, time.UTC),
		Released:   true,
	}
}

func sampleInstance() *Instance {
	return &Instance{
		ID:          "a",
		Version:     "1",
		release:     "1",
		Address:     "x:1",
		Started:     time.Unix(1, 0).UTC(),
		Lease:       time.Unix(2, 0).UTC(),
		ServesUntil: time.Unix(2, 0).UTC(),
		Applied:     slices.Repeat([]int64{7}, Partitions),
		Mirrors:     map[string]map[string]string{"dc1": {"acks": "0a"}},
	}
}

func sampleCommand() *Command {
	return &Command{
		Mirror: "dc1", Topic: "orders", Partition: 3, Desired: epoch.StateStopped, Seq: 9, Recover: true, DiscardLocal: true,
		By: Origin{Verb: "me"}, At: time.Unix(4, 0).UTC(),
	}
}

func sampleSettings() *MirrorSettings {
	on := true
	return &MirrorSettings{
		Name:                  "dc1",
		Deleted:               true,
		UncleanElections:      &on,
		TopicUncleanElections: map[string]bool{"orders": false},
		By:                    "me",
		At:                    time.Unix(5, 0).UTC(),
	}
}

func sampleConfigs() *TopicConfigs {
	return &TopicConfigs{Topic: "orders", Set: map[string]string{"retention.ms": "5"}}
}

func sampleACLs() *ACLs {
	return &ACLs{Mirror: "dc1", Shard: 7, Rules: []ACL{{
		Resource:   "TOPIC",
		Name:       "orders",
		Pattern:    "PREFIXED",
		Principal:  "User:a",
		Host:       "*",
		Operation:  "READ",
		Permission: "ALLOW",
		Wanted:     true,
		Added:      true,
	}}}
}

// golden reads a file of testdata. UPDATE_GOLDEN=1 makes those that are missing;
// what is there stands in somebody's ledger, and never changes.
func golden(t *testing.T, now []byte, path ...string) []byte {
	t.Helper()
	file := filepath.Join(append([]string{"testdata"}, path...)...)
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) && os.Getenv("UPDATE_GOLDEN") != "" {
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
		require.NoError(t, os.WriteFile(file, now, 0o644))
		return now
	}
	require.NoError(t, err)
	return b
}

// The bytes of a format never change: a change here is a new format number
// ([Kind.Format]) and new files, made with UPDATE_GOLDEN=1.
func TestFormatIsPinned(t *testing.T) {
	for _, c := range []struct {
		file, key string
		enc       func() ([]byte, error)
		want      any
	}{
		{"record.json", "orders/3", sampleRecord().Encode, sampleRecord()},
		{"checkpoint.json", "c/orders/3", sampleCheckpoint().Encode, sampleCheckpoint()},
		{"instance.json", "i//a", sampleInstance().Encode, sampleInstance()},
		{"command.json", "d/orders/3", sampleCommand().Encode, sampleCommand()},
		{"mirror.json", "m//dc1", sampleSettings().Encode, sampleSettings()},
		{"configs.json", "t//orders", sampleConfigs().Encode, sampleConfigs()},
		{"acls.json", "a//dc1/7", sampleACLs().Encode, sampleACLs()},
	} {
		t.Run(c.file, func(t *testing.T) {
			b, err := c.enc()
			require.NoError(t, err)
			k, err := ParseKey([]byte(c.key))
			require.NoError(t, err)
			stored := golden(t, append(b, '\n'), fmt.Sprint("format", k.Kind.baseFormat()), c.file)
			require.JSONEq(t, string(stored), string(b))
			got, err := Decode([]byte(c.key), stored)
			require.NoError(t, err)
			require.Equal(t, c.want, got)
		})
	}
}

// A field more, at any depth, is a new format number too: what a sample leaves
// out would be refused by a program that doesn't know it, as garbled.
func TestFieldsArePinned(t *testing.T) {
	// The names of Go types are not stored, but the golden files have them, and never change.
	pinnedNames := strings.NewReplacer(
		"ledger.LastMirrored ", "ledger.Pair ",
		"ledger.Truncation ", "ledger.Cut ",
		"ledger.WriteActivity ", "ledger.Writing ",
		"jsontext.Value", "json.RawMessage", // the latter is an alias since Go 1.27
	)
	for kind := KindPartitionState; kind <= KindNote; kind++ {
		for format := kind.baseFormat(); format <= kind.Format(); format++ {
			var lines []string
			fieldsOf(kind.storedType(), "", format, &lines)
			now := pinnedNames.Replace(strings.Join(lines, "\n")) + "\n"
			require.Equal(t, string(golden(t, []byte(now), fmt.Sprint("format", format), fmt.Sprintf("fields-%d.txt", kind))), now,
				"kind %d has other fields than format %d: give a new field the tag since:\"%d\"", kind, format, kind.Format()+1)
		}
	}
}

func TestValuesAreWrittenInTheOldestFormat(t *testing.T) {
	r := sampleRecord()
	r.V, r.Left.Open = 5, []epoch.Txn{{Producer: 7, First: 58}}
	b, err := r.Encode()
	require.NoError(t, err)
	got, err := Decode([]byte(r.Key()), b)
	require.NoError(t, err)
	require.Equal(t, r, got)

	r.Left.Open = r.Left.Open[:0]
	b, err = r.Encode()
	require.NoError(t, err)
	require.JSONEq(t, string(golden(t, nil, "format4", "record.json")), string(b))
}

func fieldsOf(t reflect.Type, at string, format int, out *[]string) {
	switch {
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) || t == reflect.TypeFor[time.Time]():
	case t.Kind() == reflect.Pointer, t.Kind() == reflect.Slice, t.Kind() == reflect.Map:
		fieldsOf(t.Elem(), at, format, out)
	case t.Kind() == reflect.Struct:
		for i := range t.NumField() {
			f := t.Field(i)
			if !f.IsExported() || sinceOf(f) > format {
				continue
			}
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.Anonymous && name == "" {
				fieldsOf(f.Type, at, format, out)
				continue
			}
			*out = append(*out, strings.TrimSpace(fmt.Sprintf("%s.%s %s %s", at, name, f.Type, f.Tag.Get("json")[len(name):])))
			fieldsOf(f.Type, at+"."+name, format, out)
		}
	}
}

func TestFormatsBeforeTheFirstReleaseAreRefused(t *testing.T) {
	for key, format := range map[string]int{"orders/3": 3, "c/orders/3": 1} {
		_, err := Decode([]byte(key), fmt.Appendf(nil, `{"v":%d,"topic":"orders","partition":3}`, format))
		require.ErrorContains(t, err, "older than any release")
	}
}

// An older program refuses what a newer one has written, of each kind, whatever
// else it says, and names the key.
func TestNewerFormatsAreRefused(t *testing.T) {
	for _, key := range []string{"orders/3", "c/orders/3", "i//a", "d/orders/3", "m//dc1", "t//orders", "a//dc1/7"} {
		k, err := ParseKey([]byte(key))
		require.NoError(t, err)
		_, err = Decode([]byte(key), fmt.Appendf(nil, `{"v":%d,"topic":{"new":"shape"}}`, k.Kind.Format()+1))
		require.ErrorIs(t, err, ErrNewer, key)
		require.ErrorContains(t, err, fmt.Sprintf("%q", key))
	}
}

// Every field of the exported types is stored: none is forgotten when one is
// added.
func TestEveryFieldIsStored(t *testing.T) {
	record, command := sampleRecord(), sampleCommand()
	record.Causes.OwnRecords, command.CatchUp = true, true // the golden files have neither, so codec_texts_test.go stores them
	for _, v := range []any{
		*record, *sampleCheckpoint(), *sampleInstance(), *command, *sampleSettings(),
		*sampleConfigs(), *sampleACLs(), sampleACLs().Rules[0],
	} {
		rv := reflect.ValueOf(v)
		for i := range rv.NumField() {
			require.False(t, rv.Field(i).IsZero() && rv.Type().Field(i).IsExported() && sinceOf(rv.Type().Field(i)) == 0,
				"%T.%s has no value in the sample", v, rv.Type().Field(i).Name)
		}
	}
}

func TestDecodeRefuses(t *testing.T) {
	good, err := sampleRecord().Encode()
	require.NoError(t, err)
	edit := func(f func(m map[string]any)) string {
		var m map[string]any
		require.NoError(t, json.Unmarshal(good, &m))
		f(m)
		b, err := json.Marshal(m)
		require.NoError(t, err)
		return string(b)
	}
	for name, c := range map[string]struct{ value, want string }{
		"empty":     {"", "garbled"},
		"cut":       {string(good[:len(good)-10]), "garbled"},
		"trailing":  {string(good) + "{}", "garbled"},
		"no object": {"[1]", "garbled"},
		"no format": {edit(func(m map[string]any) { delete(m, "v") }), "no format number"},
		"format 0":  {edit(func(m map[string]any) { m["v"] = 0 }), "format 0"},
		"newer": {
			edit(func(m map[string]any) { m["v"] = KindPartitionState.Format() + 1; m["state"] = map[string]any{} }), "newer format",
		},
		"unknown field":   {edit(func(m map[string]any) { m["shade"] = 1 }), "shade"},
		"unknown state":   {edit(func(m map[string]any) { m["state"] = "RESTING" }), "RESTING"},
		"other key":       {edit(func(m map[string]any) { m["partition"] = 4 }), "orders/4"},
		"no state epoch":  {edit(func(m map[string]any) { m["stateEpoch"] = 0 }), "state epoch"},
		"broken topic id": {edit(func(m map[string]any) { m["topicId"] = "0102" }), "hex digits"},
		"broken log":      {edit(func(m map[string]any) { m["maxEpoch"] = 1 }), "virtual log"},
		"not utf-8":       {strings.Replace(string(good), "TLS", "\xff", 1), "UTF-8"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Decode([]byte("orders/3"), []byte(c.value))
			require.ErrorContains(t, err, c.want)
			require.ErrorContains(t, err, `"orders/3"`)
			if name == "newer" {
				require.ErrorIs(t, err, ErrNewer)
			}
		})
	}
	v, err := Decode([]byte("orders/3"), nil)
	require.NoError(t, err)
	require.Nil(t, v)
}

func TestEncodeRefusesWhatCannotBeRead(t *testing.T) {
	r := sampleRecord()
	r.State = "X"
	_, err := r.Encode()
	require.ErrorContains(t, err, "not written")
	r = sampleRecord()
	r.Log.MaxEpoch = 0
	_, err = r.Encode()
	require.ErrorContains(t, err, "virtual log")
}

func TestNextSharesNothing(t *testing.T) {
	r := sampleRecord()
	n := r.Next()
	require.Equal(t, r.StateEpoch+1, n.StateEpoch)
	n.Path[0], n.Pairs[0].LMO, n.Log.Spans[0].VStart, n.Log.Chain[0].Start = "z", 9, 9, 9
	require.Equal(t, sampleRecord(), r)
}

func FuzzDecode(f *testing.F) {
	for key, enc := range map[string]func() ([]byte, error){
		"orders/3":   sampleRecord().Encode,
		"c/orders/3": sampleCheckpoint().Encode,
		"i//a":       sampleInstance().Encode,
		"d/orders/3": sampleCommand().Encode,
		"m//dc1":     sampleSettings().Encode,
		"t//orders":  sampleConfigs().Encode,
		"a//dc1/7":   sampleACLs().Encode,
	} {
		b, err := enc()
		if err != nil {
			f.Fatal(err)
		}
		f.Add([]byte(key), b)
	}
	f.Add([]byte("orders/3"), []byte(`{"v":2}`))
	f.Add([]byte("x"), []byte("{}"))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		v, err := Decode(key, value)
		if err != nil {
			if v != nil {
				t.Fatalf("an error and a value: %v, %v", v, err)
			}
			return
		}
		// What is read is written again and read as the same.
		var b []byte
		switch v := v.(type) {
		case nil:
			return
		case interface{ Encode() ([]byte, error) }:
			b, err = v.Encode()
		default:
			t.Fatalf("no encoder: %T", v)
		}
		if err != nil {
			t.Fatalf("read, but not written: %v", err)
		}
		again, err := Decode(key, b)
		if err != nil {
			t.Fatalf("written, but not read: %v", err)
		}
		if a, b := asJSON(t, v), asJSON(t, again); a != b {
			t.Fatalf("changed:\n%s\n%s", a, b)
		}
	})
}

func asJSON(t *testing.T, v any) string {
	if r, ok := v.(*PartitionState); ok { // the format read is not what is written
		c := *r
		c.V = 0
		v = &c
	}
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
