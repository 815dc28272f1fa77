// Package version reports the version of this Lockstep binary.
package version

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// Version is the version that the Makefile sets at build time. It is empty after a plain `go build`.
var Version string

// latestRelease is the newest release that this code includes. docs/changelog.md lists all releases.
const latestRelease = "0.6"

// String returns the version and the platform of this build, in the form in which instances report them to each other.
func String() string {
	return fmt.Sprintf("lockstep %s (%s, %s/%s)", build(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// Release removes the platform from a result of [String], because instances of the same release may run on different platforms.
func Release(build string) string {
	release, _, _ := strings.Cut(build, " (")
	return release
}

// Full returns the text that `lockstep version` prints: the result of [String], and the newest release that this build includes.
func Full() string { return String() + ", follows release " + latestRelease }

// build returns the module's version, or else the commit from which the binary was built.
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
