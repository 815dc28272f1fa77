// Package lab is the place of the measurements: a source and a destination
// broker, the test data, and what is true of all peers.
package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Lab is one run's brokers and folder.
type Lab struct {
	Dir          string // for files of this run, removed with it
	Source, Dest *testkafka.Cluster
	// FarSource is the source behind a delaying relay, whose two sides these
	// are: clients dial and are told Outer, the relay dials Inner. Near is the
	// same for a plain relay in front of the destination.
	FarSource, Near Relayed
	Link            *link.Link // if it is not nil, it takes the place of both relays
	SecureSource    string     // the source's listener with TLS and SCRAM
	SecureDest      string     // the same at the destination, which has it only with the link
	LogsIn          bool       // peers use TLS and SCRAM on both sides
	Acks            string     // how Lockstep writes
	Scale           float64    // of amounts of data and counts
	ProfileDir      string     // for Lockstep's CPU profiles; empty: none
	Logf            func(format string, args ...any)

	// Build points to the other build of Lockstep that peers start now; empty: this tree's. Copies of a lab share it.
	Build *string

	logs      string
	brief     bool
	stretched *Stretched // nil until it is asked for
	ports     *testkafka.Ports
	remove    func() // of Dir
	profiles  int
}

// Relayed is a broker's listener for a relay.
type Relayed struct{ Outer, Inner string }

// Options of a lab.
type Options struct {
	Acks       string
	Scale      float64
	ProfileDir string
	LogRoot    string // folder for the brokers' logs; empty: with their other files
	// Upstream is a further listener of the destination, host:port, for proxies
	// that somebody else runs; empty: none.
	Upstream string
	// Brief keeps the brokers to the JVM's quick compiler, for a run that would be over before the optimising one is done.
	Brief bool
	// Distant lays the link, for which the process must have a new network namespace.
	Distant bool
	Logf    func(format string, args ...any)
}

// Open builds the programs and starts both brokers.
func Open(ctx context.Context, o Options) (_ *Lab, err error) {
	dir, remove, err := testkafka.Scratch("lockstep-bench")
	if err != nil {
		return nil, err
	}
	l := &Lab{
		Dir:        dir,
		remove:     remove,
		logs:       o.LogRoot,
		brief:      o.Brief,
		Acks:       o.Acks,
		Scale:      o.Scale,
		ProfileDir: o.ProfileDir,
		Logf:       o.Logf,
		Build:      new(string),
	}
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	for name, pkg := range map[string]string{"lockstep": "./cmd/lockstep", "worker": "./bench/worker"} {
		cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-o", l.Program(name), pkg)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("go build %s (run the bench from the repository's root): %w\n%s", pkg, err, out)
		}
	}
	if o.Distant {
		l.Link, err = link.Open(ctx)
		if err != nil {
			return nil, err
		}
	}
	l.ports, err = testkafka.ReservePorts(5)
	if err != nil {
		return nil, err
	}
	l.FarSource = Relayed{Outer: l.ports.Addr(0), Inner: l.ports.Addr(1)}
	l.Near = Relayed{Outer: l.ports.Addr(2), Inner: l.ports.Addr(3)}
	secure := Relayed{Outer: l.ports.Addr(4), Inner: l.ports.Addr(4)}
	if o.Distant {
		l.FarSource, l.Near, secure = behindLink(l.ports.First), behindLink(l.ports.First+1), behindLink(l.ports.First+4)
	}
	far := testkafka.Listener{Name: "FAR", Listen: l.FarSource.Inner, Advertised: l.FarSource.Outer}
	if err := l.writeCertificate(); err != nil {
		return nil, fmt.Errorf("make the brokers' certificate: %w", err)
	}
	source := l.broker("source", far)
	l.SecureSource = secure.Outer
	l.secure(&source, 1, secure)
	l.Source, err = testkafka.Up(ctx, dir, source)
	if err != nil {
		return nil, fmt.Errorf("start the source broker: %w", err)
	}
	near := []testkafka.Listener{{Name: "NEAR", Listen: l.Near.Inner, Advertised: l.Near.Outer}}
	if o.Upstream != "" {
		near = append(near, testkafka.Listener{Name: "OTHER", Listen: o.Upstream, Advertised: o.Upstream})
	}
	dest := l.broker("destination", near...)
	if o.Distant {
		l.SecureDest = l.ports.Addr(3)
		l.secure(&dest, 1, Relayed{Outer: l.SecureDest, Inner: l.SecureDest})
	}
	l.Dest, err = testkafka.Up(ctx, dir, dest)
	if err != nil {
		return nil, fmt.Errorf("start the destination broker: %w", err)
	}
	return l, nil
}

