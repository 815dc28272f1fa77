package foreign

import (
	"context"
	"embed"
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Driver is a program that runs the clients of one language (in one version).
type Driver string

// The drivers.
const (
	Golang Driver = "go"
	Java   Driver = "java"
	Java28 Driver = "java-2.8"
	Python Driver = "python"
	// PythonOld has an old librdkafka.
	PythonOld Driver = "python-old"
	Node      Driver = "node"
	// JavaFrameworks has only steady clients.
	JavaFrameworks Driver = "java-frameworks"
)

// Tools are the programs that a driver needs beside those of every real-Kafka test.
func (d Driver) Tools() []string {
	switch d {
	case Python, PythonOld:
		return []string{"python3"}
	case Node:
		return []string{"node", "npm"}
	default:
		return nil
	}
}

var all = []oracle.Codec{oracle.None, oracle.Gzip, oracle.Snappy, oracle.LZ4, oracle.Zstd}

const (
	noTxn   = "the library has no transactions"
	noNew   = "the library has no KIP-848 groups"
	noShare = "the library has no share groups"
	notOwn  = "part of Java 4.3 alone"
)

// Clients are all of them.
func Clients() []Client {
	old := map[Case]string{KIP848: noNew, Share: noShare, Streams: notOwn, Tools: notOwn}
	bare := map[Case]string{Txn: noTxn, KIP848: noNew, Share: noShare, Streams: notOwn, Tools: notOwn}
	return []Client{
		{
			Name: "java", Library: "kafka-clients, Kafka Streams and tools 4.3.1 (Java)", Driver: Java, Codecs: all,
			Cases: []Case{Produce, Group, Admin, Txn, KIP848, Share, Streams, Tools},
		},
		{
			Name:    "java-2.8",
			Library: "kafka-clients 2.8.2 (Java)",
			Driver:  Java28,
			Codecs:  all,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name:    "librdkafka",
			Library: "librdkafka 2.16.1 (confluent-kafka for Python)",
			Driver:  Python,
			Codecs:  all,
			Cases:   []Case{Produce, Group, Admin, Txn, KIP848},
			Lacks:   map[Case]string{Share: "the library's own are a preview", Streams: notOwn, Tools: notOwn},
		},
		{
			Name: "librdkafka-old", Library: "librdkafka 2.0.2 (confluent-kafka for Python)", Driver: PythonOld, Codecs: all, Long: true,
			Cases: []Case{Produce, Group, Admin, Txn}, Lacks: old,
		},
		{
			Name: "franz-go", Library: "franz-go 1.22.3 (Go)", Driver: Golang, Codecs: all,
			Cases: []Case{Produce, Group, Admin, Txn, KIP848, Share}, Lacks: map[Case]string{Streams: notOwn, Tools: notOwn},
		},
		{Name: "sarama", Library: "sarama 1.61.1 (Go)", Driver: Golang, Codecs: all, Cases: []Case{Produce, Group, Admin, Txn}, Lacks: old},
		{
			Name:    "kafka-go",
			Library: "segmentio/kafka-go 0.4.51 (Go)",
			Driver:  Golang,
			Codecs:  all,
			Cases:   []Case{Produce, Group, Admin},
			Lacks:   bare,
		},
		{
			Name:    "kafka-python",
			Library: "kafka-python 3.0.12",
			Driver:  Python,
			Codecs:  all,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name:    "aiokafka",
			Library: "aiokafka 0.14.0 (Python)",
			Driver:  Python,
			Codecs:  all,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name: "kafkajs", Library: "kafkajs 2.2.4 (Node.js)", Driver: Node, Codecs: []oracle.Codec{oracle.None, oracle.Gzip},
			Cases: []Case{Produce, Group, Admin, Txn}, Lacks: old,
		},
	}
}

//go:embed java python node
var files embed.FS

// command is the driver's program and first arguments. What it needs is installed once per machine. A JVM gets tmp for
// its temporary files.
func (d Driver) command(ctx context.Context, tmp string) ([]string, error) {
	switch d {
	case Golang:
		return golang(ctx)
	case Java:
		return java(ctx, testkafka.DefaultVersion, tmp, true)
	case Java28:
		return java(ctx, "2.8.2", tmp, false)
	case Python:
		return python(ctx, clients.Requirements)
	case PythonOld:
		return python(ctx, text("python/requirements-old.txt"))
	case Node:
		return node(ctx)
	}
	return nil, fmt.Errorf("foreign: no driver %q", d)
}

// Install makes a driver ready, so that what is downloaded the first time is not part of a test's time.
func (d Driver) Install(ctx context.Context) error {
	tmp, remove, err := testkafka.Scratch("lockstep-driver")
	if err != nil {
		return err
	}
	defer remove()
	_, err = d.command(ctx, tmp)
	return err
}

func text(name string) string {
	b, err := files.ReadFile(name)
	if err != nil {
		panic(err) // it is embedded
	}
	return string(b)
}

func texts(names ...string) map[string]string {
	all := map[string]string{}
	for _, n := range names {
		all[n] = text(n)
	}
	return all
}

// golang builds the nested module. The build cache knows when there is nothing to do.
func golang(ctx context.Context) ([]string, error) {
	cache, err := testkafka.CacheDir()
	if err != nil {
		return nil, err
	}
	return GoProgram(ctx, ".", filepath.Join(cache, "foreign-go", "driver"))
}

// moduleDir finds internal/test/foreign/golang above the working directory: a nested module can't be embedded.
func moduleDir() (string, error) {
	root, err := testkafka.Repository()
	return filepath.Join(root, "internal", "test", "foreign", "golang"), err
}

// java compiles the driver against a version's jars. Matrix.java is for all versions, New.java for today's.
func java(ctx context.Context, version, tmp string, today bool) ([]string, error) {
	cp, err := mavenJars(ctx, "foreign-java-"+version, "java/pom.xml", "-Dkv="+version)
	if err != nil {
		return nil, err
	}
	sources := []string{"java/Matrix.java"}
	if today {
		sources = append(sources, "java/New.java")
		// The broker's jars have the tools.
		kafka, err := testkafka.Libs(ctx, version)
		if err != nil {
			return nil, err
		}
		cp = kafka + string(os.PathListSeparator) + cp
	}
	classes, err := clients.Compile(ctx, cp, texts(sources...))
	if err != nil {
		return nil, err
	}
	cp += string(os.PathListSeparator) + classes
	args := []string{"java"}
	if today {
		a, err := testkafka.Java(ctx, version, tmp)
		if err != nil {
			return nil, err
		}
		args = append(args, a[:len(a)-1]...) // the class-data archive serves any class path that begins with its own
	} else {
		args, err = smallJVM(tmp)
		if err != nil {
			return nil, err
		}
	}
	return append(args, cp, "Matrix"), nil
}

// mavenJars fetches the dependencies of an embedded pom into a folder of the cache, and returns their class path.
func mavenJars(ctx context.Context, folder, pom string, properties ...string) (string, error) {
	return testkafka.MavenJars(ctx, folder, []byte(text(pom)), properties...)
}

// smallJVM returns the command of a JVM without the brokers' jars. Its class path must follow.
func smallJVM(tmp string) ([]string, error) {
	temp, err := testkafka.JVMTemp(tmp)
	return []string{
		"java", temp, "-Xmx300m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-cp",
	}, err
}

// python returns the driver's command in a virtual environment with these requirements.
func python(ctx context.Context, requirements string) ([]string, error) {
	interpreter, err := clients.Interpreter(ctx, requirements)
	if err != nil {
		return nil, err
	}
	dir, err := clients.Built(ctx, "scripts", "", texts("python/matrix.py", "python/rdkafka.py", "python/pure.py", "python/aio.py"), nil)
	return []string{interpreter, filepath.Join(dir, "matrix.py")}, err
}

// node installs the locked packages.
func node(ctx context.Context) ([]string, error) {
	dir, err := clients.Built(ctx, "node", "", texts("node/package.json", "node/package-lock.json", "node/matrix.js"),
		func(ctx context.Context, dir string) error {
			return testkafka.Run(ctx, dir, "npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts")
		})
	return []string{"node", filepath.Join(dir, "matrix.js")}, err
}
