package users

import (
	"path/filepath"
	"slices"
	"strings"
)

// matches returns the files that match a glob pattern, except hidden files and backups. An editor's backup file would otherwise keep the
// users that were just removed.
func matches(pattern string) []string {
	paths, _ := filepath.Glob(pattern) // Ignore the error, because the pattern was validated with the configuration.
	return slices.DeleteFunc(paths, func(path string) bool {
		if isHiddenMatch(path, pattern) {
			return true // The file is left out, because it may be an editor's or a kubelet's outdated copy.
		}
		// A backup is left out, unless the pattern itself ends like a backup's name.
		return isBackup(filepath.Base(path)) && !isBackup(filepath.Base(pattern))
	})
}

// isHiddenMatch reports whether a wildcard in the pattern has matched the leading dot of a name in the path. A shell's wildcards don't
// match such names. Skipping these paths excludes editors' lock and swap files, and the folders in which a kubelet keeps each version of a
// Secret.
func isHiddenMatch(path, pattern string) bool {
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
