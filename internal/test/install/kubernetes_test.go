//go:build install && linux

package install

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const rolledOut = "kubectl rollout status statefulset lockstep --timeout 5m"

func example(t *testing.T, name string) string {
	return read(t, repository, "deploy/helm/examples", name+".yaml")
}

func TestKubernetes(t *testing.T) {
	k := startCluster(t)
	k.run(t, documented(t, "kubernetes.md", "kubectl create namespace lockstep"))
	// The parts share the namespace, so none runs after one that has failed.
	_ = t.Run("manifests", k.testManifests) && t.Run("sni", k.testSNI) && t.Run("locked-down", k.testLockedDown) && t.Run("rollout", k.testRollout)
}

// install installs the new chart for a test that has no use for gentle updates.
func (k *cluster) install(t *testing.T, values string) (notes string) {
	write(t, k.dir+"/values.yaml", values)
	k.run(t, `helm lint --strict new/dist/lockstep-*.tgz -f values.yaml
		helm template lockstep new/dist/lockstep-*.tgz -f values.yaml | kubectl apply --server-side --dry-run=server --warnings-as-errors -f -`)
	return k.run(t, "helm install lockstep new/dist/lockstep-*.tgz -f values.yaml --set shutdown.delaySeconds=0,minReadySeconds=0; "+
		rolledOut)
}

func (k *cluster) testManifests(t *testing.T) {
	const file, service = "deploy/kubernetes/lockstep.yaml", "lockstep.lockstep.svc.cluster.local"
	n, topic := k.startNode(t, brokers(t)), sourceTopic(t)
	require.Equal(t, k.run(t, "new/deploy/kubernetes/render")+"\n", read(t, repository, file), "run make manifests")
	write(t, filepath.Join(k.dir, file), strings.ReplaceAll(enterClusters(t, read(t, repository, file)), "VERSION", newVersion))
	k.run(t, documented(t, "kubernetes.md", `kubectl -n lockstep create secret generic lockstep-admin --from-literal=token=$(openssl rand -hex 20) --from-literal=read-token=$(openssl rand -hex 20)
kubectl apply --server-side -f `+file)+" --warnings-as-errors; "+rolledOut)
	mirrors(t, topic, service+":9092", func(ctx context.Context, kind, address string) (net.Conn, error) {
		assert.Contains(t, []string{service + ":9092", service + ":19101"}, address)
		return n.dial(ctx, kind, address)
	})
	write(t, filepath.Join(n.pod("lockstep-0").root, "etc/hosts"), "127.0.0.1 "+service+"\n") // check connects to that name
	n.pod("lockstep-0").lockstep(t, "check")
	eventually(t, func(c *assert.CollectT) {
		require.Contains(c, n.pod("lockstep-0").lockstep(c, "status", "--wide"), "dc1")
	})
	k.until(t, "kubectl get pdb lockstep -o jsonpath='{.status.currentHealthy} {.status.disruptionsAllowed}'", "3 1")
	k.remove(t, "kubectl delete -f "+file+"; kubectl delete secret lockstep-admin")
}

func (k *cluster) testSNI(t *testing.T) {
	n := k.startNode(t, brokers(t))
	topic := sourceTopic(t)
	ca := tlstest.NewCA(t)
	ca.Files(t, k.dir, "kafka", "kafka", "kafka.example", "*.kafka.example")
	k.run(t, "kubectl create secret tls kafka-tls --cert kafka.crt --key kafka.key")
	require.Contains(t, k.install(t, enterClusters(t, example(t, "sni"))), "  kafka.example:443\n")
	require.Equal(t, "LoadBalancer 443", k.run(t, "kubectl get service lockstep -o jsonpath='{.spec.type} {.spec.ports[*].port}'"))
	mirrors(t, topic, "kafka.example:443", func(ctx context.Context, kind, address string) (net.Conn, error) {
		c, err := n.dial(ctx, kind, address)
		if err != nil {
			return nil, err
		}
		return tls.Client(c, &tls.Config{RootCAs: ca.Pool, ServerName: strings.TrimSuffix(address, ":443")}), nil
	})
	k.remove(t, "helm uninstall lockstep; kubectl delete secret kafka-tls")
}

