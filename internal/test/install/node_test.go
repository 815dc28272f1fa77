//go:build install && linux

package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// node plays scheduler, kubelet and kube-proxy. It decides nothing: it runs the pods that the controllers create, as
// their specs say, and routes by the controllers' endpoints. A pod's IP is only its key here; nothing is sent to it.
type node struct {
	t         *testing.T
	cluster   *cluster
	reachable []string
	dir, log  string

	mu      sync.Mutex
	pods    []*pod   // all that were ever started
	events  []string // such as "start lockstep-0"
	routes  []routes // the oldest one is in force
	dialled int
	refused []error
}

// routes say where a Service's ports led at some time.
type routes struct {
	at      time.Time
	targets map[string][]netip.AddrPort
}

// routingLag is how long a change of the endpoints takes to reach the clients' side.
const routingLag = time.Second

type probe struct{ HTTPGet struct{ Path, Port string } }

type podObject struct {
	Metadata struct {
		Name, Namespace, UID string
		DeletionTimestamp    time.Time // the end of the grace period
	}
	Spec struct {
		SecurityContext struct{ RunAsUser, RunAsGroup, FSGroup uint32 }
		Volumes         []struct {
			Name      string
			ConfigMap struct{ Name string }
			Secret    struct {
				SecretName  string
				DefaultMode fs.FileMode
			}
		}
		Containers [1]struct {
			Image string
			Args  []string
			Env   []struct {
				Name, Value string
				ValueFrom   struct{ FieldRef struct{ FieldPath string } }
			}
			Ports []struct {
				Name          string
				ContainerPort int
			}
			VolumeMounts                                []struct{ Name, MountPath string }
			StartupProbe, LivenessProbe, ReadinessProbe probe
		}
	}
}

type pod struct {
	podObject
	container
	ip                      netip.Addr
	cmd                     *exec.Cmd
	done                    <-chan struct{}
	ready, stopping, exited bool
}

func (k *cluster) startNode(t *testing.T, reachable []string) *node {
	n := &node{t: t, cluster: k, reachable: reachable, dir: t.TempDir(), log: logFile(t, "pods")}
	for _, sync := range []func(context.Context) error{n.syncPods, n.syncRoutes} {
		repeat(t, func() error {
			time.Sleep(200 * time.Millisecond)
			err := sync(t.Context())
			if err != nil && t.Context().Err() == nil {
				t.Errorf("node: %v", err)
			}
			return err
		})
	}
	return n
}

// find returns the newest pod that matches.
func (n *node) find(match func(*pod) bool) *pod {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range slices.Backward(n.pods) {
		if match(p) {
			return p
		}
	}
	return nil
}

func (n *node) pod(name string) *pod {
	return n.find(func(p *pod) bool { return p.Metadata.Name == name })
}

func (n *node) note(event string, p *pod) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if event == "start" {
		n.pods = append(n.pods, p)
	}
	n.events = append(n.events, event+" "+p.Metadata.Name)
}

// history returns the events since its last call.
func (n *node) history() (events []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	events, n.events = n.events, nil
	return events
}

func (n *node) syncPods(ctx context.Context) error {
	var list struct{ Items []podObject }
	err := n.cluster.get(ctx, core+"pods", &list)
	for _, o := range list.Items {
		if p := n.find(func(p *pod) bool { return p.Metadata.UID == o.Metadata.UID }); p != nil {
			err = errors.Join(err, n.tend(ctx, p, o.Metadata.DeletionTimestamp))
		} else {
			err = errors.Join(err, n.start(ctx, o))
		}
	}
	return err
}

func (n *node) start(ctx context.Context, o podObject) (err error) {
	spec, name := o.Spec.Containers[0], o.Metadata.Name
	image, ok := n.cluster.images[spec.Image]
	if !ok {
		return fmt.Errorf("there is no image %s", spec.Image)
	}
	p := &pod{podObject: o, container: image, ip: netip.AddrFrom4([4]byte{192, 0, 2, byte(len(n.pods) + 1)})}
	p.root = filepath.Join(n.dir, o.Metadata.UID)
	p.Process.User.UID = o.Spec.SecurityContext.RunAsUser
	p.Process.User.GID = o.Spec.SecurityContext.RunAsGroup
	p.Process.Args = slices.Concat(image.Process.Args[:1], spec.Args)
	fields := map[string]string{"metadata.name": name, "metadata.namespace": o.Metadata.Namespace}
	var references []string
	for _, e := range spec.Env {
		value := strings.NewReplacer(references...).Replace(e.Value) + fields[e.ValueFrom.FieldRef.FieldPath]
		references = append(references, "$("+e.Name+")", value)
		p.Process.Env = append(slices.Clip(p.Process.Env), e.Name+"="+value)
	}
	p.network, err = newNetwork(n.t, n.reachable)
	// The copy belongs to root, which makes it read-only for the pod.
	err = errors.Join(err, os.CopyFS(p.root, os.DirFS(image.root)), n.mount(ctx, p),
		n.cluster.send(ctx, http.MethodPost, "pods/"+name+"/binding", `{"metadata": {"name": %q}, "target": {"name": "node"}}`, name))
	if err != nil {
		return err
	}
	p.cmd, p.done, err = p.start(n.t, n.log)
	if err != nil {
		return err
	}
	n.note("start", p)
	return n.report(ctx, p)
}

