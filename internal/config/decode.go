package config

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// decoder fills a Config from the YAML library's syntax tree. The library's own
// decoder guesses a value's type from its spelling, which turns the user name 007
// into "7". Here the key decides how its text is read.
type decoder struct {
	anchors map[string]ast.Node
	aliases map[*ast.AliasNode]ast.Node
	steps   int
}

// maxSteps bounds the work on a file whose aliases multiply or refer to themselves.
const maxSteps = 500_000

// parsed is a setting that reads itself from text.
type parsed interface{ parse(text string) error }

// entry is a value with the key and the line that errors name.
type entry struct {
	key   string
	line  int
	value ast.Node
}

func (e entry) bad(format string, args ...any) error {
	return fmt.Errorf("line %d: %s: %s", e.line, e.key, fmt.Sprintf(format, args...))
}

var errEmpty = errors.New("the file is empty: it needs at least listeners and clusters (deploy/lockstep.yaml is an example)")

func decode[T Config | UsersFile](f *ast.File, c *T) error {
	var body ast.Node
	for _, doc := range f.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.DirectiveType || doc.Body.Type() == ast.NullType:
		case body != nil:
			return fmt.Errorf("line %d: a second YAML document begins here: remove the --- above it", nodeLine(doc.Body))
		default:
			body = doc.Body
		}
	}
	if body == nil {
		return errEmpty
	}
	d := &decoder{anchors: map[string]ast.Node{}, aliases: map[*ast.AliasNode]ast.Node{}}
	ast.Walk(d, body)
	return d.into(entry{"file", nodeLine(body), body}, reflect.ValueOf(c).Elem())
}

// Visit binds each alias to the nearest anchor above it.
func (d *decoder) Visit(n ast.Node) ast.Visitor {
	switch n := n.(type) {
	case *ast.AnchorNode:
		d.anchors[n.Name.GetToken().Value] = n.Value
	case *ast.AliasNode:
		d.aliases[n] = d.anchors[n.Value.GetToken().Value]
	}
	return d
}

// resolve looks through anchors, aliases and tags.
func (d *decoder) resolve(e entry) (entry, error) {
	for d.steps++; d.steps < maxSteps; d.steps++ {
		switch n := e.value.(type) {
		case *ast.AnchorNode:
			e.value = n.Value
		case *ast.MappingKeyNode:
			e.value = n.Value
		case *ast.LiteralNode:
			e.value = n.Value
		case *ast.TagNode:
			if !oneOf(n.Start.Value, "!!str", "!!int", "!!float", "!!bool", "!!null", "!!seq", "!!map") {
				return e, e.bad("YAML takes a value that begins with ! for a tag: put it in quotes")
			}
			e.value = n.Value
		case *ast.AliasNode:
			e.value = d.aliases[n]
			if e.value == nil {
				return e, e.bad("YAML takes a value that begins with * for an alias, " +
					"and no such anchor is above it (the expression for any text is \".*\")")
			}
		default:
			return e, nil
		}
	}
	return e, e.bad("the aliases here refer to themselves or expand to too many values")
}

// into reads a value. A key without a value keeps its default.
func (d *decoder) into(e entry, v reflect.Value) error {
	e, err := d.resolve(e)
	if err != nil || e.value == nil || e.value.Type() == ast.NullType {
		return err
	}
	if _, own := v.Addr().Interface().(parsed); !own {
		switch v.Kind() {
		case reflect.Struct, reflect.Map:
			return d.keys(e, v)
		case reflect.Slice:
			return d.list(e, v)
		}
	}
	if _, ok := e.value.(ast.ScalarNode); !ok {
		return e.bad("it takes a single value, not a list or keys: put text with brackets, braces or a colon in quotes")
	}
	text := e.value.GetToken().Value
	if addressKey(e.key) {
		text, err = expand(text)
	}
	if err == nil {
		err = setScalar(text, v)
	}
	if err != nil {
		return e.bad("%v", err)
	}
	return nil
}

