//go:build install && linux

package install

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// container runs programs on a root and in a network of their own, without privileges.
type container struct {
	root    string
	network *network
	Process struct { // as in a runtime bundle's config.json
		User      struct{ UID, GID uint32 }
		Args, Env []string
		Cwd       string
	}
}

// unpackImage lets skopeo pick an architecture and umoci unpack it. Both check all digests.
func unpackImage(t *testing.T, version, arch string) container {
	dir := t.TempDir()
	shell{dir: dir}.run(t, `skopeo --override-arch "$2" copy "oci-archive:$1" oci:image:it && umoci unpack --image image:it bundle`,
		filepath.Join(released(t, version), "dist", "lockstep_"+version+".oci.tar"), arch)
	c := container{root: filepath.Join(dir, "bundle/rootfs")}
	require.NoError(t, json.Unmarshal([]byte(read(t, dir, "bundle/config.json")), &c))
	return c
}

func (c *container) command(args ...string) *exec.Cmd {
	p := c.Process
	return &exec.Cmd{Path: p.Args[0], Args: append(p.Args[:1:1], args...), Env: p.Env, Dir: p.Cwd, SysProcAttr: &syscall.SysProcAttr{
		Chroot: c.root, Credential: &syscall.Credential{Uid: p.User.UID, Gid: p.User.GID}, Pdeathsig: syscall.SIGKILL,
	}}
}

// lockstep runs a verb in the container.
func (c *container) lockstep(t require.TestingT, args ...string) string {
	var out bytes.Buffer
	cmd := c.command(args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	require.NoError(t, c.network.inside(cmd.Run), "lockstep %s:\n%s", args, &out)
	return out.String()
}

// start starts the container's main process. The channel is closed when it has ended.
func (c *container) start(t *testing.T, logPath string) (*exec.Cmd, <-chan struct{}, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, nil, err
	}
	defer log.Close()
	cmd, done := c.command(c.Process.Args[1:]...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	if err := c.network.inside(cmd.Start); err != nil {
		return nil, nil, err
	}
	go func() { _ = cmd.Wait(); close(done) }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-done })
	return cmd, done, nil
}

// works checks, mirrors and ends. Lockstep must leave no file behind.
func (c *container) works(t *testing.T, example string) {
	var err error
	c.network, err = newNetwork(t, brokers(t))
	require.NoError(t, err)
	write(t, filepath.Join(c.root, c.Process.Cwd, "lockstep.yaml"), enterClusters(t, example))
	files := func() string { return shell{dir: c.root}.run(t, "find . -path ./run -prune -o -print | sort") }
	topic, before := sourceTopic(t), files()
	require.Contains(t, c.lockstep(t, "--version"), "lockstep v"+newVersion+" (")
	require.Contains(t, c.lockstep(t, "check", "--json"), "one instance")
	cmd, done, err := c.start(t, logFile(t, "lockstep"))
	require.NoError(t, err)
	mirrors(t, topic, "127.0.0.1:19092", c.network.dial)
	require.Contains(t, c.lockstep(t, "describe", "--topic", topic), "MIRRORING")
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	<-done
	require.Zero(t, cmd.ProcessState.ExitCode())
	require.Equal(t, before, files())
}

// bare treats a folder with the binary as a root that its user may write to.
func bare(t *testing.T, root string) *container {
	const nobody = 65534
	require.NoError(t, os.Chown(root, nobody, nobody))
	c := &container{root: root}
	p := &c.Process
	p.Args = []string{"/lockstep", "serve"}
	p.Env = []string{"HOME=/"}
	p.Cwd = "/"
	p.User.UID = nobody
	p.User.GID = nobody
	return c
}

func TestImage(t *testing.T) {
	require.Contains(t, shell{dir: unpackImage(t, newVersion, "arm64").root}.run(t, "go version -m lockstep"), "GOARCH=arm64")
	c := unpackImage(t, newVersion, "amd64")
	require.EqualValues(t, 65532, c.Process.User.UID)
	require.Contains(t, c.Process.Env, "PATH=/")
	require.Contains(t, read(t, repository, "deploy/Dockerfile"), `CMD ["`+strings.Join(c.Process.Args[1:], `", "`)+`"]`)
	require.True(t, x509.NewCertPool().AppendCertsFromPEM([]byte(read(t, c.root, "etc/ssl/certs/ca-certificates.crt"))))
	c.works(t, read(t, repository, "deploy/lockstep.yaml"))
}

