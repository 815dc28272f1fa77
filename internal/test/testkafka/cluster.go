package testkafka

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Cluster is a real Kafka cluster that runs on 127.0.0.1 for a test, a benchmark or the demo. It uses KRaft, or ZooKeeper for old Kafka
// versions. It is safe for concurrent use.
type Cluster struct {
	opts  Options
	dir   string
	ports *Ports
	jvm   []string // the JVM's arguments, up to and including the class path

	mu    sync.Mutex
	nodes map[int]*node
}

// node is one JVM process of a test's real Kafka cluster: a broker, a controller or ZooKeeper.
type node struct {
	id   int
	dir  string
	addr string
	main string   // the Java main class
	jvm  []string // the JVM's arguments, up to and including the class path
	proc *Process // nil until the first launch
}

const kafkaMain = "kafka.Kafka"

// Up starts a cluster with its files under dir, and waits until every broker serves requests. The first call on a machine fetches the jars,
// which takes minutes. Close stops the cluster. If this process dies, the kernel kills the brokers.
func Up(ctx context.Context, dir string, opts Options) (*Cluster, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	if strings.ContainsAny(dir, ",") {
		return nil, fmt.Errorf("testkafka: folder %q: Kafka takes a comma in log.dirs for a separator (is there one in the test's name?)",
			dir)
	}
	kit, err := startupFilesFor(ctx, opts.Version, opts.Logf)
	if err != nil {
		return nil, err
	}
	return up(ctx, dir, opts, kit)
}

func up(ctx context.Context, dir string, opts Options, k startupFiles) (*Cluster, error) {
	ports, err := ReservePorts(opts.Brokers + 1)
	if err != nil {
		return nil, err
	}
	c := &Cluster{opts: opts, dir: filepath.Join(dir, opts.Name), ports: ports, nodes: map[int]*node{}}
	c.jvm = k.jvm(opts)
	began := time.Now()
	if err := c.startNodes(ctx, k); err != nil {
		err = fmt.Errorf("testkafka: cluster %s: %w\n%s", opts.Name, err, c.LogTail(20))
		c.Close()
		return nil, err
	}
	opts.Logf("kafka %s: cluster %s up in %.1fs: %s", opts.Version, opts.Name, time.Since(began).Seconds(), c.Bootstrap())
	return c, nil
}

func (c *Cluster) startNodes(ctx context.Context, k startupFiles) error {
	if withZooKeeper(c.opts.Version) {
		return c.startWithZooKeeper(ctx)
	}
	cluster := randomID()
	ids := []int{1}
	if c.opts.Brokers > 1 {
		ids = []int{ControllerID}
		for i := range c.opts.Brokers {
			ids = append(ids, i+1)
		}
	}
	for _, id := range ids {
		if err := c.prepare(id, ids[0], cluster, k); err != nil {
			return err
		}
	}
	for _, id := range ids {
		if err := c.launch(id); err != nil {
			return err
		}
	}
	for _, id := range ids {
		if err := c.waitServing(ctx, id, c.brokerIDs()); err != nil {
			return err
		}
	}
	return nil
}

// prepare writes a node's settings, and formats its log folder. It writes the same files as Kafka's StorageTool, which saves starting a
// JVM.
func (c *Cluster) prepare(id, controller int, clusterID string, k startupFiles) error {
	n := &node{id: id, dir: nodeDir(c.dir, id), main: kafkaMain, jvm: c.jvm}
	logs := c.LogDir(id)
	if err := os.MkdirAll(logs, 0o755); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	broker, quorum := c.ports.Addr(id%ControllerID), c.ports.Addr(0)
	n.addr = broker
	rf := strconv.Itoa(min(3, c.opts.Brokers))
	p := commonProps()
	maps.Copy(p, map[string]string{
		"node.id": strconv.Itoa(id), "log.dirs": logs,
		"controller.quorum.voters":       fmt.Sprintf("%d@%s", controller, quorum),
		"controller.listener.names":      "CONTROLLER",
		"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
		"default.replication.factor":     rf, "offsets.topic.replication.factor": rf,
		"transaction.state.log.replication.factor": rf, "share.coordinator.state.topic.replication.factor": rf,
	})
	var roles, listeners []string
	if id != ControllerID {
		roles, listeners = append(roles, "broker"), append(listeners, "PLAINTEXT://"+broker)
		p["advertised.listeners"] = "PLAINTEXT://" + broker
		p["inter.broker.listener.name"] = "PLAINTEXT"
	}
	for _, l := range c.opts.Listeners {
		if id == cmp.Or(l.Broker, 1) {
			listeners = append(listeners, l.Name+"://"+l.Listen)
			p["advertised.listeners"] += "," + l.Name + "://" + l.Advertised
			p["listener.security.protocol.map"] += "," + l.Name + ":" + cmp.Or(l.Protocol, "PLAINTEXT")
		}
	}
	if id == controller {
		roles, listeners = append(roles, "controller"), append(listeners, "CONTROLLER://"+quorum)
	}
	p["process.roles"] = strings.Join(roles, ",")
	p["listeners"] = strings.Join(listeners, ",")
	maps.Copy(p, c.opts.Props)
	if err := writeProps(c.PropsFile(id), p); err != nil {
		return err
	}
	meta := map[string]string{"version": "1", "cluster.id": clusterID, "node.id": p["node.id"], "directory.id": randomID()}
	if err := writeProps(filepath.Join(logs, "meta.properties"), meta); err != nil {
		return err
	}
	if id == controller {
		file := filepath.Join(logs, checkpointFile(c.opts.Version))
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, k.checkpoint, 0o644)); err != nil {
			return fmt.Errorf("bootstrap checkpoint: %w", err)
		}
	}
	c.nodes[id] = n
	return nil
}

