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

// YAML returns the text of a configuration file that parses to c. The text has only the keys that differ from their defaults.
func (c *Config) YAML() ([]byte, error) { return c.CommentedYAML(nil) }

// CommentedYAML is like YAML, but writes a comment line above some keys. The map gives each comment by the path of its key, such as
// mirrors[0].acls.
func (c *Config) CommentedYAML(comments map[string]string) ([]byte, error) {
	w := yamlWriter{comments: comments}
	w.writeMapping(changedKeys(reflect.ValueOf(*c.withoutDerived()), reflect.ValueOf(Default())), "", "", "")
	return w.text, w.err
}

// yamlWriter formats a configuration as YAML text. It lays out the keys itself, because the YAML library can put a list on one line only if
// it puts everything else on one line too.
type yamlWriter struct {
	comments map[string]string
	text     []byte
	err      error
}

func (w *yamlWriter) writeComment(path, indent string) {
	if text := w.comments[path]; text != "" {
		w.text = fmt.Appendf(w.text, "%s# %s\n", indent, text)
	}
}

// writeMapping writes a mapping. The first line begins with lead, and the other lines begin with indent.
func (w *yamlWriter) writeMapping(keys yaml.MapSlice, path, lead, indent string) {
	for _, item := range keys {
		key := path + item.Key.(string)
		if path == "" {
			w.text = append(w.text, '\n')
		}
		w.writeComment(key, indent)
		w.text = fmt.Appendf(w.text, "%s%s:", lead, item.Key)
		lead = indent
		switch v := item.Value.(type) {
		case yaml.MapSlice:
			w.text = append(w.text, '\n')
			w.writeMapping(v, key+".", indent+"  ", indent+"  ")
		case []yaml.MapSlice:
			w.text = append(w.text, '\n')
			for i, entry := range v {
				at := fmt.Sprintf("%s[%d]", key, i)
				w.writeComment(at, indent+"  ")
				w.writeMapping(entry, at+".", indent+"  - ", indent+"    ")
			}
		default:
			if !utf8.ValidString(fmt.Sprint(v)) {
				// YAML can't express invalid UTF-8, because its escape \x denotes a character, not a byte.
				w.err = fmt.Errorf("%s is not valid UTF-8", key)
			}
			style := yaml.JSON() // The JSON style puts every string in quotes, which is safe for any text.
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

// changedKeys returns the keys of the struct v whose values differ from the defaults in def.
func changedKeys(v, def reflect.Value) yaml.MapSlice {
	var out yaml.MapSlice
	for i := range v.NumField() {
		f := v.Type().Field(i)
		if !f.IsExported() || reflect.DeepEqual(v.Field(i).Interface(), def.Field(i).Interface()) {
			continue
		}
		out = append(out, yaml.MapItem{Key: f.Tag.Get("yaml"), Value: yamlValue(v.Field(i), def.Field(i))})
	}
	return out
}

func yamlValue(v, def reflect.Value) any {
	if s, ok := v.Interface().(fmt.Stringer); ok {
		return s.String()
	}
	switch {
	case v.Kind() == reflect.Struct:
		return changedKeys(v, def)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		def = reflect.Zero(v.Type().Elem())
		if def.Type() == reflect.TypeFor[Mirror]() {
			def = reflect.ValueOf(DefaultMirror())
		}
		entries := make([]yaml.MapSlice, v.Len())
		for i := range entries {
			entries[i] = changedKeys(v.Index(i), def)
		}
		return entries
	case v.Kind() == reflect.Map && v.Type().Elem().Kind() == reflect.Struct:
		var entries yaml.MapSlice
		for key, entry := range v.Seq2() {
			entries = append(entries, yaml.MapItem{Key: key.String(), Value: changedKeys(entry, reflect.Zero(entry.Type()))})
		}
		slices.SortFunc(entries, func(a, b yaml.MapItem) int { return cmp.Compare(a.Key.(string), b.Key.(string)) })
		return entries
	}
	return v.Interface()
}
