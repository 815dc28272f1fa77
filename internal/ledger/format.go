package ledger

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
)

// A release refuses a value whose format version it doesn't know. To let old and new instances run side by side, every value is written in
// the oldest format version that can represent it. A field that was added after the base version has the tag since:"N". Such a field is
// omitted when it is empty, and raises the value's version to N when it is set.

// baseFormat returns the oldest format version in which this release writes entries of the kind.
func (k Kind) baseFormat() int {
	switch k {
	case KindPartitionState:
		return 4
	case KindNote:
		return 1
	}
	return 2
}

// storedType returns the Go type that defines the JSON form of the kind's values.
func (k Kind) storedType() reflect.Type {
	switch k {
	case KindCheckpoint:
		return reflect.TypeFor[checkpointJSON]()
	case KindInstance:
		return reflect.TypeFor[instanceJSON]()
	case KindCommand:
		return reflect.TypeFor[commandJSON]()
	case KindMirror:
		return reflect.TypeFor[mirrorSettingsJSON]()
	case KindConfigs:
		return reflect.TypeFor[topicConfigsJSON]()
	case KindACLs:
		return reflect.TypeFor[aclsJSON]()
	case KindNote:
		return reflect.TypeFor[noteJSON]()
	}
	return reflect.TypeFor[partitionStateJSON]()
}

// Format returns the newest format version in which this release can read entries of the kind. A newer version is refused with [ErrNewer].
// Files under testdata pin the fields of each version.
func (k Kind) Format() int { return max(k.baseFormat(), layouts[k.storedType()].newest) }

func sinceOf(f reflect.StructField) int {
	tag, ok := f.Tag.Lookup("since")
	if !ok {
		return 0
	}
	n, _ := strconv.Atoi(tag) // TestFieldsArePinned catches a tag that is not a number.
	return n
}

// formatLayout lists the fields of a stored struct that were added in later format versions. It is used to find the oldest format version
// in which a ledger value can be written.
type formatLayout struct {
	newest int // the highest format version that any of the fields needs, at any depth
	fields []versionedField
}

// versionedField describes a field of a ledger entry's struct that was added in a later format version, or that contains such a field. If
// the field is set, the entry must be written in that later version.
type versionedField struct {
	index, since int
	inner        formatLayout
}

// layouts holds the formatLayout of each stored type, and never changes. Reading the struct tags for each value would cost more than
// encoding its JSON.
var layouts = func() map[reflect.Type]formatLayout {
	all := map[reflect.Type]formatLayout{}
	for _, k := range []Kind{KindPartitionState, KindCheckpoint, KindInstance, KindCommand, KindMirror, KindConfigs, KindACLs, KindNote} {
		all[k.storedType()] = layoutOf(k.storedType())
	}
	return all
}()

func layoutOf(t reflect.Type) (l formatLayout) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		return layoutOf(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if !f.IsExported() {
				continue
			}
			if x := (versionedField{f.Index[0], sinceOf(f), layoutOf(f.Type)}); x.since+x.inner.newest > 0 {
				l.newest = max(l.newest, x.since, x.inner.newest)
				l.fields = append(l.fields, x)
			}
		}
	}
	return l
}

// requiredFormat returns the highest format version that any non-empty field of v needs.
func (l formatLayout) requiredFormat(v reflect.Value) (format int) {
	switch v.Kind() {
	case reflect.Pointer:
		return l.requiredFormat(v.Elem())
	case reflect.Slice:
		for i := 0; i < v.Len() && l.newest > 0; i++ {
			format = max(format, l.requiredFormat(v.Index(i)))
		}
	case reflect.Struct:
		for _, f := range l.fields {
			x := v.Field(f.index)
			if !isUnset(x) {
				format = max(format, f.since, f.inner.requiredFormat(x))
			}
		}
	}
	return format
}

// isUnset reports whether a field is empty. An empty field is omitted from the JSON if it belongs to a newer format version, so the value
// can be written in an older version.
func isUnset(x reflect.Value) bool {
	if x.IsZero() {
		return true
	}
	// A slice or map without elements is omitted too, even if it is not nil.
	return (x.Kind() == reflect.Slice || x.Kind() == reflect.Map) && x.Len() == 0
}

// marshal sets the format version of a value and encodes the value as JSON. stored must be a pointer to the kind's storedType.
func marshal(kind Kind, key string, stored any) ([]byte, error) {
	v := reflect.ValueOf(stored).Elem()
	v.FieldByName("V").SetInt(int64(max(kind.baseFormat(), layouts[v.Type()].requiredFormat(v))))
	b, err := json.Marshal(stored)
	if err != nil {
		return nil, fmt.Errorf("ledger entry %q: %w", key, err)
	}
	return b, nil
}
