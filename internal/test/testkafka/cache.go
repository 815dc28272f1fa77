package testkafka

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sort"
	"strings"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

//go:embed pom.xml
var pom []byte

var versionRE = regexp.MustCompile(`^\d+\.\d+\.\d+$`)

// Repository returns the root folder of the Lockstep repository that contains the working directory.
func Repository() (string, error) {
	wd, err := os.Getwd()
	if err != nil {
		return "", fmt.Errorf("testkafka: working directory: %w", err)
	}
	for d := wd; ; d = filepath.Dir(d) {
		mod, err := os.ReadFile(filepath.Join(d, "go.mod"))
		if err == nil && bytes.HasPrefix(mod, []byte("module github.com/lockstep-kafka/lockstep\n")) {
			return d, nil
		}
		if d == filepath.Dir(d) {
			return "", fmt.Errorf("testkafka: %s is not in the repository", wd)
		}
	}
}

// CacheDir returns the folder for files that are built once per machine, such as jars, class-data archives and Python environments. The
// folder is LOCKSTEP_CACHE if that variable is set. Otherwise it is .cache in the repository, or, outside a repository, a folder in the
// user's cache directory.
func CacheDir() (string, error) {
	if d := os.Getenv("LOCKSTEP_CACHE"); d != "" {
		return filepath.Abs(d)
	}
	if root, err := Repository(); err == nil {
		cache := filepath.Join(root, ".cache")
		if resolved, err := filepath.EvalSymlinks(cache); err == nil {
			cache = resolved // clones that share a cache must use the same path, because the path is part of the class path
		}
		return cache, nil
	}
	u, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("testkafka: no cache folder (set LOCKSTEP_CACHE): %w", err)
	}
	return filepath.Join(u, "lockstep"), nil
}

// Once calls build to fill the folder CacheDir()/name, once per machine, and returns the folder. Parallel test binaries wait for the binary
// that is building. A build that failed or was killed is started again from scratch. key describes the inputs of the build: if the folder
// was built with another key, it is rebuilt.
func Once(ctx context.Context, name, key string, build func(ctx context.Context, dir string) error) (string, error) {
	root, err := CacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(root, name)
	stamp := filepath.Join(dir, "READY")
	ready := func() bool { b, err := os.ReadFile(stamp); return err == nil && string(b) == key }
	if ready() {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", fmt.Errorf("testkafka: cache folder: %w", err)
	}
	unlock, err := lockFile(ctx, dir+".lock")
	if err != nil {
		return "", err
	}
	defer unlock()
	if ready() {
		return dir, nil
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", fmt.Errorf("testkafka: clear %s: %w", dir, err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("testkafka: cache folder: %w", err)
	}
	if err := build(ctx, dir); err != nil {
		return "", fmt.Errorf("testkafka: make %s: %w", dir, err)
	}
	if err := os.WriteFile(stamp, []byte(key), 0o644); err != nil {
		return "", fmt.Errorf("testkafka: ready stamp: %w", err)
	}
	return dir, nil
}

// lockFile waits for an exclusive flock on path. The kernel releases the lock if the process dies.
func lockFile(ctx context.Context, path string) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, fmt.Errorf("testkafka: lock: %w", err)
	}
	err = await.Poll{Every: 200 * time.Millisecond}.For(ctx, func(context.Context) error {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err != nil && !errors.Is(err, syscall.EWOULDBLOCK) && !errors.Is(err, syscall.EINTR) {
			return await.Permanent(err)
		}
		return err
	})
	if err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("testkafka: lock %s: %w", path, err)
	}
	return func() { _ = f.Close() }, nil
}

// Libs returns the class path of a Kafka version. The jars are in a fixed order, because the class-data archive depends on the order. Maven
// fetches the jars if they aren't in the cache.
func Libs(ctx context.Context, version string) (string, error) {
	if !versionRE.MatchString(version) {
		return "", fmt.Errorf("testkafka: Kafka version %q: want three numbers, as 4.3.1", version)
	}
	file, props := jarSource(version)
	return MavenJars(ctx, "kafka-"+version, file, props...)
}

// MavenJars fetches the dependencies of a pom into a folder of the cache, and returns their class path.
func MavenJars(ctx context.Context, folder string, file []byte, props ...string) (string, error) {
	dir, err := Once(ctx, folder, string(file), func(ctx context.Context, dir string) error {
		if err := os.WriteFile(filepath.Join(dir, "pom.xml"), file, 0o644); err != nil {
			return err
		}
		args := append([]string{"-q", "-B", "-f", "pom.xml", "dependency:copy-dependencies"}, props...)
		return Run(ctx, dir, "mvn", append(args, "-DincludeScope=runtime", "-DoutputDirectory="+filepath.Join(dir, "libs"))...)
	})
	if err != nil {
		return "", err
	}
	jars, err := filepath.Glob(filepath.Join(dir, "libs", "*.jar"))
	if err != nil || len(jars) == 0 {
		return "", fmt.Errorf("testkafka: no jars in %s: delete that folder", dir)
	}
	sort.Strings(jars)
	return strings.Join(jars, string(os.PathListSeparator)), nil
}

// Command returns a command whose process is killed when ctx ends, or when this process dies.
func Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.WaitDelay, cmd.SysProcAttr = 5*time.Second, ChildAttr()
	return cmd
}

// Run runs a command in dir. If the command fails, the error includes the last lines of its output.
func Run(ctx context.Context, dir, name string, args ...string) error {
	cmd := Command(ctx, name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, args[0], err, Tail(string(out), 30))
	}
	return nil
}

// Tail returns the last lines of a text.
func Tail(s string, lines int) string {
	l := strings.Split(strings.TrimRight(s, "\n"), "\n")
	return strings.Join(l[max(0, len(l)-lines):], "\n")
}