func (c *Cluster) launch(id int) error {
	n, err := c.node(id)
	if err != nil {
		return err
	}
	tmp, err := JVMTemp(filepath.Join(n.dir, "tmp"))
	if err != nil {
		return err
	}
	c.mu.Lock()
	args := append(append([]string{tmp}, n.jvm...), n.main, c.PropsFile(id))
	c.mu.Unlock()
	cmd := exec.Command(JDK(c.opts.Version, "java"), args...)
	cmd.Dir = n.dir
	p, err := StartProcess(cmd, filepath.Join(n.dir, "out.log"))
	if err != nil {
		return err
	}
	c.mu.Lock()
	n.proc = p
	c.mu.Unlock()
	return nil
}

// waitServing waits until the Metadata response of node id lists all brokers in want, which includes the node itself. Kafka has then
// unfenced the broker, so it serves requests. A separate controller needs no check, because the brokers can't register without it.
func (c *Cluster) waitServing(ctx context.Context, id int, want []int) error {
	if id == ControllerID {
		return nil
	}
	n, err := c.node(id)
	if err != nil {
		return err
	}
	return c.waitStarted(ctx, id, func(ctx context.Context) error {
		seen, err := oracle.BrokerIDs(ctx, n.addr)
		if err != nil {
			return err
		}
		missing := missing(want, seen)
		return await.Unless(len(missing) == 0, "brokers %v are not in its metadata", missing)
	})
}

// waitStarted polls check until it succeeds. It fails if the starting node dies, or if StartTimeout passes.
func (c *Cluster) waitStarted(ctx context.Context, id int, check func(context.Context) error) error {
	proc := c.proc(id)
	err := await.Poll{Every: 50 * time.Millisecond, Limit: c.opts.StartTimeout}.For(ctx, proc.WhileAlive(check))
	switch {
	case err == nil:
		return nil
	case !proc.Alive():
		return fmt.Errorf("node %d died at its start: %w", id, errors.Join(proc.err, errDied))
	}
	return fmt.Errorf("node %d does not serve: %w", id, err)
}

var errDied = errors.New("see its log")

func missing(want []int, seen map[int32]string) []int {
	var out []int
	for _, id := range want {
		if _, ok := seen[int32(id)]; !ok {
			out = append(out, id)
		}
	}
	return out
}

func (c *Cluster) node(id int) (*node, error) {
	n, ok := c.nodes[id]
	if !ok {
		return nil, fmt.Errorf("testkafka: cluster %s has no node %d", c.opts.Name, id)
	}
	return n, nil
}

func (c *Cluster) proc(id int) *Process {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.nodes[id]; n != nil && n.proc != nil {
		return n.proc
	}
	return nil
}

func (c *Cluster) running(id int) (*Process, error) {
	p := c.proc(id)
	if p == nil || !p.Alive() {
		return nil, fmt.Errorf("testkafka: node %d of %s doesn't run", id, c.opts.Name)
	}
	return p, nil
}

func (c *Cluster) brokerIDs() []int {
	ids := make([]int, c.opts.Brokers)
	for i := range ids {
		ids[i] = i + 1
	}
	return ids
}

// Brokers returns the number of brokers.
func (c *Cluster) Brokers() int { return c.opts.Brokers }

// Bootstrap lists all brokers' addresses, separated by commas.
func (c *Cluster) Bootstrap() string { return strings.Join(c.Seeds(), ",") }

// Seeds returns the addresses of all brokers.
func (c *Cluster) Seeds() []string {
	var out []string
	for _, id := range c.brokerIDs() {
		out = append(out, c.Addr(id))
	}
	return out
}

// Addr returns a broker's address, which stays the same across restarts.
func (c *Cluster) Addr(id int) string { return c.ports.Addr(id % ControllerID) }

// Alive reports whether the process of node id is running. A paused process counts as running.
func (c *Cluster) Alive(id int) bool { _, err := c.running(id); return err == nil }

// Done returns a channel that is closed when the current process of node id has ended.
func (c *Cluster) Done(id int) <-chan struct{} {
	if p := c.proc(id); p != nil {
		return p.Done()
	}
	ended := make(chan struct{})
	close(ended)
	return ended
}

