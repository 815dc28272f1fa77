//go:build install && linux

package install

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

// cluster is a real control plane of Kubernetes on loopback: etcd, the API server and the controllers. Its shell has
// kubectl and helm pointed at it, and the releases in old and new.
type cluster struct {
	shell
	url, token string
	transport  *http.Transport
	images     map[string]container
}

func startCluster(t *testing.T) *cluster {
	dir := t.TempDir()
	ports := reserve(t, 3)
	ca := tlstest.NewCA(t)
	k := &cluster{
		// The environment is emptied, so that no setting can lead kubectl or helm to another cluster.
		shell: shell{
			dir:    dir,
			prefix: []string{"env", "-i", "PATH=" + os.Getenv("PATH"), "HOME=" + dir, "KUBECONFIG=" + dir + "/kubeconfig"},
		},
		url: "https://" + ports.Addr(0), token: rand.Text(), images: map[string]container{},
		transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool}},
	}
	for name, version := range map[string]string{"old": oldVersion, "new": newVersion} {
		require.NoError(t, os.Symlink(released(t, version), filepath.Join(dir, name)))
		k.images["registry.example/lockstep:"+version] = unpackImage(t, version, "amd64")
	}
	ca.Files(t, dir, "api", "api", "127.0.0.1")
	write(t, dir+"/ca.crt", string(ca.PEM))
	write(t, dir+"/tokens", k.token+",admin,admin,system:masters\n")
	require.NoError(t, writeFile(dir+"/kubeconfig", fmt.Sprintf(`apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: %q, certificate-authority: ca.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: lockstep}}]
current-context: test`, k.url, k.token), 0o600))
	write(t, dir+"/admission.yaml", `apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration: {apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration, defaults: {enforce: restricted, warn: restricted}}`)
	k.run(t, "openssl ecparam -name prime256v1 -genkey -noout -out accounts.key")
	k.daemon(t, "etcd", `exec etcd --listen-client-urls $1 --advertise-client-urls $1 --listen-peer-urls $2 \
		--initial-advertise-peer-urls $2 --initial-cluster default=$2`, "http://"+ports.Addr(1), "http://"+ports.Addr(2))
	k.daemon(t, "API server",
		`exec kube-apiserver --etcd-servers $1 --secure-port $2 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \
		--endpoint-reconciler-type none --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens --anonymous-auth=false \
		--service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
		--service-cluster-ip-range 198.51.100.0/24 --admission-control-config-file admission.yaml`,
		"http://"+ports.Addr(1), strconv.Itoa(ports.First))
	eventually(t, func(c *assert.CollectT) {
		_, err := request(t.Context(), k.transport, http.MethodGet, k.url+"/readyz", k.token, "")
		require.NoError(c, err)
	})
	k.run(t, `kubectl create -f - <<< "$1"`, read(t, "testdata/cluster.yaml"))
	k.daemon(t, "controllers", `exec kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false \
		--controllers statefulset,endpointslice,disruption,garbagecollector`)
	return k
}

const core = "/api/v1/namespaces/lockstep/"

func (k *cluster) get(ctx context.Context, path string, into any) error {
	answer, err := request(ctx, k.transport, http.MethodGet, k.url+path, k.token, "")
	if err != nil {
		return err
	}
	return json.Unmarshal(answer, into)
}

func (k *cluster) send(ctx context.Context, method, path, format string, args ...any) error {
	_, err := request(ctx, k.transport, method, k.url+core+path, k.token, fmt.Sprintf(format, args...))
	return err
}

// remove runs a command after which the namespace must become empty.
func (k *cluster) remove(t *testing.T, command string) {
	k.run(t, command)
	eventually(t, func(c *assert.CollectT) {
		var pods struct{ Items []struct{} }
		require.NoError(c, k.get(t.Context(), core+"pods", &pods))
		require.Empty(c, pods.Items)
	})
	k.until(t, "kubectl get -o name all,cm,secret,sa,pdb,netpol,endpointslices,controllerrevisions,servicemonitors", "")
}