// This part has embedded clusters, which demand TLS and a password each.
func (k *cluster) testLockedDown(t *testing.T) {
	values := example(t, "locked-down")
	ca := tlstest.NewCA(t)
	token := rand.Text()
	var reachable []string
	for _, side := range []string{"source", "destination"} {
		c := fakekafka.Start(t, kfake.Ports(reserve(t, 1).First), kfake.ClusterID(side),
			kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-512", "lockstep", side+"-password"),
			kfake.TLS(&tls.Config{Certificates: []tls.Certificate{ca.Certificate(t, side, "127.0.0.1")}}), kfake.SeedTopics(1, "orders"))
		reachable = append(reachable, c.ListenAddrs()...)
		values = strings.Replace(values, side+".example:9093", c.ListenAddrs()[0], 1)
	}
	n := k.startNode(t, reachable)
	k.run(t, `kubectl create secret generic lockstep-token --from-literal={read-token="$1",token="admin-$1"}
		kubectl create secret generic kafka-login --from-literal={ca.crt="$2",source=source-password,destination=destination-password}`,
		token, string(ca.PEM))
	k.install(t, values)
	p := n.pod("lockstep-4")
	eventually(t, func(c *assert.CollectT) {
		require.Contains(c, p.lockstep(c, "describe", "--topic", "orders"), "MIRRORING")
	})
	require.Subset(t, p.Process.Env, []string{"LOCKSTEP_INSTANCE_ID=dc2.lockstep-4", "GOMEMLIMIT=1843MiB"})
	require.Equal(t, "9092 19101 19102 19103", k.run(t, "kubectl get service lockstep -o jsonpath='{.spec.ports[*].port}'"))
	require.Equal(t, "Ingress Egress; 9092 19101 19102 19103 9644; 53 53 9093",
		k.run(t, "kubectl get netpol lockstep -o jsonpath='{.spec.policyTypes[*]}; {.spec.ingress[*].ports[*].port}; {.spec.egress[*].ports[*].port}'"))

	// The test follows the ServiceMonitor as Prometheus would.
	monitor := strings.Fields(k.run(t,
		`kubectl get servicemonitor lockstep -o go-template='{{range $k, $v := .spec.selector.matchLabels}}{{$k}}={{$v}},{{end}}{{.spec.jobLabel}}=lockstep
		{{range .spec.endpoints}}{{.port}} {{.path}} {{.authorization.credentials.name}}/{{.authorization.credentials.key}}{{end}}'`))
	require.Equal(t, "lockstep-token/read-token", monitor[3])
	port := k.run(t, `kubectl get service -l "$1" -o jsonpath="{.items[*].spec.ports[?(@.name=='$2')].targetPort}"`, monitor...)
	metrics, err := p.get(t.Context(), port, monitor[2], token)
	require.NoError(t, err)
	require.Contains(t, string(metrics), "lockstep_ledger_partitions_owned")
	_, err = p.get(t.Context(), port, monitor[2], "")
	require.ErrorContains(t, err, "401")
	k.remove(t, "helm uninstall lockstep; kubectl delete secret lockstep-token kafka-login")
}