// Kill sends SIGKILL to node id, and waits until the process has ended.
func (c *Cluster) Kill(id int) error {
	p, err := c.running(id)
	if err != nil {
		return err
	}
	return p.Kill()
}

// Stop sends SIGTERM to node id for a controlled shutdown, and waits until the process has ended.
func (c *Cluster) Stop(id int) error {
	p, err := c.running(id)
	if err != nil {
		return err
	}
	return p.Stop(40 * time.Second)
}

// Pause suspends the process of node id with SIGSTOP.
func (c *Cluster) Pause(id int) error { return c.signal(id, syscall.SIGSTOP) }

// Continue resumes a paused node.
func (c *Cluster) Continue(id int) error { return c.signal(id, syscall.SIGCONT) }

func (c *Cluster) signal(id int, s syscall.Signal) error {
	p, err := c.running(id)
	if err != nil {
		return err
	}
	return p.Signal(s)
}

// StartBroker restarts a killed or stopped node with its old data, and waits until the node serves requests. A killed broker can register
// again only after its old session has expired, which takes 2 s.
func (c *Cluster) StartBroker(ctx context.Context, id int) error {
	if c.Alive(id) {
		return fmt.Errorf("testkafka: node %d of %s already runs", id, c.opts.Name)
	}
	if err := c.launch(id); err != nil {
		return err
	}
	if err := c.waitServing(ctx, id, []int{id}); err != nil {
		return fmt.Errorf("testkafka: start broker: %w\n%s", err, c.LogTail(20))
	}
	return nil
}

// Heal starts every node that isn't running, and resumes every paused node.
func (c *Cluster) Heal(ctx context.Context) error {
	for _, id := range c.nodeIDs() {
		if c.Alive(id) {
			if err := c.Continue(id); err != nil {
				return err
			}
			continue
		}
		if err := c.StartBroker(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// nodeIDs returns the ids of all nodes, with the controller first.
func (c *Cluster) nodeIDs() []int {
	ids := slices.Sorted(maps.Keys(c.nodes))
	slices.SortStableFunc(ids, func(a, b int) int { return b/ControllerID - a/ControllerID })
	return ids
}

// Logs returns a node's whole output.
func (c *Cluster) Logs(id int) string {
	n, err := c.node(id)
	if err != nil {
		return err.Error()
	}
	b, err := os.ReadFile(filepath.Join(n.dir, "out.log"))
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// LogTail returns the last lines of every node's output, with stack traces shortened.
func (c *Cluster) LogTail(lines int) string {
	var b strings.Builder
	for _, id := range c.nodeIDs() {
		fmt.Fprintf(&b, "--- %s node %d, last log lines:\n%s\n", c.opts.Name, id, Tail(withoutFrames(c.Logs(id)), lines))
	}
	return b.String()
}

// withoutFrames keeps only the first two frames of each stack trace, so that long traces don't crowd out the log's messages.
func withoutFrames(log string) string {
	var b strings.Builder
	frames := 0
	for line := range strings.Lines(log) {
		if strings.HasPrefix(line, "\tat ") || strings.HasPrefix(line, "\t... ") {
			frames++
			if frames > 2 {
				continue
			}
		} else {
			frames = 0
		}
		b.WriteString(line)
	}
	return b.String()
}

// nodeDir returns a node's folder inside its cluster's folder.
func nodeDir(cluster string, id int) string {
	return filepath.Join(cluster, "node-"+strconv.Itoa(id))
}

// LogDir returns the folder that holds a broker's partitions.
func (c *Cluster) LogDir(id int) string {
	root := c.dir
	if c.opts.LogRoot != "" {
		root = filepath.Join(c.opts.LogRoot, c.opts.Name)
	}
	return filepath.Join(nodeDir(root, id), "logs")
}

// PropsFile returns the path of a node's settings file. The node reads the file when it starts.
func (c *Cluster) PropsFile(id int) string {
	return filepath.Join(nodeDir(c.dir, id), "server.properties")
}

// Close kills every node, waits until the processes have ended, and releases the ports. It doesn't delete the files, because the caller
// created their folder.
func (c *Cluster) Close() {
	for _, id := range c.nodeIDs() {
		if p := c.proc(id); p != nil {
			_ = p.Kill()
		}
	}
	c.ports.Release()
}

func writeProps(path string, p map[string]string) error {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(p)) {
		fmt.Fprintf(&b, "%s=%s\n", k, p[k])
	}
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = os.WriteFile(path, []byte(b.String()), 0o644)
	}
	if err != nil {
		return fmt.Errorf("settings: %w", err)
	}
	return nil
}

// randomID returns a random 16-byte id in Kafka's encoding.
func randomID() string {
	var b [16]byte
	_, _ = rand.Read(b[:])
	// Kafka's tools would parse an id with a leading '-' as an option.
	b[0] &= 0x7f
	return base64.RawURLEncoding.EncodeToString(b[:])
}

// Pid returns the process id of node id, or 0 if the node isn't running.
func (c *Cluster) Pid(id int) int {
	p, err := c.running(id)
	if err != nil {
		return 0
	}
	return p.Pid()
}
