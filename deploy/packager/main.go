// Command packager builds everything that a release consists of: packages, archives, an OCI image, the Helm chart,
// SBOMs and checksums. `make packages` runs it.
//
// The bytes depend only on the sources, the version, the commit's time and the Go release. The packager is a module of
// its own, so that its libraries are no dependencies of Lockstep.
package main

import (
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"
)

const (
	module   = "github.com/lockstep-kafka/lockstep"
	homepage = "https://" + module
	licence  = "Apache-2.0"
	summary  = "Kafka proxy that mirrors a cluster and keeps its offsets"
)

// release is one run of the packager.
type release struct {
	root, work string
	version    version
	time       time.Time
	made       map[string][]byte // by file name
}

func main() {
	root := flag.String("root", "../..", "the repository")
	out := flag.String("out", "../../dist", "folder for the results")
	name := flag.String("version", "dev", "a tag such as v1.2.3 or v1.2.3-rc.1; anything else makes a snapshot")
	seconds := flag.Int64("time", 0, "time of all files, in seconds since 1970")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	at := time.Unix(*seconds, 0).UTC()
	r := &release{root: *root, version: parseVersion(*name, at), time: at, made: map[string][]byte{}}
	err := r.build(ctx)
	if err == nil {
		err = r.write(*out)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "packager:", err)
		os.Exit(1)
	}
}

func (r *release) build(ctx context.Context) (err error) {
	r.work, err = os.MkdirTemp("", "lockstep-packager-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(r.work)
	binaries, err := r.compileAll(ctx)
	if err != nil {
		return err
	}
	shared, err := r.companions(ctx, binaries)
	if err != nil {
		return err
	}
	var linux []*binary
	for _, b := range binaries {
		files := append([]file{{"lockstep", "/usr/bin/lockstep", 0o755, b.data}}, shared...)
		stem := fmt.Sprintf("lockstep_%s_%s_%s", r.version, b.os, b.arch)
		r.made[stem+".tar.gz"], err = r.tarGz(stem, files)
		if err != nil {
			return err
		}
		r.made[stem+".cdx.json"], err = r.sbom(b)
		if err != nil {
			return err
		}
		if b.os != "linux" {
			continue
		}
		linux = append(linux, b)
		for _, format := range []string{"deb", "rpm", "apk"} {
			name := fmt.Sprintf("lockstep_%s_%s.%s", r.version, b.arch, format)
			r.made[name], err = r.pack(format, b.arch, files)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	r.made[fmt.Sprintf("lockstep_%s.oci.tar", r.version)], err = r.image(linux, shared)
	if err != nil {
		return err
	}
	r.made[fmt.Sprintf("lockstep-%s.tgz", r.version)], err = r.chart()
	if err != nil {
		return err
	}
	return ctx.Err()
}

// write replaces the files of the last run, so that a pattern such as lockstep_*_amd64.deb names one file.
func (r *release) write(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := removeListed(dir); err != nil {
		return err
	}
	var sums []byte
	for _, name := range slices.Sorted(maps.Keys(r.made)) {
		sums = fmt.Appendf(sums, "%x  %s\n", sha256.Sum256(r.made[name]), name)
		if err := os.WriteFile(filepath.Join(dir, name), r.made[name], 0o644); err != nil {
			return err
		}
		fmt.Printf("%5.1f MB  %s\n", float64(len(r.made[name]))/1e6, name)
	}
	fmt.Printf("Version %s is in %s.\n", r.version, dir)
	return os.WriteFile(filepath.Join(dir, "SHA256SUMS"), sums, 0o644)
}

// removeListed removes only what the folder's checksums list, because the folder may hold other people's files.
func removeListed(dir string) error {
	sums, err := os.ReadFile(filepath.Join(dir, "SHA256SUMS"))
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	for _, m := range regexp.MustCompile(`(?m)  (lockstep[\w.-]+)$`).FindAllStringSubmatch(string(sums), -1) {
		if err := os.Remove(filepath.Join(dir, m[1])); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	return nil
}
