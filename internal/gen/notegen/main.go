// Command notegen finds the calls of ledger.Declare, each of which declares one kind of ledger note, called a subject. From these calls it
// generates the code that returns each subject's scope, and the tables in docs/internals/notes.md. `make docs` runs it in the repository's
// root.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	ledgerDir = "internal/ledger"
	scopes    = ledgerDir + "/scopes_generated.go"
	notesPage = "docs/internals/notes.md"
)

func main() {
	files, err := generate(os.DirFS("."))
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(name, []byte(text), 0o644))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "notegen:", err)
		os.Exit(1)
	}
}

// subject is one kind of entry in Lockstep's ledger, as a call of ledger.Declare in the source code declares it. The generator makes a row
// of documentation and a line of code from each subject.
type subject struct {
	name, scope, since, holds string

	file string
	call *ast.CallExpr
}

// declarations returns all subjects that are declared outside tests, sorted by name. It fails if code builds a ledger note by hand, without
// a declared subject.
func declarations(root fs.FS) (all []subject, _ error) {
	err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != "." && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir // A hidden folder has none of the product's code.
		}
		if path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
			return nil
		}
		text, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		if path.Dir(name) != ledgerDir && !strings.Contains(string(text), "/"+ledgerDir+`"`) {
			return nil // Only the package ledger and the files that import it can declare a subject.
		}
		found, err := inFile(name, text)
		all = append(all, found...)
		return err
	})
	slices.SortFunc(all, func(a, b subject) int { return cmp.Compare(a.name, b.name) })
	for i := 1; i < len(all); i++ {
		if all[i].name == all[i-1].name {
			err = errors.Join(err, fmt.Errorf("%s and %s both declare %q", all[i-1].file, all[i].file, all[i].name))
		}
	}
	return all, err
}

var (
	arguments = regexp.MustCompile(`^\(\s*"([a-z.-]+\*?[a-z.-]*)",\s*(?:ledger\.)?((?:Per|After)\w+),\s*"([0-9a-f]{7,})",?\s*\)$`)
	comment   = regexp.MustCompile(`^\w+ holds (.+?)\.( |$)`)
)

func inFile(name string, text []byte) (found []subject, err error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	source := func(from, to token.Pos) string { return string(text[from-file.FileStart : to-file.FileStart]) }
	fail := func(n ast.Node, why string) {
		err = errors.Join(err, fmt.Errorf("%s: %s", files.Position(n.Pos()), why))
	}
	for _, decl := range file.Decls {
		var doc *ast.CommentGroup
		group, _ := decl.(*ast.GenDecl)
		ast.Inspect(decl, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ValueSpec:
				if group != nil {
					doc = cmp.Or(n.Doc, group.Doc)
				}
			case *ast.CompositeLit:
				if path.Dir(name) != ledgerDir && hasKey(n, "Subject") && hasKey(n, "Value") {
					fail(n, "a note is made by hand: declare its subject with ledger.Declare")
				}
			case *ast.CallExpr:
				if f, ok := n.Fun.(*ast.IndexExpr); !ok || strings.TrimPrefix(source(f.X.Pos(), f.X.End()), "ledger.") != "Declare" {
					break
				}
				args := arguments.FindStringSubmatch(source(n.Lparen, n.End()))
				holds := comment.FindStringSubmatch(strings.Join(strings.Fields(doc.Text()), " "))
				if args == nil || holds == nil {
					fail(n, `want a package's variable with the comment "NAME holds WHAT." and the arguments ("subject", ledger.SCOPE, "commit")`)
					break
				}
				found = append(found, subject{args[1], args[2], args[3], holds[1], name, n})
			}
			return true
		})
	}
	return found, err
}

func hasKey(lit *ast.CompositeLit, key string) bool {
	return slices.ContainsFunc(lit.Elts, func(e ast.Expr) bool {
		pair, ok := e.(*ast.KeyValueExpr)
		return ok && fmt.Sprint(pair.Key) == key
	})
}

var (
	scopeLine = regexp.MustCompile(`(?m)^\t((?:Per|After)\w+) +// (.+)$`)
	tables    = regexp.MustCompile(`(?m)^\| scope \|.*\n(\|.*\n|\n\|.*\n)*`)
)

// generate returns the text of each generated file, by path.
func generate(root fs.FS) (map[string]string, error) {
	all, err := declarations(root)
	legend, errLegend := fs.ReadFile(root, ledgerDir+"/note_subject.go")
	page, errPage := fs.ReadFile(root, notesPage)
	err = errors.Join(err, errLegend, errPage)
	if err != nil {
		return nil, err
	}
	var exact, patterns, meanings, rows string
	for _, scope := range scopeLine.FindAllStringSubmatch(string(legend), -1) {
		meanings += fmt.Sprintf("| `%s` | %s |\n", scope[1], scope[2])
		var names []string
		for _, s := range all {
			if s.scope != scope[1] {
				continue
			}
			rows += fmt.Sprintf("| `%s` | %s | `%s` | %s |\n", s.name, s.holds, s.scope, s.since)
			if !strings.Contains(s.name, "*") {
				names = append(names, fmt.Sprintf("%q", s.name))
			}
		}
		if len(names) > 0 {
			exact += fmt.Sprintf("case %s:\nreturn %s\n", strings.Join(names, ", "), scope[1])
		}
	}
	for _, s := range slices.Backward(all) { // in reverse order, so that a.*.b is matched before a.*
		if strings.Contains(s.name, "*") {
			patterns += fmt.Sprintf("case n.matches(%q):\nreturn %s\n", s.name, s.scope)
		}
	}
	at := tables.FindIndex(page)
	if at == nil || strings.Count(rows, "\n") != len(all) {
		return nil, errors.New(notesPage + " lacks the table of scopes, or a scope lacks its comment")
	}
	code, err := format.Source(fmt.Appendf(nil,
		"// Code generated by notegen from the calls of Declare. DO NOT EDIT.\n\npackage ledger\n\n"+
			"// Scope returns the scope with which the note's subject is declared.\n"+
			"func (n *Note) Scope() Scope {\nswitch n.Subject {\n%s}\nswitch {\n%s}\nreturn Undeclared\n}\n", exact, patterns))
	if err != nil {
		return nil, err
	}
	both := "| scope | what it says of a note |\n|---|---|\n" + meanings +
		"\n| subject | holds | scope | since commit |\n|---|---|---|---|\n" + rows
	return map[string]string{scopes: string(code), notesPage: string(page[:at[0]]) + both + string(page[at[1]:])}, nil
}