// JVMScript is what Kafka's own kafka-run-class.sh gives every JVM, if nothing
// else is asked for.
var JVMScript = []string{
	"-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent",
}

// broker is a broker with the compiler, the collector and the heap that Kafka's
// own scripts start servers with, not those that make tests start quickly: a heap
// that begins small is collected many times as often.
func (l *Lab) broker(name string, listeners ...testkafka.Listener) testkafka.Options {
	compiler := "-XX:TieredStopAtLevel=4"
	if l.brief {
		compiler = "-XX:TieredStopAtLevel=1"
	}
	return testkafka.Options{
		Name: name, Heap: "1g", LogRoot: l.logs, Listeners: listeners, Logf: l.Logf,
		JVMArgs: append([]string{"-Xms1g", compiler, "-XX:ReservedCodeCacheSize=128m", "-XX:-UseSerialGC"}, JVMScript...),
		Props: map[string]string{
			"log.segment.delete.delay.ms": "1000", "log.cleaner.dedupe.buffer.size": "67108864",
			"log.retention.check.interval.ms": "3600000",
			"broker.session.timeout.ms":       "9000", "broker.heartbeat.interval.ms": "1000",
		},
	}
}

// Program is the path of a program built for this run.
func (l *Lab) Program(name string) string {
	if name == "lockstep" && *l.Build != "" {
		return *l.Build
	}
	return filepath.Join(l.Dir, name)
}

// Profile is a file for the next CPU profile; "" when none is wanted.
func (l *Lab) Profile(name string) string {
	if l.ProfileDir == "" {
		return ""
	}
	l.profiles++
	return filepath.Join(l.ProfileDir, fmt.Sprintf("%02d-%s.pprof", l.profiles, name))
}

// Count scales a number of bytes, records or things, down to least.
func (l *Lab) Count(n, least int64) int64 { return max(least, int64(float64(n)*l.Scale)) }

// Broken says whether a broker has died, with its last log lines.
func (l *Lab) Broken() error {
	for _, c := range []*testkafka.Cluster{l.Source, l.Dest} {
		if !c.Alive(1) {
			return errors.New(c.LogTail(30))
		}
	}
	return nil
}

// Ended are closed when a broker's process has ended.
func (l *Lab) Ended() []<-chan struct{} { return []<-chan struct{}{l.Source.Done(1), l.Dest.Done(1)} }

// Close ends the brokers and removes the folder.
func (l *Lab) Close() {
	for _, c := range []*testkafka.Cluster{l.Source, l.Dest} {
		if c != nil {
			c.Close()
		}
	}
	if s := l.stretched; s != nil {
		s.Close()
		s.ports.Release()
	}
	if l.ports != nil {
		l.ports.Release()
	}
	if l.Link != nil {
		l.Link.Close()
	}
	l.remove()
}

// Admin is an admin client of a cluster.
func Admin(c *testkafka.Cluster) (*kadm.Client, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...), kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		return nil, err
	}
	return kadm.NewClient(cl), nil
}

// Create makes a topic and waits until every partition has a leader.
func Create(ctx context.Context, c *testkafka.Cluster, topic string, partitions int, configs map[string]string) error {
	adm, err := Admin(c)
	if err != nil {
		return err
	}
	defer adm.Close()
	set := map[string]*string{}
	for k, v := range configs {
		set[k] = kadm.StringPtr(v)
	}
	if _, err := adm.CreateTopic(ctx, int32(partitions), -1, set, topic); err != nil {
		return fmt.Errorf("create topic %s: %w", topic, err)
	}
	for {
		ends, err := adm.ListEndOffsets(ctx, topic)
		if err == nil && ends.Error() == nil && len(ends[topic]) == partitions {
			return nil
		}
		if err := Sleep(ctx, 50*time.Millisecond); err != nil {
			return fmt.Errorf("create topic %s: %w", topic, err)
		}
	}
}