func TestArchive(t *testing.T) {
	dir := t.TempDir()
	shell{dir: released(t, newVersion)}.run(t, documented(t, "install.md", "tar -xzf dist/lockstep_*_linux_amd64.tar.gz")+` -C "$1"`, dir)
	root := filepath.Join(dir, "lockstep_"+newVersion+"_linux_amd64")
	page := shell{dir: root}.run(t, "LC_ALL=C MANWIDTH=100 man --warnings -l lockstep.1.gz")
	require.NotContains(t, page, "troff:")
	require.Regexp(t, `\n +--offline\n+ +validate the file`, page)
	for _, verb := range regexp.MustCompile(`(?m)^## (lockstep .*)`).FindAllStringSubmatch(read(t, root, "docs/reference/cli.md"), -1) {
		require.Contains(t, page, " "+verb[1]+"\n")
	}
	bare(t, root).works(t, read(t, root, "lockstep.yaml"))
}

func TestGoInstall(t *testing.T) {
	root, home := t.TempDir(), t.TempDir()
	// A module cache of its own keeps the test's tag out of the real one, which serves the dependencies.
	proxy := shell{}.run(t, `echo "file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"`)
	sh := shell{dir: home, env: []string{
		"URL=file://" + released(t, newVersion), "VERSION=v" + newVersion,
		"GIT_CONFIG_GLOBAL=" + home + "/gitconfig", "GIT_ALLOW_PROTOCOL=file",
		"GOBIN=" + root, "GOMODCACHE=" + home + "/modules", "GOPROXY=" + proxy,
		"GOSUMDB=off", "CGO_ENABLED=0", "GOFLAGS=-trimpath -modcacherw",
	}}
	sh.run(t, documented(t, "install.md", `git config --global url."$URL".insteadOf https://github.com/lockstep-kafka/lockstep
GOPRIVATE=github.com/lockstep-kafka go install github.com/lockstep-kafka/lockstep/cmd/lockstep@$VERSION`))
	bare(t, root).works(t, read(t, repository, "deploy/lockstep.yaml"))

	sh.dir = released(t, oldVersion)
	require.Contains(t, sh.run(t, documented(t, "install.md", "go install ./cmd/lockstep")+` && "$GOBIN/lockstep" --version`),
		"lockstep v"+oldVersion+" (")
}

// The disk that `check` names is what the source's segments take, and what the destination's then take.
func TestDiskEstimate(t *testing.T) {
	topic := "disk-" + rand.Text()
	require.NoError(t, content.CreateTopic(t.Context(), kafka.Source(t).Bootstrap(), topic, 1, nil))
	for range 4 {
		batch := content.Batch(time.Now().Add(-10*time.Minute).UnixMilli(), "key", strings.Repeat("x", 900_000))
		_, err := content.Produce(t.Context(), kafka.Source(t).Bootstrap(), topic, 0, batch)
		require.NoError(t, err)
	}
	c := unpackImage(t, newVersion, "amd64")
	example := read(t, repository, "deploy/lockstep.yaml")
	var err error
	c.network, err = newNetwork(t, brokers(t))
	require.NoError(t, err)
	write(t, c.root+configFile, enterClusters(t, strings.Replace(example, `".*"`, strconv.Quote(topic), 1)))
	findings := c.lockstep(t, "check", "--json")
	require.Contains(t, findings, "needs about 3.6 MB")
	require.Contains(t, findings, "to mirror 1 kB/s")
	cmd, done, err := c.start(t, logFile(t, "lockstep"))
	require.NoError(t, err)
	size := "cat " + topic + "-0/*.log | wc -c"
	shell{dir: kafka.Destination(t).LogDir(1)}.until(t, size, shell{dir: kafka.Source(t).LogDir(1)}.run(t, size))
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	<-done
}
