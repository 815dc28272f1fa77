package ledger

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
)

// A program refuses a value whose format it doesn't know. So that old and new
// instances can run side by side, every value is written in the oldest format
// that holds it: a field that was added after the base format carries the tag
// since:"N", is omitted when empty, and raises the value's format to N when set.

// baseFormat is the oldest format of a kind that this program writes.
func (k Kind) baseFormat() int {
	switch k {
	case KindRecord:
		return 4
	case KindNote:
		return 1
	}
	return 2
}

// stored is the type of a kind's values as they stand in the topic.
func (k Kind) stored() reflect.Type {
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
	return reflect.TypeFor[recordJSON]()
}

// Format is the newest format of a kind that this program reads. It refuses a
// newer one with [ErrNewer]. Files under testdata pin the fields of each format.
func (k Kind) Format() int { return max(k.baseFormat(), layouts[k.stored()].newest) }

func sinceOf(f reflect.StructField) int {
	tag, ok := f.Tag.Lookup("since")
	if !ok {
		return 0
	}
	n, _ := strconv.Atoi(tag) // TestFieldsArePinned finds a tag that is no number
	return n
}

// layout lists the fields of a struct that can raise a value's format.
type layout struct {
	newest int // the highest format that one of them names, at any depth
	fields []laterField
}

type laterField struct {
	index, since int
	inner        layout
}

// layouts has one for each stored type, and never changes. Reading the tags for each value would cost more than its JSON.
var layouts = func() map[reflect.Type]layout {
	all := map[reflect.Type]layout{}
	for _, k := range []Kind{KindRecord, KindCheckpoint, KindInstance, KindCommand, KindMirror, KindConfigs, KindACLs, KindNote} {
		all[k.stored()] = layoutOf(k.stored())
	}
	return all
}()

func layoutOf(t reflect.Type) (l layout) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		return layoutOf(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if !f.IsExported() {
				continue
			}
			if x := (laterField{f.Index[0], sinceOf(f), layoutOf(f.Type)}); x.since+x.inner.newest > 0 {
				l.newest = max(l.newest, x.since, x.inner.newest)
				l.fields = append(l.fields, x)
			}
		}
	}
	return l
}

// neededBy is the highest format that a field which is set in v names.
func (l layout) neededBy(v reflect.Value) (format int) {
	switch v.Kind() {
	case reflect.Pointer:
		return l.neededBy(v.Elem())
	case reflect.Slice:
		for i := 0; i < v.Len() && l.newest > 0; i++ {
			format = max(format, l.neededBy(v.Index(i)))
		}
	case reflect.Struct:
		for _, f := range l.fields {
			x := v.Field(f.index)
			if !isUnset(x) {
				format = max(format, f.since, f.inner.neededBy(x))
			}
		}
	}
	return format
}

// isUnset reports whether a field is empty. A field of a newer format is then omitted from the JSON, and doesn't need
// that format.
func isUnset(x reflect.Value) bool {
	if x.IsZero() {
		return true
	}
	// A slice or map without elements is omitted too, even if it is not nil.
	return (x.Kind() == reflect.Slice || x.Kind() == reflect.Map) && x.Len() == 0
}

// marshal encodes a pointer to a kind's stored type, and fills in its format.
func marshal(kind Kind, key string, stored any) ([]byte, error) {
	v := reflect.ValueOf(stored).Elem()
	v.FieldByName("V").SetInt(int64(max(kind.baseFormat(), layouts[v.Type()].neededBy(v))))
	b, err := json.Marshal(stored)
	if err != nil {
		return nil, fmt.Errorf("ledger entry %q: %w", key, err)
	}
	return b, nil
}
