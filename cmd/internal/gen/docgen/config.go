package main

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// configReference returns the text of docs/reference/config.md, which lists every key with its default and its description. The page is
// generated from the configuration's Go types, so it can't differ from the code.
func configReference() string {
	t := tables{first: map[reflect.Type]string{}}
	t.rows("", reflect.ValueOf(config.Default()))
	users := tables{first: t.first}
	users.rows("", reflect.ValueOf(config.UsersFile{}))
	const head = "\n| key | default | what it does |\n|---|---|---|\n"
	return `# Configuration reference

` + "`make docs`" +
		` writes this page. The configuration is a YAML file in UTF-8 or UTF-16, with at most 1 MiB, 20,000 entries and 32 levels of nesting.

If a key is unknown, a value is bad or a named file is missing, the error gives the line. A key without a value keeps its default.
Names are read exactly as you type them, so the name 007 doesn't become the number 7.

- A size is a number of bytes, or a number with a unit. The binary units are KiB, MiB and GiB, which you may shorten to Ki, Mi and Gi or
  to k, m and g. The decimal units are kB, MB and GB.
- A duration looks like 500ms, 10s, 5m, 1h or 7d.
- In addresses and host names, ${NAME} stands for an environment variable.
- A bootstrap list may be written as in bootstrap.servers. SSL:// and SASL_SSL:// switch TLS on.
- Expressions are RE2, and must match a whole name. Exclude wins over include.
- Files with secrets and certificates may [change without a restart](../how-to/secrets.md). Certificates and keys are PEM or [Java stores](../how-to/listeners.md#java-stores-and-encrypted-keys).
` + head + t.current.String() + `
## The users file

The users file is a YAML file of at most 1 MiB and 40,000 entries. Relative paths in the file start from the file's own folder.
You can change the file without restarting Lockstep.
` + head + users.current.String() +
		"\n## Keys of the older forms\n\n[Their page](../how-to/two-parts.md) explains them.\n" + head + t.older.String()
}

// tables collects the rows of the Markdown tables in the reference page of Lockstep's configuration: one table for the current keys, and
// one for the keys of the older forms.
type tables struct {
	current, older strings.Builder
	// first maps each struct type to the key under which the page has already listed the type's fields.
	first map[reflect.Type]string
}

// olderRE matches the keys of the configuration's older forms, which occur only in files without the key clusters.
var olderRE = regexp.MustCompile(`^(destination|mirrors\[]\.source(_admin)?|listeners\[]\.switch)(\.|$)`)

func (t *tables) rows(prefix string, v reflect.Value) {
	for i := range v.NumField() {
		f := v.Type().Field(i)
		inner := v.Field(i)
		if !f.IsExported() {
			continue
		}
		key := prefix + f.Tag.Get("yaml")
		def := ""
		doc := f.Tag.Get("doc")
		switch {
		case f.Type == reflect.TypeFor[config.PortRange]():
			inner = reflect.Value{}
		case f.Type == reflect.TypeFor[[]config.Mirror]():
			key = key + "[]"
			inner = reflect.ValueOf(config.DefaultMirror())
		case f.Type.Kind() == reflect.Slice && f.Type.Elem().Kind() == reflect.Struct:
			key = key + "[]"
			inner = reflect.Zero(f.Type.Elem())
		case f.Type.Kind() == reflect.Map && f.Type.Elem().Kind() == reflect.Struct:
			key = key + ".NAME"
			inner = reflect.Zero(f.Type.Elem())
		case f.Type.Kind() != reflect.Struct:
			def = show(inner)
			inner = reflect.Value{}
		}
		if also := strings.Fields(f.Tag.Get("also")); len(also) > 0 {
			doc += " Other names: `" + strings.Join(also, "`, `") + "`."
		}
		if first := t.first[f.Type]; first != "" && inner.IsZero() {
			doc = doc + " It has the keys of `" + first + "`."
			inner = reflect.Value{}
		}
		b := &t.current
		if olderRE.MatchString(key) {
			b = &t.older
		}
		fmt.Fprintf(b, "| `%s` | %s | %s |\n", key, def, doc)
		if inner.IsValid() {
			t.first[f.Type] = key
			t.rows(key+".", inner)
		}
	}
}

func show(v reflect.Value) string {
	if s, ok := v.Interface().([]string); ok {
		if len(s) == 0 {
			return ""
		}
		return "`[\"" + strings.Join(s, "\", \"") + "\"]`"
	}
	s := fmt.Sprint(v.Interface())
	if s == "" || (v.Kind() == reflect.Map && v.Len() == 0) {
		return ""
	}
	return "`" + s + "`"
}
