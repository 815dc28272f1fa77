//go:build install && linux

package install

import (
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// released returns a repository with the working tree's files, in which `make release` has run for a version. It is
// kept until those files change.
func released(t *testing.T, version string) string {
	const files = `git ls-files -zco --exclude-standard -- . ':!*_test.go' ':!*/testdata/*' | sort -z | tar -c --mtime=@0 --null --ignore-failed-read -T -`
	sh := shell{dir: repository}
	dir, err := testkafka.Once(t.Context(), "release-"+version, sh.run(t, files+" | sha256sum"), func(_ context.Context, dir string) error {
		sh.run(t, `mkdir "$1/clone"; `+files+` | tar -x -m -C "$1/clone"
			cd "$1/clone"
			export GIT_CONFIG_GLOBAL=/dev/null
			git init -q; git add -A; git -c user.name=Test -c user.email=test@example.com commit -qm Test; git tag "v$2"
			touch deploy/helm/lockstep/untracked-file
			make release GATE=no
			rm deploy/helm/lockstep/untracked-file`, dir, version)
		return nil
	})
	require.NoError(t, err)
	return filepath.Join(dir, "clone")
}

func TestReleaseIsReproducible(t *testing.T) {
	first := released(t, newVersion)
	sh := shell{dir: filepath.Join(t.TempDir(), "another folder")}
	shell{}.run(t, `umask 077; git clone -q "$1" "$2"; cp -r "$3/dist" "$2"; touch "$2/dist/mine"`, first, sh.dir, released(t, oldVersion))
	sh.run(t, "umask 077; TZ=Asia/Tokyo GOMAXPROCS=3 make packages")
	require.Equal(t, read(t, first, "dist/SHA256SUMS"), read(t, sh.dir, "dist/SHA256SUMS"))
	require.Equal(t, "16", sh.run(t, "cd dist; sha256sum -c SHA256SUMS | wc -l"))
	require.Equal(t, shell{dir: first}.run(t, "ls dist"), sh.run(t, "rm dist/mine; ls dist"), "only the former release is removed")

	sh.refuses(t, "echo >> LICENSE; make release", "The tree has changes")
	sh.refuses(t, "git checkout -q .; git tag -d v"+newVersion+"; git tag v1.0; make release", "This commit has no tag")
}

// Each archive holds its platform's binary, which the SBOM and the licences describe.
func TestSBOM(t *testing.T) {
	dist := filepath.Join(released(t, newVersion), "dist")
	for _, platform := range []string{"linux_amd64", "linux_arm64", "darwin_amd64", "darwin_arm64"} {
		dir, stem := t.TempDir(), filepath.Join(dist, "lockstep_"+newVersion+"_"+platform)
		shell{dir: dir}.run(t, `tar -xzf "$1.tar.gz" --strip-components 1`, stem)
		info, err := buildinfo.ReadFile(filepath.Join(dir, "lockstep"))
		require.NoError(t, err)
		goos, arch, _ := strings.Cut(platform, "_")
		require.Subset(t, info.Settings, []debug.BuildSetting{{Key: "GOOS", Value: goos}, {Key: "GOARCH", Value: arch}})
		type component struct{ Name, Version string }
		want := []component{{"stdlib", strings.TrimPrefix(info.GoVersion, "go")}}
		for _, d := range info.Deps {
			want = append(want, component{d.Path, d.Version})
			require.Contains(t, read(t, dir, "THIRD_PARTY_LICENSES"), "==== "+d.Path+": ")
		}
		var bom struct{ Components []component }
		text := read(t, stem+".cdx.json")
		require.NoError(t, json.Unmarshal([]byte(text), &bom))
		require.Equal(t, want, bom.Components)
		require.Contains(t, text, fmt.Sprintf("%x", sha256.Sum256([]byte(read(t, dir, "lockstep")))))
	}
}
