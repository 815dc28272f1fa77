package cli

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// A command that is written into a sentence gets no flags, and would carry a name to the shell unquoted. One that is made of a
// sentence's words could be a client's.
func TestSuggestedCommandsAreDataAndExist(t *testing.T) {
	t.Parallel()
	// These files write lines that nobody completes: the manual, and the comments of a new configuration.
	asWritten := regexp.MustCompile(`/(cli/reference|setup/config_text)\.go$`)
	inSentence := regexp.MustCompile("`lockstep( [-a-z%]| ?$)")
	logs := regexp.MustCompile(`(?i)log(ger)?\.(Info|Warn|Error)$`)
	ownWords := regexp.MustCompile(`^(verb|tool)( \+ "[^"]*")?$`)
	tree, checked := rootCommand(), 0
	logged := map[ast.Node]bool{}
	eachProductNode(t, func(at token.Position, n ast.Node) {
		if !logged[n] && !asWritten.MatchString(at.Filename) {
			assert.NotRegexp(t, inSentence, literal(n), "%v: pass a problem.Run to problem.Say or problem.Errorf", at)
		}
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 {
			return
		}
		first := call.Args[0]
		switch name := types.ExprString(call.Fun); {
		case logs.MatchString(name):
			for part := range ast.Preorder(first) { // A long message is a sum of literals.
				logged[part] = true
			}
		case strings.HasPrefix(name, "fmt."):
			for _, arg := range call.Args {
				assert.NotRegexp(t, `^problem\.(Run|Say)\(.*\)$`, types.ExprString(arg), "%v: package fmt drops the command", at)
			}
		case name == "problem.Command" || name == "problem.Commands":
			assert.Equal(t, "nil", types.ExprString(first), "%v: make a command with problem.Run", at)
		case name != "problem.Run" && name != "problem.Tool":
		case literal(first) == "":
			assert.Regexp(t, ownWords, types.ExprString(first), "%v: a command's first words must be Lockstep's own", at)
		case name == "problem.Run":
			c := problem.Run(literal(first))
			for _, arg := range call.Args[1:] {
				c = c.With(cmp.Or(literal(arg), "NAME"))
			}
			assertExists(t, tree, at, c)
			checked++
		}
	})
	require.Greater(t, checked, 200)
}

func assertExists(t *testing.T, tree *cobra.Command, at token.Position, c problem.Command) {
	cmd, rest, err := tree.Find(c[1:])
	if !assert.NoError(t, err, at) {
		return
	}
	for _, word := range rest {
		name, isFlag := strings.CutPrefix(word, "--")
		if isFlag && cmd != tree {
			assert.NotNil(t, cmd.Flag(name), "%v: %v has no flag %s", at, c, word)
		}
	}
}

// literal returns the value of a string literal, and otherwise "".
func literal(n ast.Node) (s string) {
	if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
		s, _ = strconv.Unquote(lit.Value)
	}
	return s
}

func eachProductNode(t *testing.T, visit func(token.Position, ast.Node)) {
	files, repo := token.NewFileSet(), os.DirFS("../../..")
	for _, top := range []string{"cmd", "internal", "mirror", "proxy", "epoch"} {
		require.NoError(t, fs.WalkDir(repo, top, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "/test/") {
				return err
			}
			file, err := parser.ParseFile(files, filepath.Join("../../..", path), nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			for n := range ast.Preorder(file) {
				visit(files.Position(n.Pos()), n)
			}
			return nil
		}))
	}
}
