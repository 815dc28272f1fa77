package awstest

import (
	"go/parser"
	"go/token"
	"io/fs"
	"net"
	"os"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIsolate(t *testing.T) {
	t.Setenv("AWS_PROFILE", "production")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "false")
	Isolate()
	require.Empty(t, os.Getenv("AWS_PROFILE"))
	require.Equal(t, "true", os.Getenv("AWS_EC2_METADATA_DISABLED"))
	port, ok := strings.CutPrefix(os.Getenv("AWS_ENDPOINT_URL"), "http://127.0.0.1:")
	require.True(t, ok)
	_, err := net.Dial("tcp", "127.0.0.1:"+port)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
}

// Every package whose tests can log in, or build the program, is isolated.
func TestEveryPackageIsIsolated(t *testing.T) {
	const module = "github.com/lockstep-kafka/lockstep/"
	tree := os.DirFS("../../..")
	imports := map[string][]string{}
	ofTests := map[string][]string{}
	isolated := map[string]bool{}
	require.NoError(t, fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != "." {
			if d.Name()[0] == '.' || d.Name() == "testdata" {
				return fs.SkipDir // The go command ignores these folders too.
			}
		}
		if path.Ext(name) != ".go" {
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		require.NoError(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ImportsOnly)
		require.NoError(t, err)
		dir, to := path.Dir(name), imports
		if strings.HasSuffix(name, "_test.go") {
			to = ofTests
			to[dir] = append(to[dir], dir)
			isolated[dir] = isolated[dir] || strings.Contains(string(text), "func TestMain(m *testing.M) {\n\tawstest.Isolate()\n")
		}
		for _, i := range file.Imports {
			if ours, ok := strings.CutPrefix(strings.Trim(i.Path.Value, `"`), module); ok {
				to[dir] = append(to[dir], ours)
			}
		}
		return nil
	}))
	known := map[string]bool{
		"internal/logins/brokerlogin": true,
		"cmd/internal/test/e2e":       true,
		"internal/test/install":       true,
		"bench/lab":                   true,
	}
	var reach func(dirs []string) bool
	reach = func(dirs []string) bool {
		for _, dir := range dirs {
			if _, ok := known[dir]; !ok {
				known[dir] = reach(imports[dir])
			}
			if known[dir] {
				return true
			}
		}
		return false
	}
	require.True(t, reach(ofTests["cmd/internal/cli"]))
	for dir, uses := range ofTests {
		if reach(uses) && !isolated[dir] {
			t.Errorf("the tests of %s can reach AWS's credentials: begin their TestMain with awstest.Isolate()", dir)
		}
	}
}