func (k *cluster) testRollout(t *testing.T) {
	n := k.startNode(t, brokers(t))
	topic := sourceTopic(t)
	ports := reserve(t, 3)
	// Stock clients can't resolve the Service's name here, so they are told loopback.
	write(t, k.dir+"/values.yaml", enterClusters(t, example(t, "in-cluster"))+
		fmt.Sprintf("  listeners: [{address: '0.0.0.0:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d}]\n", ports.First, ports.First+1, ports.First+2))
	for i := range 3 {
		require.NoError(t, forward(t, ports.Addr(i), n.dial))
	}
	k.run(t, "ln -s old/dist; "+
		documented(t, "kubernetes.md", "helm install lockstep dist/lockstep-*.tgz -n lockstep --create-namespace -f values.yaml --wait"))
	mirrors(t, topic, ports.Addr(0), n.dial)
	token := read(t, n.pod("lockstep-0").root, "admin/token")
	endReaders := startReaders(t, ports.Addr(0), topic)
	endWriters := startWriters(t, ports.Addr(0))
	n.history()
	n.connections()
	knocking := repeat(t, func() error {
		if c, err := n.dial(t.Context(), "tcp", ports.Addr(2)); err == nil { // the node counts failures
			return c.Close()
		}
		return nil
	})

	const upgrade = "helm upgrade lockstep new/dist/lockstep-*.tgz -f values.yaml"
	k.run(t, upgrade+" --wait; "+rolledOut)
	var order []string
	for _, name := range []string{"lockstep-2", "lockstep-1", "lockstep-0"} {
		order = append(order, "stop "+name, "exit-0 "+name, "start "+name, "ready "+name)
	}
	require.Equal(t, order, n.history())
	require.Equal(t, token, read(t, n.pod("lockstep-0").root, "admin/token"))
	eventually(t, func(c *assert.CollectT) {
		instances := n.pod("lockstep-0").lockstep(c, "instances", "--json")
		for i := range 3 {
			require.Regexp(c, fmt.Sprintf(`"id": "lockstep.lockstep-%d",\s+"version": "lockstep v%s `, i, newVersion), instances)
		}
	})

	t.Log("A configuration with a mistake stops at the first pod, and a rollback mends it.")
	former := n.pod("lockstep-2")
	k.run(t, upgrade+" --set config.limits.typo=1")
	eventually(t, func(c *assert.CollectT) { require.NotSame(c, former, n.pod("lockstep-2")) })
	<-n.pod("lockstep-2").done
	require.Contains(t, read(t, n.log), "typo")
	k.run(t, "helm rollback lockstep --wait; "+rolledOut)
	require.Equal(t, []string{
		"stop lockstep-2", "exit-0 lockstep-2", "start lockstep-2", "exit-1 lockstep-2", "start lockstep-2", "ready lockstep-2",
	}, n.history())

	require.NoError(t, knocking())
	dialled, refused := n.connections()
	t.Logf("%d of %d connections were refused.", len(refused), dialled)
	require.Positive(t, dialled)
	require.Empty(t, refused)
	endReaders()
	endWriters()
	k.remove(t, "helm uninstall lockstep")
}

// startReaders lets each client follow a mirrored topic that is being written. The result checks what they have read.
func startReaders(t *testing.T, bootstrap, topic string) (end func()) {
	source := kafka.Source(t).Bootstrap()
	writing := repeat(t, func() error {
		_, err := content.Produce(t.Context(), source, topic, 0, content.Batch(time.Now().UnixMilli(), "key", rand.Text()))
		return err
	})
	var g errgroup.Group
	t.Cleanup(func() { _ = g.Wait() })
	var reading atomic.Int32
	readers := clients.Readers()
	results := make([]clients.Result, len(readers))
	for i, r := range readers {
		began := sync.OnceFunc(func() { reading.Add(1) })
		g.Go(func() (err error) {
			results[i], err = r.Read(t.Context(), clients.Read{
				Bootstrap: bootstrap, Topic: topic,
				Follow: true, Timeout: 3 * patience, Each: func(rec oracle.Rec) bool {
					began()
					return string(rec.Value) == "last"
				},
			})
			return err
		})
	}
	eventually(t, func(c *assert.CollectT) { require.Len(c, readers, int(reading.Load())) })
	return func() {
		require.NoError(t, writing())
		produce(t, topic, "last")
		require.NoError(t, g.Wait())
		for i, r := range readers {
			require.Empty(t, oracle.Diff(dump(t, kafka.Source(t), topic), results[i].Recs), r.Name)
			t.Logf("%s has read all %d records once.", r.Name, len(results[i].Recs))
		}
	}
}

// startWriters lets Java and librdkafka write through the proxy. The result checks that each record arrived once.
func startWriters(t *testing.T, bootstrap string) (end func()) {
	topic := "local-" + rand.Text()
	require.NoError(t, content.CreateTopic(t.Context(), kafka.Source(t).Bootstrap(), topic, 1, nil))
	load, err := clients.StartLoad(t.Context(), t.TempDir(), bootstrap, topic, 1, []string{"idempotent"}, []string{"idempotent"})
	require.NoError(t, err)
	t.Cleanup(load.Kill)
	bothWrite := func() (acks []clients.Ack) {
		since := time.Now()
		eventually(t, func(c *assert.CollectT) {
			var output string
			acks, output, err = load.Acks()
			require.NoError(c, err)
			for _, name := range []string{"-java-", "-rdkafka-"} {
				require.True(c, slices.ContainsFunc(acks, func(a clients.Ack) bool {
					return a.At.After(since) && strings.Contains(a.Client, name)
				}), output)
			}
		})
		return acks
	}
	bothWrite()
	return func() {
		acks := bothWrite()
		load.Kill()
		stored, acked := map[string]int{}, map[string]int{}
		for _, r := range dump(t, kafka.Source(t), topic) {
			name, number, _ := strings.Cut(string(r.Value), " ")
			require.Equal(t, strconv.Itoa(stored[name]), number, "%s lost or doubled a record", name)
			stored[name]++
		}
		for _, a := range acks {
			require.Equal(t, acked[a.Client], a.Number, "%s saw an error", a.Client)
			require.Less(t, a.Number, stored[a.Client])
			acked[a.Client]++
		}
		t.Logf("The producers have written %d records without an error.", len(acks))
	}
}

