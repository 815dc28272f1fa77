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

// Driver names a test program that runs the Kafka client libraries of one programming language, in one set of versions.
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
	// JavaFrameworks runs only the long-running clients of [Steady].
	JavaFrameworks Driver = "java-frameworks"
)

const (
	// oldKafka is the version of the client of Java28.
	oldKafka = "2.8.2"
	// oldPython runs PythonOld, whose confluent-kafka has no build for a later Python.
	oldPython = "python3.11"
)

// Tools returns the programs that a driver needs in addition to the programs that every test with real Kafka needs.
func (d Driver) Tools() []string {
	switch d {
	case Python:
		return []string{"python3"}
	case PythonOld:
		return []string{oldPython}
	case Node:
		return []string{"node", "npm"}
	default:
		return nil
	}
}

var allCodecs = []oracle.Codec{oracle.None, oracle.Gzip, oracle.Snappy, oracle.LZ4, oracle.Zstd}

const (
	noTxn    = "the library has no transactions"
	noKIP848 = "the library has no KIP-848 groups"
	noShare  = "the library has no share groups"
	javaOnly = "part of Java 4.3 alone"
)

// Clients returns all client libraries that the tests cover.
func Clients() []Client {
	old := map[Case]string{KIP848: noKIP848, Share: noShare, Streams: javaOnly, Tools: javaOnly}
	bare := map[Case]string{Txn: noTxn, KIP848: noKIP848, Share: noShare, Streams: javaOnly, Tools: javaOnly}
	return []Client{
		{
			Name: "java", Library: "kafka-clients, Kafka Streams and tools 4.3.1 (Java)", Driver: Java, Codecs: allCodecs,
			Cases: []Case{Produce, Group, Admin, Txn, KIP848, Share, Streams, Tools},
		},
		{
			Name:    "java-2.8",
			Library: "kafka-clients 2.8.2 (Java)",
			Driver:  Java28,
			Codecs:  allCodecs,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name:    "librdkafka",
			Library: "librdkafka 2.16.2 (confluent-kafka for Python)",
			Driver:  Python,
			Codecs:  allCodecs,
			Cases:   []Case{Produce, Group, Admin, Txn, KIP848},
			Lacks:   map[Case]string{Share: "the library's own are a preview", Streams: javaOnly, Tools: javaOnly},
		},
		{
			Name:    "librdkafka-old",
			Library: "librdkafka 2.0.2 (confluent-kafka for Python)",
			Driver:  PythonOld,
			Codecs:  allCodecs,
			Long:    true,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name: "franz-go", Library: "franz-go 1.22.6 (Go)", Driver: Golang, Codecs: allCodecs,
			Cases: []Case{Produce, Group, Admin, Txn, KIP848, Share}, Lacks: map[Case]string{Streams: javaOnly, Tools: javaOnly},
		},
		{
			Name:    "sarama",
			Library: "sarama 1.63.0 (Go)",
			Driver:  Golang,
			Codecs:  allCodecs,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name:    "kafka-go",
			Library: "segmentio/kafka-go 0.4.51 (Go)",
			Driver:  Golang,
			Codecs:  allCodecs,
			Cases:   []Case{Produce, Group, Admin},
			Lacks:   bare,
		},
		{
			Name:    "kafka-python",
			Library: "kafka-python 3.0.13",
			Driver:  Python,
			Codecs:  allCodecs,
			Cases:   []Case{Produce, Group, Admin, Txn},
			Lacks:   old,
		},
		{
			Name:    "aiokafka",
			Library: "aiokafka 0.15.0 (Python)",
			Driver:  Python,
			Codecs:  allCodecs,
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

// command returns the driver's program and first arguments. It installs the driver's dependencies once per machine. A JVM uses tmp for its
// temporary files.
func (d Driver) command(ctx context.Context, tmp string) ([]string, error) {
	switch d {
	case Golang:
		return goCommand(ctx)
	case Java:
		return javaCommand(ctx, testkafka.DefaultVersion, tmp, true)
	case Java28:
		return javaCommand(ctx, oldKafka, tmp, false)
	case Python:
		return pythonCommand(ctx, "python3", clients.Requirements)
	case PythonOld:
		return pythonCommand(ctx, oldPython, embeddedFile("python/requirements-old.txt"))
	case Node:
		return nodeCommand(ctx)
	}
	return nil, fmt.Errorf("foreign: no driver %q", d)
}

// Install installs a driver's dependencies in advance, so that the first download doesn't count towards a test's time.
func (d Driver) Install(ctx context.Context) error {
	tmp, remove, err := testkafka.Scratch("lockstep-driver")
	if err != nil {
		return err
	}
	defer remove()
	_, err = d.command(ctx, tmp)
	return err
}

func embeddedFile(name string) string {
	b, err := files.ReadFile(name)
	if err != nil {
		panic(err) // the file is embedded, so reading it can't fail
	}
	return string(b)
}

func embeddedFiles(names ...string) map[string]string {
	all := map[string]string{}
	for _, n := range names {
		all[n] = embeddedFile(n)
	}
	return all
}

// goCommand builds the Go driver, which is a nested module, and returns its command. Go's build cache makes repeated builds cheap.
func goCommand(ctx context.Context) ([]string, error) {
	cache, err := testkafka.CacheDir()
	if err != nil {
		return nil, err
	}
	return goProgram(ctx, ".", filepath.Join(cache, "foreign-go", "driver"))
}

// moduleDir returns the path of internal/test/foreign/golang in the repository of the working directory. The Go driver is built from that
// folder, because a nested module can't be embedded.
func moduleDir() (string, error) {
	root, err := testkafka.Repository()
	return filepath.Join(root, "internal", "test", "foreign", "golang"), err
}

// javaCommand compiles the Java driver against the jars of one Kafka version, and returns its command. Matrix.java works with all versions,
// and New.java only with the current version.
func javaCommand(ctx context.Context, version, tmp string, current bool) ([]string, error) {
	cp, err := mavenJars(ctx, "foreign-java-"+version, "java/pom.xml", "-Dkv="+version)
	if err != nil {
		return nil, err
	}
	sources := []string{"java/Matrix.java"}
	if current {
		sources = append(sources, "java/New.java")
		// The command-line tools are in the broker's jars.
		kafka, err := testkafka.Libs(ctx, version)
		if err != nil {
			return nil, err
		}
		cp = kafka + string(os.PathListSeparator) + cp
	}
	classes, err := clients.CompileFor(ctx, version, cp, embeddedFiles(sources...))
	if err != nil {
		return nil, err
	}
	cp += string(os.PathListSeparator) + classes
	args := []string{"java"}
	if current {
		a, err := testkafka.Java(ctx, version, tmp)
		if err != nil {
			return nil, err
		}
		args = append(args, a[:len(a)-1]...) // the class-data archive stays valid when entries are appended to its class path
	} else {
		args, err = smallJVM(version, tmp)
		if err != nil {
			return nil, err
		}
	}
	return append(args, cp, "Matrix"), nil
}

// mavenJars fetches the dependencies of an embedded pom into a folder of the cache, and returns their class path.
func mavenJars(ctx context.Context, folder, pom string, properties ...string) (string, error) {
	return testkafka.MavenJars(ctx, folder, []byte(embeddedFile(pom)), properties...)
}

// smallJVM returns the command of a JVM for a Kafka version, without the brokers' jars. The caller must append the class path.
func smallJVM(version, tmp string) ([]string, error) {
	temp, err := testkafka.JVMTemp(tmp)
	return []string{
		testkafka.JDK(version, "java"), temp, "-Xmx300m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-cp",
	}, err
}

// pythonCommand returns the driver's command in a virtual environment with these requirements.
func pythonCommand(ctx context.Context, python, requirements string) ([]string, error) {
	interpreter, err := clients.Interpreter(ctx, python, requirements)
	if err != nil {
		return nil, err
	}
	dir, err := clients.BuildCached(ctx, "scripts",
		"", embeddedFiles("python/matrix.py", "python/rdkafka.py", "python/pure.py", "python/aio.py"), nil)
	return []string{interpreter, filepath.Join(dir, "matrix.py")}, err
}

// nodeCommand installs the packages that package-lock.json pins, and returns the command of the Node.js driver.
func nodeCommand(ctx context.Context) ([]string, error) {
	dir, err := clients.BuildCached(ctx, "node", "", embeddedFiles("node/package.json", "node/package-lock.json", "node/matrix.js"),
		func(ctx context.Context, dir string) error {
			return testkafka.Run(ctx, dir, "npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts")
		})
	return []string{"node", filepath.Join(dir, "matrix.js")}, err
}
