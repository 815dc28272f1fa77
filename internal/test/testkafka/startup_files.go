package testkafka

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// startupFiles holds the files with which tests start brokers of one Kafka version quickly: the jars, KRaft's bootstrap checkpoint and a
// JVM class-data archive. The files are made once per machine. The checkpoint contains no cluster id, so all clusters can share it. The
// archive halves the start-up time of every JVM.
type startupFiles struct {
	classpath  string
	archive    string
	checkpoint []byte
}

// checkpointFile returns the path of KRaft's bootstrap checkpoint within a controller's log folder. Since Kafka 4.4, the checkpoint is the
// first snapshot of the metadata log.
func checkpointFile(version string) string {
	if major, minor := versionOf(version); major > 4 || (major == 4 && minor >= 4) {
		return "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint"
	}
	return "bootstrap.checkpoint"
}

func startupFilesFor(ctx context.Context, version string, logf func(string, ...any)) (startupFiles, error) {
	cp, err := Libs(ctx, version)
	if err != nil {
		return startupFiles{}, err
	}
	if withZooKeeper(version) {
		return startupFiles{classpath: cp}, nil
	}
	dir, err := Once(ctx, "kit-"+version, cp, func(ctx context.Context, dir string) error {
		logf("kafka %s: preparing start-up files, once per machine", version)
		return makeStartupFiles(ctx, dir, version, cp)
	})
	if err != nil {
		return startupFiles{}, err
	}
	b, err := os.ReadFile(filepath.Join(dir, "bootstrap.checkpoint"))
	if err != nil {
		return startupFiles{}, fmt.Errorf("testkafka: %w", err)
	}
	return startupFiles{classpath: cp, archive: filepath.Join(dir, "app.jsa"), checkpoint: b}, nil
}

// Java returns the arguments for a JVM that starts fast and has Kafka's jars on its class path, followed by the entries in extra. The JVM
// keeps its temporary files in tmp. The caller must append the main class.
func Java(ctx context.Context, version, tmp string, extra ...string) ([]string, error) {
	k, err := startupFilesFor(ctx, version, func(string, ...any) {})
	if err != nil {
		return nil, err
	}
	temp, err := JVMTemp(tmp)
	if err != nil {
		return nil, err
	}
	// The class-data archive stays valid when entries are appended to its class path.
	for _, e := range extra {
		k.classpath += string(os.PathListSeparator) + e
	}
	return append([]string{temp}, k.jvm(Options{Heap: "300m", LogLevel: "warn", Version: version})...), nil
}

func (k startupFiles) jvm(o Options) []string {
	a := []string{
		"-Xmx" + o.Heap, "-Xms32m", "-Xss512k", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto",
		"-XX:-UsePerfData", "-XX:ReservedCodeCacheSize=48m",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=" + o.LogLevel,
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
	}
	if withZooKeeper(o.Version) {
		a = append(a, "-Dzookeeper.sasl.client=false", "-Dzookeeper.jmx.log4j.disable=true") // log4j is not on the class path
	}
	if k.archive != "" {
		a = append(a, "-XX:SharedArchiveFile="+k.archive, "-Xlog:cds=off", "-Xlog:cds+dynamic=off", "-Xlog:class+path=off")
	}
	a = append(a, o.JVMArgs...)
	if o.Classes != "" {
		k.classpath += string(os.PathListSeparator) + o.Classes
	}
	return append(a, "-cp", k.classpath)
}

// makeStartupFiles formats a temporary folder to get the bootstrap checkpoint. It then runs a temporary broker, which writes the class-data
// archive when it exits. It is no error if the JVM can't write an archive: brokers then only start more slowly.
func makeStartupFiles(ctx context.Context, dir, version, cp string) error {
	k := startupFiles{classpath: cp}
	tmp := filepath.Join(dir, "tmp")
	defer func() { _ = os.RemoveAll(tmp) }()
	opts, err := Options{Name: "kit", Version: version}.withDefaults()
	if err != nil {
		return err
	}
	logs := filepath.Join(tmp, "format")
	if err := os.MkdirAll(logs, 0o755); err != nil {
		return err
	}
	props := filepath.Join(tmp, "format.properties")
	if err := writeProps(props, map[string]string{
		"process.roles": "controller", "node.id": "1", "log.dirs": logs, "controller.listener.names": "CONTROLLER",
		"controller.quorum.voters": "1@127.0.0.1:1", "listeners": "CONTROLLER://127.0.0.1:1",
		"listener.security.protocol.map": "CONTROLLER:PLAINTEXT",
	}); err != nil {
		return err
	}
	temp, err := JVMTemp(filepath.Join(tmp, "jvm"))
	if err != nil {
		return err
	}
	format := append(append([]string{temp}, k.jvm(opts)...), "kafka.tools.StorageTool", "format", "-t", randomID(), "-c", props)
	if err := Run(ctx, tmp, JDK(version, "java"), format...); err != nil {
		return err
	}
	k.checkpoint, err = os.ReadFile(filepath.Join(logs, checkpointFile(version)))
	if err != nil {
		return fmt.Errorf("StorageTool left no checkpoint: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "bootstrap.checkpoint"), k.checkpoint, 0o644); err != nil {
		return err
	}
	archive := filepath.Join(dir, "app.jsa")
	opts.JVMArgs = []string{"-XX:ArchiveClassesAtExit=" + archive + ".tmp"}
	opts.StartTimeout = 3 * time.Minute
	c, err := up(ctx, tmp, opts, k)
	if err != nil {
		return err
	}
	defer c.Close()
	p, err := c.running(1)
	if err != nil {
		return err
	}
	if err := p.Stop(2 * time.Minute); err != nil {
		return fmt.Errorf("the broker that writes the class-data archive: %w", err)
	}
	if err := os.Rename(archive+".tmp", archive); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
