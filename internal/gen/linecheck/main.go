// Command linecheck reports two kinds of Go code that are hard to read, and that no standard linter finds. The first is an if or a switch
// whose init statement does work that the condition doesn't test. The second is a condition that mixes && and || in a confusing way.
//
//	linecheck FOLDER...
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// finding is a position in Go source code that breaks one of this linter's rules, with the message to print.
type finding struct {
	at      token.Pos
	message string
}

func main() {
	err := run(os.Stdout, os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "linecheck:", err)
		os.Exit(1)
	}
}

// run prints the findings in all Go files below the folders, whatever their build tags. It fails if there are any.
func run(w io.Writer, folders []string) error {
	paths, err := goFiles(folders)
	if err != nil {
		return err
	}
	if len(paths) == 0 {
		return fmt.Errorf("there is no Go file in %q: name the folders to check, as `make lint` does", folders)
	}

	count := 0
	set := token.NewFileSet()
	for _, path := range paths {
		file, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, f := range check(file) {
			fmt.Fprintf(w, "%s: %s\n", set.Position(f.at), f.message)
			count++
		}
	}
	if count > 0 {
		return fmt.Errorf("lines that do two things at once: %d", count)
	}
	return nil
}

func goFiles(folders []string) ([]string, error) {
	var paths []string
	for _, folder := range folders {
		err := filepath.WalkDir(folder, func(path string, _ fs.DirEntry, err error) error {
			if filepath.Ext(path) == ".go" {
				paths = append(paths, path)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return paths, nil
}

func check(file *ast.File) []finding {
	return append(hiddenStatements(file), tangledConditions(file)...)
}