func TestChartRefusesMistakes(t *testing.T) {
	sh := shell{dir: filepath.Join(repository, "deploy/helm"), env: []string{"KUBECONFIG=/dev/null"}}
	for flag, why := range map[string]string{
		"--set replica=2":                                               "'replica' not allowed",
		"--set image.repository=":                                       "Set image.repository",
		"--set config.instance.id=one":                                  "'id' not allowed",
		"--set config.limits.drain_delay=1s":                            "Set shutdown.delaySeconds",
		"--set service.type=LoadBalancer":                               "advertised_host",
		"--set service.brokerIds={10}":                                  "Broker 10",
		"--set resources.limits.memory=512m":                            "/resources/limits/memory",
		`--set-json 'config.listeners=[{"address": "0.0.0.0:9092"}]'`:   "either broker_ports or sni",
		`--set-json 'config.listeners=[{"address": "127.0.0.1:9092"}]'`: "/config/listeners/0/address",
	} {
		sh.refuses(t, "helm template lockstep -f examples/in-cluster.yaml "+flag, why)
	}
	sh.refuses(t, "helm template lockstep --set image.repository=a", "Name your two clusters")
	sh.refuses(t, "helm template lockstep --set 'image.repository=a,config.destination.bootstrap={a:9092},config.mirrors[0].name=dc1'",
		"dc1 needs a source")
	sh.refuses(t, "helm template lockstep -f examples/two-sites.yaml --set site=elsewhere", "not the name of one of config.clusters")
}

// The two releases have the same file, and differ in their pods' site and ids.
func TestChartAtTwoSites(t *testing.T) {
	sh := shell{dir: filepath.Join(repository, "deploy/helm"), env: []string{"KUBECONFIG=/dev/null"}}
	render := func(site, template string) string {
		return sh.run(t, `helm template lockstep -f examples/two-sites.yaml --set "site=$1" --show-only "templates/$2.yaml"`,
			site, template)
	}
	var file struct{ Data map[string]string }
	require.NoError(t, yaml.Unmarshal([]byte(render("primary", "configmap")), &file))
	c, err := config.Parse([]byte(file.Data["lockstep.yaml"]))
	require.NoError(t, err)
	require.True(t, c.TwoWay())
	require.Equal(t, "0.0.0.0:9645", c.Admin.HealthAddress)
	require.Equal(t, render("primary", "configmap"), render("standby", "configmap"))
	for _, site := range []string{"primary", "standby"} {
		require.Regexp(t, `LOCKSTEP_INSTANCE_ID\s+value: "`+site+`\..*\s+- name: LOCKSTEP_SITE\s+value: "`+site+`"`,
			render(site, "statefulset"))
	}
	require.Contains(t, render("primary", "service"), "port: 9645")
	require.NotContains(t, render("primary", "service"), "9644")
}

// Two of the three default pods can carry what the three are sized for, also with a full proxy_memory.
func TestChartResourcesFitTheBench(t *testing.T) {
	var values struct {
		Resources struct {
			Requests struct {
				CPU    float64
				Memory string
			}
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(read(t, repository, "deploy/helm/lockstep/values.yaml")), &values))
	var memory config.Bytes
	require.NoError(t, memory.Set(values.Resources.Requests.Memory+"B"))
	need := cost.Measured().Estimate(150, 1500)
	require.LessOrEqual(t, need.Cores, values.Resources.Requests.CPU)
	require.LessOrEqual(t, need.MemoryMB*1e6+float64(config.Default().Limits.ProxyMemory), 0.9*float64(memory))
}
