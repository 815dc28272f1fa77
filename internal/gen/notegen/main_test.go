package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

const root = "../../.."

func TestNotesFollowTheirDeclarations(t *testing.T) {
	files, err := generate(os.DirFS(root))
	require.NoError(t, err)
	require.Len(t, files, 2)
	for name, want := range files {
		have, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		require.Equal(t, want, string(have), "%s is out of date: run make docs", name)
	}
}

func TestNoDeclarationSlipsThrough(t *testing.T) {
	const good = "// a holds it. More.\nvar a = ledger.Declare[int](\"a\", ledger.PerTopic, \"abcdef0\").Loose()\n"
	find := func(code string) ([]subject, error) {
		return declarations(fstest.MapFS{"p/p.go": {Data: []byte("package p\nimport \"m/internal/ledger\"\n" + code)}})
	}
	all, err := find(good)
	require.NoError(t, err)
	require.Equal(t, []subject{{"a", "PerTopic", "abcdef0", "it", "p/p.go", all[0].call}}, all)
	for code, want := range map[string]string{
		good + good:                                        "both declare",
		"func f() {\n" + good + "}":                        "want a package's variable",
		strings.Replace(good, "holds", "has", 1):           "want a package's variable",
		strings.Replace(good, `"a"`, "name", 1):            "want a package's variable",
		strings.Replace(good, "PerTopic", "Undeclared", 1): "want a package's variable",
		`var n = []*ledger.Note{{Subject: "a", Value: b}}`: "made by hand",
	} {
		_, err := find(code)
		require.ErrorContains(t, err, want, code)
	}
}

// An earlier release refuses most notes that have a field which it doesn't know, and later ones must read today's.
func TestValuesArePinned(t *testing.T) {
	const golden = "testdata/values.txt"
	all, err := declarations(os.DirFS(root))
	require.NoError(t, err)
	pinned, err := os.ReadFile(golden)
	require.NoError(t, err)
	x := shapes{t, map[string]map[string]*ast.File{}}
	lines := slices.Collect(strings.Lines(string(pinned)))
	var now []string
	for _, s := range all {
		dir := path.Dir(s.file)
		line := fmt.Sprintf("%s %s %s %s\n", s.name, s.scope, s.since,
			x.of(dir, x.files(dir)[path.Base(s.file)], s.call.Fun.(*ast.IndexExpr).Index))
		now = append(now, line)
		if os.Getenv("UPDATE_GOLDEN") != "" && !slices.ContainsFunc(lines, func(l string) bool { return strings.HasPrefix(l, s.name+" ") }) {
			lines = append(lines, line)
			slices.Sort(lines)
			require.NoError(t, os.WriteFile(golden, []byte(strings.Join(lines, "")), 0o644))
		}
	}
	require.Equal(t, lines, now, "UPDATE_GOLDEN=1 adds a new subject. Edit another line only if the releases can bear the change")
}

// shapes describes types by what JSON makes of them. It reads the source, because most of them are private.
type shapes struct {
	t      *testing.T
	parsed map[string]map[string]*ast.File
}

func (x shapes) files(dir string) map[string]*ast.File {
	if x.parsed[dir] == nil {
		x.parsed[dir] = map[string]*ast.File{}
		names, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
		require.NoError(x.t, err)
		for _, name := range slices.DeleteFunc(names, func(n string) bool { return strings.HasSuffix(n, "_test.go") }) {
			x.parsed[dir][filepath.Base(name)], err = parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			require.NoError(x.t, err)
		}
	}
	return x.parsed[dir]
}

// isText reports whether a type writes itself as a string.
func (x shapes) isText(dir, name string) bool {
	for _, file := range x.files(dir) {
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil && f.Name.Name == "MarshalText" && types.ExprString(f.Recv.List[0].Type) == name {
				return true
			}
		}
	}
	return false
}

func (x shapes) of(dir string, file *ast.File, e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return "*" + x.of(dir, file, e.X)
	case *ast.ArrayType:
		return "[" + types.ExprString(cmp.Or[ast.Expr](e.Len, &ast.Ident{})) + "]" + x.of(dir, file, e.Elt)
	case *ast.MapType:
		return "map[" + x.of(dir, file, e.Key) + "]" + x.of(dir, file, e.Value)
	case *ast.SelectorExpr:
		for _, i := range file.Imports {
			_, dir, ours := strings.Cut(strings.Trim(i.Path.Value, `"`), "lockstep-kafka/lockstep/")
			if ours && cmp.Or(i.Name, ast.NewIdent(path.Base(dir))).Name == types.ExprString(e.X) {
				return x.of(dir, nil, e.Sel)
			}
		}
	case *ast.Ident:
		if x.isText(dir, e.Name) {
			return "string"
		}
		for _, file := range x.files(dir) {
			for _, d := range file.Decls {
				if group, ok := d.(*ast.GenDecl); ok {
					for _, s := range group.Specs {
						if s, ok := s.(*ast.TypeSpec); ok && s.Name.Name == e.Name {
							return x.of(dir, file, s.Type)
						}
					}
				}
			}
		}
	case *ast.StructType:
		var fields []string
		for _, f := range e.Fields.List {
			tag := reflect.StructTag(strings.Trim(cmp.Or(f.Tag, &ast.BasicLit{}).Value, "`")).Get("json")
			if tag != "-" && f.Names == nil {
				fields = append(fields, strings.TrimSpace(tag+" "+x.of(dir, file, f.Type)))
			}
			for _, name := range f.Names {
				if tag != "-" && name.IsExported() {
					fields = append(fields, cmp.Or(tag, name.Name)+" "+x.of(dir, file, f.Type))
				}
			}
		}
		return "{" + strings.Join(fields, "; ") + "}"
	}
	return types.ExprString(e)
}
