package journal

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each line of the files is a record as some release has written it. Add lines for new fields, and change none.
func TestRecordsArePinned(t *testing.T) {
	files, err := filepath.Glob("testdata/*.jsonl")
	require.NoError(t, err)
	var all string
	for _, name := range files {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		for line := range strings.Lines(string(text)) {
			r, err := decode([]byte(line))
			require.NoError(t, err)
			again, err := json.Marshal(r)
			require.NoError(t, err)
			require.JSONEq(t, line, string(again), name)
		}
		all += string(text)
	}
	for _, field := range fieldsOf(reflect.TypeFor[record]()) {
		require.Contains(t, all, `"`+field+`":`, "an earlier release would overlook this field: give it a format, and pin it")
	}
}

// fieldsOf returns the names that a type has in JSON, at any depth.
func fieldsOf(t reflect.Type) (names []string) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return fieldsOf(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() && name != "-" {
				names = append(names, fieldsOf(f.Type)...)
				if name != "" {
					names = append(names, name)
				}
			}
		}
	}
	return names
}