// Clear empties Lockstep's group, and deletes all topics of a cluster but the broker's own and keep. It
// waits until they are gone: the next peer finds a cluster as new.
func Clear(ctx context.Context, c *testkafka.Cluster, keep ...string) error {
	keep = append([]string{"__consumer_offsets", "__transaction_state", "__share_group_state"}, keep...)
	return wipe(ctx, c.Seeds(), func(topic string) bool { return !slices.Contains(keep, topic) })
}

// Forget is Clear for Lockstep's own topics only. A source has them too, and an instance that found a ledger on only one
// cluster would not make a first start.
func Forget(ctx context.Context, seeds ...string) error {
	return wipe(ctx, seeds, func(topic string) bool { return strings.HasPrefix(topic, "__lockstep") })
}

// ForgetMM2 deletes the topics that MirrorMaker 2 has made on its source.
func ForgetMM2(ctx context.Context, c *testkafka.Cluster) error {
	return wipe(ctx, c.Seeds(), func(topic string) bool { return strings.HasPrefix(topic, "mm2-") || topic == "heartbeats" })
}

func wipe(ctx context.Context, seeds []string, goes func(topic string) bool) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds...), kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		return err
	}
	defer cl.Close()
	adm := kadm.NewClient(cl)
	if err := dissolve(ctx, adm); err != nil {
		return fmt.Errorf("remove the members of group %s: %w", ledger.Group, err)
	}
	for {
		topics, err := adm.ListTopicsWithInternal(ctx)
		if err != nil {
			return fmt.Errorf("list topics: %w", err)
		}
		var names []string
		for _, t := range topics.Names() {
			if goes(t) {
				names = append(names, t)
			}
		}
		if len(names) == 0 {
			return nil
		}
		if _, err := adm.DeleteTopics(ctx, names...); err != nil {
			return fmt.Errorf("delete topics %v: %w", names, err)
		}
		if err := Sleep(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

// dissolve empties Lockstep's group. The last instance of a site stays a member when it ends. The next one would thus be spared
// the brokers' delay for a new group, or wait for a session's end if its id is another.
func dissolve(ctx context.Context, adm *kadm.Client) error {
	listed, err := adm.ListGroups(ctx) // a new cluster has no coordinator to ask
	if _, exists := listed[ledger.Group]; err != nil || !exists {
		return err
	}
	groups, err := adm.DescribeGroups(ctx, ledger.Group)
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range groups[ledger.Group].Members {
		if m.InstanceID != nil {
			ids = append(ids, *m.InstanceID)
		}
	}
	if len(ids) > 0 {
		_, err = adm.LeaveGroup(ctx, kadm.LeaveGroup(ledger.Group).InstanceIDs(ids...)) // a member's error says that it has gone meanwhile
	}
	return err
}

// Delete deletes topics; those that aren't there don't matter.
func Delete(ctx context.Context, c *testkafka.Cluster, topics ...string) error {
	adm, err := Admin(c)
	if err != nil {
		return err
	}
	defer adm.Close()
	_, err = adm.DeleteTopics(ctx, topics...)
	return err
}

// Records counts what a topic has: the sum of its end offsets. A topic that
// isn't there yet has none.
func Records(ctx context.Context, adm *kadm.Client, topic string) (n int64) {
	ends, err := adm.ListEndOffsets(ctx, topic)
	if err != nil {
		return 0
	}
	ends.Each(func(o kadm.ListedOffset) {
		if o.Err == nil {
			n += o.Offset
		}
	})
	return n
}

// Sleep waits, or returns the context's error.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.C:
		return nil
	}
}

// MiB writes a number of bytes.
func MiB(n int64) string { return strconv.FormatInt(n>>20, 10) + " MiB" }