func (n *node) mount(ctx context.Context, p *pod) (err error) {
	dirs := map[string]string{}
	for _, m := range p.Spec.Containers[0].VolumeMounts {
		dirs[m.Name] = filepath.Join(p.root, m.MountPath)
	}
	for _, v := range p.Spec.Volumes {
		var config struct{ Data map[string]string }
		var secret struct{ Data map[string][]byte }
		switch {
		case dirs[v.Name] == "":
			return fmt.Errorf("volume %s is not mounted", v.Name)
		case v.ConfigMap.Name != "":
			err = errors.Join(err, n.cluster.get(ctx, core+"configmaps/"+v.ConfigMap.Name, &config))
		default:
			err = errors.Join(err, n.cluster.get(ctx, core+"secrets/"+v.Secret.SecretName, &secret))
		}
		for key, text := range config.Data {
			err = errors.Join(err, writeFile(filepath.Join(dirs[v.Name], key), text, 0o644))
		}
		for key, data := range secret.Data {
			path := filepath.Join(dirs[v.Name], key)
			err = errors.Join(err, writeFile(path, string(data), v.Secret.DefaultMode),
				os.Chown(path, 0, int(p.Spec.SecurityContext.FSGroup)))
		}
	}
	return err
}

// tend takes a pod one step further. It restarts no process, so that a crash stays visible.
func (n *node) tend(ctx context.Context, p *pod, killAt time.Time) error {
	select {
	case <-p.done:
		if !p.exited {
			p.exited, p.ready = true, false
			n.note(fmt.Sprint("exit-", p.cmd.ProcessState.ExitCode()), p)
			return n.report(ctx, p)
		}
	default:
	}
	switch {
	case killAt.IsZero():
		if !p.ready && p.passesProbes(ctx) {
			p.ready = true
			n.note("ready", p)
			return n.report(ctx, p)
		}
	case p.exited:
		return n.cluster.send(ctx, http.MethodDelete, "pods/"+p.Metadata.Name, `{"gracePeriodSeconds": 0}`)
	case !p.stopping:
		p.stopping = true
		n.note("stop", p)
		return p.cmd.Process.Signal(syscall.SIGTERM)
	case time.Now().After(killAt):
		return fmt.Errorf("%s has outlived its grace period", p.Metadata.Name)
	}
	return nil
}

func (n *node) report(ctx context.Context, p *pod) error {
	return n.cluster.send(ctx, http.MethodPatch, "pods/"+p.Metadata.Name+"/status",
		`{"status": {"phase": "Running", "podIP": %q, "conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`,
		p.ip, map[bool]string{true: "True", false: "False"}[p.ready], time.Now().Format(time.RFC3339))
}

func (p *pod) passesProbes(ctx context.Context) bool {
	c := p.Spec.Containers[0]
	return !slices.ContainsFunc([]probe{c.ReadinessProbe, c.StartupProbe, c.LivenessProbe}, func(pr probe) bool {
		_, err := p.get(ctx, pr.HTTPGet.Port, pr.HTTPGet.Path, "")
		return err != nil
	})
}

// get asks a named port, with the pod's IP in the Host header, as kubelet and Prometheus do.
func (p *pod) get(ctx context.Context, portName, path, token string) ([]byte, error) {
	for _, port := range p.Spec.Containers[0].Ports {
		if port.Name == portName {
			via := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return p.dial(ctx, port.ContainerPort)
			}}
			return request(ctx, via, http.MethodGet, fmt.Sprint("http://", p.ip, ":", port.ContainerPort, path), token, "")
		}
	}
	return nil, fmt.Errorf("the pod has no port %s", portName)
}

// dial avoids 127.0.0.1, so that a pod that listens only there fails as it would in a cluster.
func (p *pod) dial(ctx context.Context, port int) (net.Conn, error) {
	return p.network.dial(ctx, "tcp", fmt.Sprint("127.0.0.2:", port))
}

func (n *node) syncRoutes(ctx context.Context) error {
	type port struct {
		Name string
		Port uint16
	}
	var services struct {
		Items []struct{ Spec struct{ Ports []port } }
	}
	var endpoints struct {
		Items []struct {
			Ports     []port
			Endpoints []struct {
				Addresses  [1]netip.Addr
				Conditions struct{ Ready bool }
			}
		}
	}
	err := errors.Join(n.cluster.get(ctx, core+"services?fieldSelector=metadata.name=lockstep", &services),
		n.cluster.get(ctx, "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name=lockstep", &endpoints))
	numbers, now := map[string]string{}, routes{time.Now(), map[string][]netip.AddrPort{}}
	for _, s := range services.Items {
		for _, p := range s.Spec.Ports {
			numbers[p.Name] = fmt.Sprint(p.Port)
		}
	}
	for _, slice := range endpoints.Items {
		for _, e := range slice.Endpoints {
			for _, p := range slice.Ports {
				number := numbers[p.Name]
				if e.Conditions.Ready {
					now.targets[number] = append(now.targets[number], netip.AddrPortFrom(e.Addresses[0], p.Port))
				}
			}
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.routes = append(n.routes, now)
	for len(n.routes) > 1 && time.Since(n.routes[1].at) > routingLag {
		n.routes = n.routes[1:]
	}
	return err
}

// dial connects through the Service. Like kube-proxy, it tries only one endpoint.
func (n *node) dial(ctx context.Context, _, address string) (c net.Conn, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dialled++
	err = fmt.Errorf("the Service has no endpoint for %s", address)
	if _, port, _ := net.SplitHostPort(address); len(n.routes) > 0 && len(n.routes[0].targets[port]) > 0 {
		targets := n.routes[0].targets[port]
		target := targets[n.dialled%len(targets)]
		c, err = n.pods[slices.IndexFunc(n.pods, func(p *pod) bool { return p.ip == target.Addr() })].dial(ctx, int(target.Port()))
	}
	if err != nil {
		n.refused = append(n.refused, err)
	}
	return c, err
}

// connections returns how many connections were tried since its last call, and the failures.
func (n *node) connections() (dialled int, refused []error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	dialled = n.dialled
	refused = n.refused
	n.dialled = 0
	n.refused = nil
	return dialled, refused
}
