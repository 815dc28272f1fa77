package main

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/apk"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	"github.com/goreleaser/nfpm/v2/rpm"
)

//go:embed hooks.sh
var hooks string

// pack makes a deb, rpm or apk.
func (r *release) pack(format, arch string, payload []file) ([]byte, error) {
	var errs []error
	stage := func(data []byte) string { // nfpm reads from disk, and takes some times from there
		name := filepath.Join(r.work, fmt.Sprint("staged-", len(errs)))
		errs = append(errs, os.WriteFile(name, data, 0o600), os.Chtimes(name, r.time, r.time))
		return name
	}
	script := func(body string) string { return stage([]byte(hooks + "\n" + body + "\n")) }
	info := &nfpm.Info{
		Name: "lockstep", Arch: arch, Platform: "linux", Section: "net", Priority: "optional",
		Version: r.version.core, Prerelease: r.version.pre, VersionSchema: "none",
		Maintainer: "The Lockstep authors <lockstep@lockstep.invalid>", Description: summary, Homepage: homepage, License: licence,
		MTime: r.time, DisableGlobbing: true,
	}
	// Each package manager has its own way to tell an upgrade from an installation or a removal.
	var packager nfpm.Packager
	switch format {
	case "deb":
		packager = deb.Default
		info.Depends = []string{"passwd"}
		info.Recommends = []string{"ca-certificates"}
		info.Scripts = nfpm.Scripts{
			PostInstall: script(`if [ "$1" = configure ]; then if [ -z "$2" ]; then installed; else upgraded; fi; fi`),
			PreRemove:   script(`if [ "$1" = remove ]; then removing; fi`),
			PostRemove:  script(`case "$1" in remove) systemd daemon-reload ;; purge) purged ;; esac`),
		}
	case "rpm":
		packager = rpm.DefaultRPM
		info.RPM.BuildHost = "localhost"
		info.RPM.Requires.Post = []string{"/usr/sbin/useradd"}
		info.Recommends = []string{"ca-certificates"}
		info.Scripts = nfpm.Scripts{
			PostInstall: script(`if [ "$1" = 1 ]; then installed; else upgraded; fi`),
			PreRemove:   script(`if [ "$1" = 0 ]; then removing; fi`),
			PostRemove:  script(`if [ "$1" = 0 ]; then purged; fi`),
		}
	case "apk":
		packager = apk.Default
		info.Prerelease = r.version.apkPre()
		info.Release = "0"
		info.Scripts = nfpm.Scripts{PostInstall: script("installed"), PreRemove: script("removing"), PostRemove: script("purged")}
		info.APK.Scripts.PostUpgrade = script("upgraded")
	}
	dirs := []string{filepath.Dir(configPath), docDir, shareDir} // rpm removes only folders that it owns
	for _, f := range payload {
		for dir := filepath.Dir(f.installed); strings.HasPrefix(dir, docDir); dir = filepath.Dir(dir) {
			if !slices.Contains(dirs, dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	for _, dir := range dirs {
		info.Contents = append(info.Contents, &files.Content{
			Destination: dir,
			Type:        files.TypeDir,
			FileInfo:    &files.ContentFileInfo{Mode: 0o755, MTime: r.time},
		})
	}
	for _, f := range payload {
		c := &files.Content{Destination: f.installed, FileInfo: &files.ContentFileInfo{Mode: f.mode, MTime: r.time}}
		switch {
		case f.installed == openrcPath && format != "apk":
			continue
		case f.installed == openrcPath, filepath.Dir(f.installed) == unitDir:
			f.data = bytes.ReplaceAll(f.data, []byte("/usr/local/bin/"), []byte("/usr/bin/"))
		case f.installed == configPath:
			c.Type = files.TypeConfigNoReplace
		case format == "deb": // Debian's zsh looks elsewhere
			c.Destination = strings.Replace(f.installed, "zsh/site-functions", "zsh/vendor-completions", 1)
		}
		c.Source = stage(f.data)
		info.Contents = append(info.Contents, c)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	var buf bytes.Buffer
	err := packager.Package(nfpm.WithDefaults(info), &buf)
	return buf.Bytes(), err
}
