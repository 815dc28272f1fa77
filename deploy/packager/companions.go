package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/cpuguy83/go-md2man/v2/md2man"
)

const (
	configPath = "/etc/lockstep/lockstep.yaml"
	unitDir    = "/usr/lib/systemd/system"
	openrcPath = "/etc/init.d/lockstep"
	docDir     = "/usr/share/doc/lockstep"
	shareDir   = "/usr/share/lockstep"
)

// companions returns the files that come with the binary on every platform.
func (r *release) companions(ctx context.Context, binaries []*binary) ([]file, error) {
	native := slices.IndexFunc(binaries, func(b *binary) bool { return b.os == runtime.GOOS && b.arch == runtime.GOARCH })
	if native < 0 {
		return nil, errors.New("the man page needs a binary that runs here: build on Linux or macOS, with amd64 or arm64")
	}
	var errs []error
	keep := func(data []byte, err error) []byte {
		errs = append(errs, err)
		return data
	}
	read := func(name string) []byte { return keep(os.ReadFile(filepath.Join(r.root, name))) }
	ask := func(args ...string) []byte { return keep(r.run(ctx, nil, binaries[native].path, args...)) }
	glob := func(pattern string) []string {
		names, err := fs.Glob(os.DirFS(r.root), pattern)
		errs = append(errs, err)
		return names
	}
	files := []file{
		{"LICENSE", docDir + "/copyright", 0o644, read("LICENSE")},
		{"THIRD_PARTY_LICENSES", docDir + "/THIRD_PARTY_LICENSES", 0o644, keep(r.licences(ctx, binaries))},
		{"lockstep.yaml", configPath, 0o644, read("deploy/lockstep.yaml")},
		{"lockstep.openrc", openrcPath, 0o755, read("deploy/lockstep.openrc")},
		{"lockstep.1.gz", "/usr/share/man/man1/lockstep.1.gz", 0o644, keep(gzipped(r.manPage(string(ask("reference")))))},
		{"completions/lockstep.bash", "/usr/share/bash-completion/completions/lockstep", 0o644, ask("completion", "bash")},
		{"completions/_lockstep", "/usr/share/zsh/site-functions/_lockstep", 0o644, ask("completion", "zsh")},
		{"completions/lockstep.fish", "/usr/share/fish/vendor_completions.d/lockstep.fish", 0o644, ask("completion", "fish")},
	}
	for _, name := range []string{"alerts.yml", "grafana.json", "prometheus.yml"} {
		files = append(files, file{"monitoring/" + name, shareDir + "/" + name, 0o644, read("deploy/" + name)})
	}
	for _, unit := range append(glob("deploy/*.service"), glob("deploy/*.timer")...) {
		name := filepath.Base(unit)
		files = append(files, file{name, unitDir + "/" + name, 0o644, read(unit)})
	}
	// Error messages and the example configuration name pages of the manual. Those link to the subjects' READMEs, and to the pages about
	// the client libraries.
	manual := slices.Concat(glob("docs/*.md"), glob("docs/*.svg"), glob("docs/*/*.md"))
	linked := slices.Concat(glob("internal/*/README.md"), glob("cmd/internal/test/libraries/*.md"))
	for _, page := range slices.Concat(manual, linked) {
		files = append(files, file{page, docDir + "/" + page, 0o644, read(page)})
	}
	return files, errors.Join(errs...)
}

// manPage turns the command-line reference into a man page. Its tables become lists, which fit a terminal.
func (r *release) manPage(reference string) []byte {
	_, text, _ := strings.Cut(reference, "\nExit codes:")
	for _, edit := range [][2]string{
		{`(?m)^\| command \|.*\n(\|.*\n)+`, "# COMMANDS\n"},
		{`(?m)^\| flag \|.*\n.*\n`, ""},
		{`(?m)^\| (.+?) \|  \| (.*) \|$`, "$1\n: $2\n"},
		{`(?m)^\| (.+?) \| (.+?) \| (.*) \|$`, "$1 (default: $2)\n: $3\n"},
		{`(?m)^## `, "### "},
		{`(?m)^  +\S.*$`, "\n    $0\n"},
	} {
		text = regexp.MustCompile(edit[0]).ReplaceAllString(text, edit[1])
	}
	return md2man.Render(fmt.Appendf(nil, `# LOCKSTEP 1 %q "Lockstep %s"

# NAME
lockstep - %s

# SYNOPSIS
**lockstep** *command* [*flags*]

# DESCRIPTION
Lockstep mirrors a source cluster into the cluster behind it, and shows clients the source's own offsets and leader epochs.

Exit codes:%s

# FILES
%s
: The service's configuration. Name it with **--config**.

%s/docs
: The manual.
`, r.time.Format("2006-01-02"), r.version, summary, text, configPath, docDir))
}

// licences collects the licences of all linked modules, which demand that they come with a binary.
func (r *release) licences(ctx context.Context, binaries []*binary) ([]byte, error) {
	linked := map[string]bool{}
	for _, b := range binaries {
		for _, d := range b.info.Deps {
			linked[d.Path] = true
		}
	}
	list, err := r.run(ctx, nil, "go", append([]string{"list", "-m", "-f", "{{.Path}} {{.Dir}}"}, slices.Sorted(maps.Keys(linked))...)...)
	if err != nil {
		return nil, err
	}
	out := []byte("Go's runtime and standard library have the same licence as golang.org/x/sys.\n")
	wanted := regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)`)
	for line := range strings.Lines(string(list)) {
		name, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.IsDir() || !wanted.MatchString(e.Name()) })
		if len(entries) == 0 {
			return nil, fmt.Errorf("module %s has no licence file, so it can't be shipped", name)
		}
		for _, e := range entries {
			text, err := os.ReadFile(filepath.Join(dir, e.Name()))
			if err != nil {
				return nil, err
			}
			out = fmt.Appendf(out, "\n==== %s: %s\n\n%s", name, e.Name(), text)
		}
	}
	return out, nil
}
