// Command overlay writes patched copies of some of Go's own source files into a folder, and prints the flag that builds a test with these
// copies. If the patches don't fit the installed Go, overlay prints the reason and no flag. The tests then still run, but don't replay
// exactly. With CI=true, overlay fails in that case.
package main

import (
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed added
var added embed.FS

// testedVersions lists the Go versions with which the tests of package replay have passed.
var testedVersions = []string{"go1.27"}

// edits lists the patches. In the files that match the pattern, each patch replaces the text find with the text put, in which $0 stands for
// the replaced text. No patch adds a line, so the line numbers in stack traces stay right.
var edits = []struct{ files, find, put string }{
	{"runtime/synctest.go", "\tgp.bubble = bubble\n", "replayEnter(); defer replayLeave(); $0"},
	{"runtime/proc.go", "gp.bubble.changegstatus(gp, oldval, newval)", "replayStatus(gp, newval); $0"},
	{"runtime/proc.go", "func runqput(pp *p, gp *g, next bool) {", "$0 if replayHold(gp) { return }"},
	{"runtime/proc.go", "\t// global runq\n", "if gp := replayNext(); gp != nil { return gp, false, false } $0"},
	{"runtime/select.go", "cheaprandn(", "replayTie() % ("},
	// Without these patches, a select would arm its timers, and join its channels' queues, in the order of the channels' memory addresses.
	{"runtime/chan.go", "*synctestBubble", "$0; born uintptr"},
	{"runtime/chan.go", "c.dataqsiz = uint(size)", "$0; c.born = replay.channels.Add(1)"},
	{"runtime/select.go", "sortkey() uintptr {", "$0 if replay.on { return c.born }"},
	{"runtime/time.go", "cheaprand()", "replayTie()"},
	{"runtime/rand.go", "func rand() uint64 {", "$0 if s := replayStream(); s != nil { return replayDraw(s) }"},
	{"runtime/rand.go", "func maps_rand() uint64 {", "$0 if replay.on { return replay.maps }"},
	{"runtime/sema.go", "func internal_sync_nanotime() int64 {", "$0 if replayInside() { return getg().bubble.now }"},
	{"runtime/mgc.go", "if poolcleanup != nil", "$0 && !replay.on"},
	{"sync/mutex.go", "func (m *Mutex) Lock() {", "$0 replayLock()"},
	{"sync/rwmutex.go", ") Lock() {", "$0 replayLock()"},
	{"sync/rwmutex.go", ") RLock() {", "$0 replayLock()"},
	{"internal/runtime/maps/runtime_alg.go", "func AlgInit() {", "$0 if replayHashKeys() { return }"},
	{"internal/runtime/maps/*.go", "typ.Hasher(", "replayMapHash(m.used, typ, "},
	// Maps whose keys are one pointer don't call typ.Hasher. Because of replayHashKeys, they never take the branch for AES.
	{"internal/runtime/maps/runtime_fast64.go", "memHash64Fallback(key, ", "replayWordHash(m.used, typ, key, "},
	{"internal/runtime/maps/runtime_fast64.go", "memHash64Fallback(uint64(", "replayWordHash(m.used, typ, uint64("},
	{"internal/runtime/maps/table.go", "const maxTableCapacity = 1024", "$0 * 8"},
	// Lockstep stores each command with the operator's host name and user name. The names are fixed, so that a failure replays on another
	// machine too.
	{"os/sys.go", "func Hostname() (name string, err error) {", `$0 if Getenv("LOCKSTEP_SCHEDULE") != "" { return "somewhere", nil }`},
	{"os/user/lookup.go", `import "sync"`, `$0; import "os"`},
	{
		"os/user/lookup.go", "func Current() (*User, error) {",
		`$0 if os.Getenv("LOCKSTEP_SCHEDULE") != "" { return &User{Username: "somebody"}, nil }`,
	},
}

func main() {
	flag, err := write(os.Args[1])
	if err == nil {
		fmt.Println(flag)
		return
	}
	fmt.Fprintln(os.Stderr, "Histories will not replay exactly:", err)
	if os.Getenv("CI") == "true" {
		os.Exit(1)
	}
}

func write(dir string) (flag string, err error) {
	var env struct{ GOROOT, GOVERSION, GOMOD, GOMODCACHE string }
	out, err := exec.Command("go", "env", "-json").Output()
	err = errors.Join(err, json.Unmarshal(out, &env), os.MkdirAll(dir, 0o755))
	switch {
	case err != nil:
		return "", err
	case !slices.Contains(testedVersions, version.Lang(env.GOVERSION)):
		return "", fmt.Errorf("nobody has tried it with %s", env.GOVERSION)
	case strings.HasPrefix(env.GOROOT, env.GOMODCACHE+"/"):
		return "", errors.New("this Go lies in the module cache, where overlays are not allowed; install it elsewhere")
	}
	texts, err := patchSources(filepath.Join(env.GOROOT, "src"))
	if err != nil {
		return "", err
	}
	texts[filepath.Join(filepath.Dir(env.GOMOD), "internal/test/replay/exact.go")] = "package replay\n\nconst Exact = true\n"
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, filepath.Base(filepath.Dir(path))+"-"+filepath.Base(path)+".txt")
		err = errors.Join(err, os.WriteFile(replace[path], []byte(text), 0o644))
	}
	list, _ := json.Marshal(map[string]any{"Replace": replace}) // encoding strings can't fail
	path := filepath.Join(dir, "overlay.json")
	return "-overlay=" + path, errors.Join(err, os.WriteFile(path, list, 0o644))
}

// patchSources returns the patched and the added source files, by path.
func patchSources(src string) (map[string]string, error) {
	texts := map[string]string{}
	for _, pkg := range []string{"runtime", "sync", "internal/runtime/maps"} {
		text, _ := added.ReadFile("added/" + filepath.Base(pkg) + ".txt") // the file is embedded
		texts[filepath.Join(src, pkg, "replay.go")] = string(text)
	}
	for _, e := range edits {
		paths, _ := filepath.Glob(filepath.Join(src, e.files)) // a bad pattern finds nothing
		found := false
		for _, path := range paths {
			text, changed := texts[path]
			if !changed {
				b, err := os.ReadFile(path)
				if err != nil {
					return nil, err
				}
				text = string(b)
			}
			if strings.Contains(text, e.find) {
				texts[path] = strings.ReplaceAll(text, e.find, strings.ReplaceAll(e.put, "$0", e.find))
				found = true
			}
		}
		if !found {
			return nil, fmt.Errorf("%s has no %q", e.files, e.find)
		}
	}
	return texts, nil
}
