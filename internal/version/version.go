// Package version says what build this is.
package version

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// Version is set by the build (Makefile); empty in plain go builds.
var Version string

// follows is the newest release that this code includes. docs/changelog.md lists them all.
const follows = "0.6"

// String names the build, as instances tell it to each other.
func String() string {
	return fmt.Sprintf("lockstep %s (%s, %s/%s)", build(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// Release returns a result of [String] without its platform, which may differ among the instances of one release.
func Release(build string) string {
	release, _, _ := strings.Cut(build, " (")
	return release
}

// Full is what `lockstep version` prints: [String] and the release that the build follows.
func Full() string { return String() + ", follows release " + follows }

// build is the module's version, or the commit it was built from.
func build() string {
	if Version != "" {
		return Version
	}
	bi, ok := debug.ReadBuildInfo()
	if !ok {
		return "devel"
	}
	if bi.Main.Version != "" && bi.Main.Version != "(devel)" {
		return bi.Main.Version
	}
	for _, s := range bi.Settings {
		if s.Key == "vcs.revision" {
			return "devel-" + s.Value[:min(12, len(s.Value))]
		}
	}
	return "devel"
}