func (d *decoder) list(e entry, v reflect.Value) error {
	seq, ok := e.value.(*ast.SequenceNode)
	if _, single := e.value.(ast.ScalarNode); single && e.key == "bootstrap" { // as in bootstrap.servers
		seq = &ast.SequenceNode{Values: []ast.Node{e.value}}
		ok = true
	}
	if !ok {
		return e.bad("it is a list: write [VALUE, …], or each value on a line of its own after a dash")
	}
	v.Set(reflect.MakeSlice(v.Type(), len(seq.Values), len(seq.Values)))
	for i, n := range seq.Values {
		switch item := v.Index(i).Addr().Interface().(type) {
		case *Mirror:
			*item = DefaultMirror()
		case *User:
			item.line = nodeLine(n)
		case *string:
			if t := n.GetToken(); t.Type == token.NullType && t.Value != "~" {
				*item = t.Value // a topic may be called null
			}
		}
		if err := d.into(entry{e.key, nodeLine(n), n}, v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// maxMergeDepth ends a merge (<<) that includes itself.
const maxMergeDepth = 32

// entries returns the keys of a mapping, followed by those that it merges in.
// The first entry for a key counts.
func (d *decoder) entries(e entry, depth int) ([]entry, error) {
	e, err := d.resolve(e)
	m, ok := e.value.(ast.MapNode)
	switch {
	case err != nil:
		return nil, err
	case depth > maxMergeDepth:
		return nil, e.bad("this merge includes itself")
	case !ok:
		return nil, e.bad("it has keys of its own: write them below it, indented, with a space after each colon")
	}
	var own, merged []entry
	for it := m.MapRange(); it.Next(); {
		key, err := d.resolve(entry{e.key, nodeLine(it.Key()), it.Key()})
		if err != nil {
			return nil, err
		}
		if !it.Key().IsMergeKey() {
			own = append(own, entry{key.value.GetToken().Value, key.line, it.Value()})
			continue
		}
		from := []ast.Node{it.Value()}
		if seq, ok := it.Value().(*ast.SequenceNode); ok {
			from = seq.Values
		}
		for _, n := range from {
			more, err := d.entries(entry{"<<", key.line, n}, depth+1)
			if err != nil {
				return nil, err
			}
			merged = append(merged, more...)
		}
	}
	return append(own, merged...), nil
}

func (d *decoder) keys(e entry, v reflect.Value) error {
	all, err := d.entries(e, 0)
	if err != nil {
		return err
	}
	if v.Kind() == reflect.Map {
		v.Set(reflect.MakeMap(v.Type()))
	}
	seen := map[string]bool{}
	set := map[string]bool{}
	for i, x := range all {
		if i > 0 && restOfPasted(all[i-1], x, v.Type()) {
			return all[i-1].bad("its value is followed by a comma and something that is no key: it takes a name, in quotes if that has a comma")
		}
		if seen[x.key] {
			continue
		}
		seen[x.key] = true
		if v.Kind() == reflect.Map {
			item := reflect.New(v.Type().Elem()).Elem()
			err = d.into(x, item)
			v.SetMapIndex(reflect.ValueOf(x.key), item)
		} else {
			err = d.field(x, v, set)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// field reads one key of a struct. set holds the fields that were read already,
// perhaps under another of their names (the tag "also").
func (d *decoder) field(e entry, v reflect.Value, set map[string]bool) error {
	f, ok := fieldFor(v.Type(), e.key)
	if !ok {
		return unknownKey(e, v.Type())
	}
	to := v.FieldByIndex(f.Index)
	before := to.Interface()
	if err := d.into(e, to); err != nil {
		return err
	}
	if set[f.Name] && !reflect.DeepEqual(before, to.Interface()) {
		return e.bad("%s is set under two names with different values: keep one", f.Tag.Get("yaml"))
	}
	set[f.Name] = true
	return nil
}

func fieldFor(t reflect.Type, key string) (reflect.StructField, bool) {
	for f := range t.Fields() {
		if f.IsExported() && (f.Tag.Get("yaml") == key || oneOf(key, strings.Fields(f.Tag.Get("also"))...)) {
			return f, true
		}
	}
	return reflect.StructField{}, false
}

// unknownKey names the key that was probably meant. It never repeats the value,
// which may be a secret.
func unknownKey(e entry, t reflect.Type) error {
	has := func(key string) bool {
		_, ok := fieldFor(t, key)
		return ok
	}
	if key, _, glued := strings.Cut(e.key, ":"); glued {
		e.key = key
		return e.bad("put a space after the colon")
	}
	usual := strings.NewReplacer("-", "_", ".", "_", " ", "_").Replace(strings.ToLower(e.key))
	switch {
	case has(usual + "_env"):
		return e.bad("unknown key: secrets do not belong in this file: "+
			"name a file that holds it with %s_file, or an environment variable with %s_env", usual, usual)
	case has(usual + "_file"):
		return e.bad("unknown key: name a file that holds it with %s_file", usual)
	case has(usual):
		return e.bad("unknown key: write %s", usual)
	case usual == "password":
		return e.bad("unknown key: name a file that holds the password with password_file, below sasl")
	}
	return e.bad("unknown key: remove it or correct its spelling (docs/reference/config.md has every key)")
}

func setScalar(text string, v reflect.Value) error {
	if p, ok := v.Addr().Interface().(parsed); ok {
		return p.parse(text)
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(text)
	case reflect.Bool:
		word := strings.ToLower(strings.TrimSpace(text))
		if !oneOf(word, "true", "yes", "on", "false", "no", "off") {
			return fmt.Errorf("%q is no boolean: write true or false", text)
		}
		v.SetBool(oneOf(word, "true", "yes", "on"))
	default:
		n, err := wholeNumber(strings.TrimSpace(text))
		// A number may be too large for this field, or even for 64 bits.
		overflowsField := err == nil && v.OverflowInt(n)
		if overflowsField || errors.Is(err, strconv.ErrRange) {
			return fmt.Errorf("%s is too large", text)
		}
		if err != nil {
			return fmt.Errorf("%q is not a whole number: write digits only, such as 1000", text)
		}
		v.SetInt(n)
	}
	return nil
}

// wholeNumber reads 010 as ten, as YAML 1.2 does. It takes 3.0 and 1e+06, which
// templating tools write, but not 1.000, which may mean one or a thousand.
func wholeNumber(text string) (int64, error) {
	text = strings.ReplaceAll(text, "_", "")
	if strings.ContainsAny(text, "xob") {
		return strconv.ParseInt(text, 0, 64)
	}
	f, err := strconv.ParseFloat(text, 64)
	// From 2^53 on, a float64 may have rounded the number.
	exactlyWhole := err == nil && f == math.Trunc(f) && math.Abs(f) < 1<<53
	if exactlyWhole && !strings.HasSuffix(text, ".000") {
		return int64(f), nil
	}
	return strconv.ParseInt(text, 10, 64)
}
