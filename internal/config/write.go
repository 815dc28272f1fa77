package config

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
)

// YAML returns a file that gives c again. It has only the keys that differ from their defaults.
func (c *Config) YAML() ([]byte, error) { return c.CommentedYAML(nil) }

// CommentedYAML is like YAML, with a line of comment above some keys, such as mirrors[0].acls.
func (c *Config) CommentedYAML(comments map[string]string) ([]byte, error) {
	w := writer{comments: comments}
	w.keys(changed(reflect.ValueOf(*c.withoutDerived()), reflect.ValueOf(Default())), "", "", "")
	return w.text, w.err
}

// writer lays out the keys itself, because the library can't keep a list of values on one line without all the rest.
type writer struct {
	comments map[string]string
	text     []byte
	err      error
}

func (w *writer) comment(path, indent string) {
	if text := w.comments[path]; text != "" {
		w.text = fmt.Appendf(w.text, "%s# %s\n", indent, text)
	}
}

// keys writes a mapping. Its first line begins with lead, and the others with indent.
func (w *writer) keys(keys yaml.MapSlice, path, lead, indent string) {
	for _, item := range keys {
		key := path + item.Key.(string)
		if path == "" {
			w.text = append(w.text, '\n')
		}
		w.comment(key, indent)
		w.text = fmt.Appendf(w.text, "%s%s:", lead, item.Key)
		lead = indent
		switch v := item.Value.(type) {
		case yaml.MapSlice:
			w.text = append(w.text, '\n')
			w.keys(v, key+".", indent+"  ", indent+"  ")
		case []yaml.MapSlice:
			w.text = append(w.text, '\n')
			for i, entry := range v {
				at := fmt.Sprintf("%s[%d]", key, i)
				w.comment(at, indent+"  ")
				w.keys(entry, at+".", indent+"  - ", indent+"    ")
			}
		default:
			if !utf8.ValidString(fmt.Sprint(v)) { // YAML's \x is a character, not a byte
				w.err = fmt.Errorf("%s is not valid UTF-8", key)
			}
			style := yaml.JSON() // all in quotes, which is right for any text
			if s, ok := v.(string); ok && plainRE.MatchString(s) {
				style = yaml.Flow(true)
			}
			value, err := yaml.MarshalWithOptions(v, style)
			w.text = fmt.Appendf(w.text, " %s\n", bytes.TrimSpace(value))
			w.err = cmp.Or(w.err, err)
		}
	}
}

var plainRE = regexp.MustCompile(`^[\w/][\w/.-]*$`)

// changed returns the keys of the struct v whose values differ from those in def.
func changed(v, def reflect.Value) yaml.MapSlice {
	var out yaml.MapSlice
	for i := range v.NumField() {
		f := v.Type().Field(i)
		if !f.IsExported() || reflect.DeepEqual(v.Field(i).Interface(), def.Field(i).Interface()) {
			continue
		}
		out = append(out, yaml.MapItem{Key: f.Tag.Get("yaml"), Value: written(v.Field(i), def.Field(i))})
	}
	return out
}

func written(v, def reflect.Value) any {
	if s, ok := v.Interface().(fmt.Stringer); ok {
		return s.String()
	}
	switch {
	case v.Kind() == reflect.Struct:
		return changed(v, def)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		def = reflect.Zero(v.Type().Elem())
		if def.Type() == reflect.TypeFor[Mirror]() {
			def = reflect.ValueOf(DefaultMirror())
		}
		entries := make([]yaml.MapSlice, v.Len())
		for i := range entries {
			entries[i] = changed(v.Index(i), def)
		}
		return entries
	case v.Kind() == reflect.Map && v.Type().Elem().Kind() == reflect.Struct:
		var entries yaml.MapSlice
		for key, entry := range v.Seq2() {
			entries = append(entries, yaml.MapItem{Key: key.String(), Value: changed(entry, reflect.Zero(entry.Type()))})
		}
		slices.SortFunc(entries, func(a, b yaml.MapItem) int { return cmp.Compare(a.Key.(string), b.Key.(string)) })
		return entries
	}
	return v.Interface()
}
