package users

import (
	"path/filepath"
	"slices"
	"strings"
)

// matches returns the files that a pattern stands for. An editor's backup would keep the users that were just removed.
func matches(pattern string) []string {
	paths, _ := filepath.Glob(pattern) // The configuration has checked the pattern.
	return slices.DeleteFunc(paths, func(path string) bool {
		if hidden(path, pattern) {
			return true // The file is left out, because it may be an editor's or a kubelet's outdated copy.
		}
		// A backup is left out, unless the pattern itself asks for such names.
		return isBackup(filepath.Base(path)) && !isBackup(filepath.Base(pattern))
	})
}

// hidden reports whether a wildcard has matched the dot that a name begins with, which it doesn't in a shell. That leaves out the
// editors' locks and swap files, and the folders in which a kubelet keeps each version of a Secret.
func hidden(path, pattern string) bool {
	for pattern = filepath.Clean(pattern); pattern != filepath.Dir(pattern); pattern = filepath.Dir(pattern) {
		if strings.HasPrefix(filepath.Base(path), ".") && !strings.HasPrefix(filepath.Base(pattern), ".") {
			return true
		}
		path = filepath.Dir(path)
	}
	return false
}

func isBackup(name string) bool {
	endings := []string{"~", "#", ".bak", ".orig", ".save", ".swp", ".tmp", ".dpkg-dist", ".dpkg-old", ".rpmnew", ".rpmsave"}
	return slices.ContainsFunc(endings, func(ending string) bool { return strings.HasSuffix(name, ending) })
}
