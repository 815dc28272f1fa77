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

// decoder converts the syntax tree of a YAML file into a Config or a UsersFile, and parses each value according to the type of its field.
// The YAML library's own decoder is not used, because it guesses a value's type from its spelling. It would turn the user name 007 into
// "7".
type decoder struct {
	anchors map[string]ast.Node
	aliases map[*ast.AliasNode]ast.Node
	steps   int
}

// maxSteps limits the decoder's work on a file whose aliases expand to very many values or refer to themselves.
const maxSteps = 500_000

// textParser is the interface of settings that parse their own value from the text in the YAML file, such as sizes and durations.
type textParser interface{ parse(text string) error }

// entry is one value of a YAML file, together with its key and its line number for error messages.
type entry struct {
	key   string
	line  int
	value ast.Node
}

func (e entry) errorf(format string, args ...any) error {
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
	return d.decodeValue(entry{"file", nodeLine(body), body}, reflect.ValueOf(c).Elem())
}

// Visit implements [ast.Visitor]. It binds each YAML alias to the nearest preceding anchor with the same name.
func (d *decoder) Visit(n ast.Node) ast.Visitor {
	switch n := n.(type) {
	case *ast.AnchorNode:
		d.anchors[n.Name.GetToken().Value] = n.Value
	case *ast.AliasNode:
		d.aliases[n] = d.anchors[n.Value.GetToken().Value]
	}
	return d
}

// resolve follows anchors, aliases and tags, and returns the entry with the value that they lead to.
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
				return e, e.errorf("YAML takes a value that begins with ! for a tag: put it in quotes")
			}
			e.value = n.Value
		case *ast.AliasNode:
			e.value = d.aliases[n]
			if e.value == nil {
				return e, e.errorf("YAML takes a value that begins with * for an alias, " +
					"and no such anchor is above it (the expression for any text is \".*\")")
			}
		default:
			return e, nil
		}
	}
	return e, e.errorf("the aliases here refer to themselves or expand to too many values")
}

// decodeValue decodes the entry's value into v. If the key has no value, v keeps its default.
func (d *decoder) decodeValue(e entry, v reflect.Value) error {
	e, err := d.resolve(e)
	if err != nil || e.value == nil || e.value.Type() == ast.NullType {
		return err
	}
	if _, own := v.Addr().Interface().(textParser); !own {
		switch v.Kind() {
		case reflect.Struct, reflect.Map:
			return d.decodeMapping(e, v)
		case reflect.Slice:
			return d.decodeList(e, v)
		}
	}
	if _, ok := e.value.(ast.ScalarNode); !ok {
		return e.errorf("it takes a single value, not a list or keys: put text with brackets, braces or a colon in quotes")
	}
	text := e.value.GetToken().Value
	if isAddressKey(e.key) {
		text, err = expandEnv(text)
	}
	if err == nil {
		err = setScalar(text, v)
	}
	if err != nil {
		return e.errorf("%v", err)
	}
	return nil
}

func (d *decoder) decodeList(e entry, v reflect.Value) error {
	seq, ok := e.value.(*ast.SequenceNode)
	if _, single := e.value.(ast.ScalarNode); single && e.key == "bootstrap" {
		// The key bootstrap also accepts a single string, as Kafka's bootstrap.servers does.
		seq = &ast.SequenceNode{Values: []ast.Node{e.value}}
		ok = true
	}
	if !ok {
		return e.errorf("it is a list: write [VALUE, …], or each value on a line of its own after a dash")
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
				*item = t.Value // YAML reads the word null as no value, but in a list of strings it may be a topic's name.
			}
		}
		if err := d.decodeValue(entry{e.key, nodeLine(n), n}, v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// maxMergeDepth limits the nesting of YAML merges (<<), so that a merge that includes itself causes an error.
const maxMergeDepth = 32

// entries returns a mapping's own entries, followed by the entries that it merges in with <<. If a key occurs twice, the caller must use
// the first entry.
func (d *decoder) entries(e entry, depth int) ([]entry, error) {
	e, err := d.resolve(e)
	m, ok := e.value.(ast.MapNode)
	switch {
	case err != nil:
		return nil, err
	case depth > maxMergeDepth:
		return nil, e.errorf("this merge includes itself")
	case !ok:
		return nil, e.errorf("it has keys of its own: write them below it, indented, with a space after each colon")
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

func (d *decoder) decodeMapping(e entry, v reflect.Value) error {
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
		if i > 0 && isRestOfPastedSecret(all[i-1], x, v.Type()) {
			return all[i-1].errorf("its value is followed by a comma and something that is no key: it takes a name, in quotes if that has a comma")
		}
		if seen[x.key] {
			continue
		}
		seen[x.key] = true
		if v.Kind() == reflect.Map {
			item := reflect.New(v.Type().Elem()).Elem()
			err = d.decodeValue(x, item)
			v.SetMapIndex(reflect.ValueOf(x.key), item)
		} else {
			err = d.decodeField(x, v, set)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// decodeField decodes one YAML key into its field of the struct v. A field can have several key names, which its tag "also" lists. The
// argument set holds the fields that are already decoded, so that two names with different values can be reported as an error.
func (d *decoder) decodeField(e entry, v reflect.Value, set map[string]bool) error {
	f, ok := fieldFor(v.Type(), e.key)
	if !ok {
		return unknownKeyError(e, v.Type())
	}
	to := v.FieldByIndex(f.Index)
	before := to.Interface()
	if err := d.decodeValue(e, to); err != nil {
		return err
	}
	if set[f.Name] && !reflect.DeepEqual(before, to.Interface()) {
		return e.errorf("%s is set under two names with different values: keep one", f.Tag.Get("yaml"))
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

// unknownKeyError returns the error for an unknown key, and suggests the key that was probably meant. The error never contains the value,
// which may be a secret.
func unknownKeyError(e entry, t reflect.Type) error {
	has := func(key string) bool {
		_, ok := fieldFor(t, key)
		return ok
	}
	if key, _, glued := strings.Cut(e.key, ":"); glued {
		e.key = key
		return e.errorf("put a space after the colon")
	}
	usual := strings.NewReplacer("-", "_", ".", "_", " ", "_").Replace(strings.ToLower(e.key))
	switch {
	case has(usual + "_env"):
		return e.errorf("unknown key: secrets do not belong in this file: "+
			"name a file that holds it with %s_file, or an environment variable with %s_env", usual, usual)
	case has(usual + "_file"):
		return e.errorf("unknown key: name a file that holds it with %s_file", usual)
	case has(usual):
		return e.errorf("unknown key: write %s", usual)
	case usual == "password":
		return e.errorf("unknown key: name a file that holds the password with password_file, below sasl")
	}
	return e.errorf("unknown key: remove it or correct its spelling (docs/reference/config.md has every key)")
}

func setScalar(text string, v reflect.Value) error {
	if p, ok := v.Addr().Interface().(textParser); ok {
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
		n, err := parseWholeNumber(strings.TrimSpace(text))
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

// parseWholeNumber parses an integer. It reads 010 as ten, as YAML 1.2 does. It accepts 3.0 and 1e+06, which templating tools write. It
// rejects 1.000, which may mean one or a thousand.
func parseWholeNumber(text string) (int64, error) {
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
