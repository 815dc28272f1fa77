//go:build install && linux

package install

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// The chart mounts the users' Secret whole, because a kubelet never updates a subPath. Lockstep follows such a volume.
func TestChartMountsTheUsers(t *testing.T) {
	sh := shell{dir: filepath.Join(repository, "deploy/helm"), env: []string{"KUBECONFIG=/dev/null"}}
	render := func(template string, into any) {
		require.NoError(t, yaml.Unmarshal([]byte(sh.run(t, `helm template lockstep -f examples/logins.yaml --show-only "templates/$1.yaml" \
			--set-json 'config.listeners[0].at={"old": {"port": 9094, "plaintext": true, "client_logins": "pass"}}'`, template)), into))
	}
	var file struct{ Data map[string]string }
	render("configmap", &file)
	c, err := config.Parse([]byte(file.Data["lockstep.yaml"]))
	require.NoError(t, err)
	require.Equal(t, config.LoginsSwap, c.Clusters[0].ClientLogins)
	require.Equal(t, config.BrokerListener{Port: 9094, Plaintext: true, ClientLogins: config.LoginsPass}, c.Listeners[0].At["old"])

	type object = map[string]any
	var set struct {
		Spec struct {
			Template struct {
				Spec struct {
					Volumes    []object
					Containers []object
				}
			}
		}
	}
	render("statefulset", &set)
	pod := set.Spec.Template.Spec
	require.Contains(t, pod.Containers[0]["volumeMounts"], object{
		"name":      "secret-2",
		"mountPath": filepath.Dir(c.UsersFile),
		"readOnly":  true,
	})
	require.Contains(t, pod.Volumes, object{
		"name":   "secret-2",
		"secret": object{"secretName": "kafka-users", "defaultMode": uint64(0o440)},
	})

	// A kubelet writes each version into a new folder, and turns the link ..data to it. The keys are links through that.
	c.UsersFile = filepath.Join(t.TempDir(), c.UsersFile)
	volume := shell{dir: filepath.Dir(c.UsersFile)}
	require.NoError(t, os.MkdirAll(volume.dir, 0o755))
	project := func(user string) {
		volume.run(t, `mkdir "..$1"; echo secret > "..$1/$1"
			echo "users: [{client: {username: $1, password_file: $1}, at: {old: {}}}]" > "..$1/users.yaml"
			ln -s "..$1" ..new; mv -T ..new ..data
			for key in users.yaml "$1"; do [ -L "$key" ] || ln -s "..data/$key"; done`, user)
	}
	project("KEY17")
	files, err := users.Open(c)
	require.NoError(t, err)
	require.NotNil(t, files.Table().Find(users.ID{Username: "KEY17"}))
	ctx, cancel := context.WithCancel(t.Context())
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	following.Go(func() { files.Follow(ctx, 50*time.Millisecond, slog.New(slog.DiscardHandler)) })
	project("KEY18")
	eventually(t, func(c *assert.CollectT) { require.NotNil(c, files.Table().Find(users.ID{Username: "KEY18"})) })
	require.Nil(t, files.Table().Find(users.ID{Username: "KEY17"}))
}

// The schema refuses unknown keys of config, so it must learn each new one.
func TestChartKnowsEveryKey(t *testing.T) {
	type schema struct{ Properties map[string]schema }
	var values schema
	require.NoError(t, yaml.Unmarshal([]byte(read(t, repository, "deploy/helm/lockstep/values.schema.json")), &values))
	for field := range reflect.TypeFor[config.Config]().Fields() {
		if key := field.Tag.Get("yaml"); field.IsExported() && key != "admin" { // the chart sets that
			require.Contains(t, values.Properties["config"].Properties, key)
		}
	}
}
