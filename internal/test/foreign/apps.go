package foreign

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Framework names a framework for stream processing, such as Kafka Streams or Flink, in which a test runs an [App]. The application's
// status lines begin with this name.
type Framework string

// These are the frameworks. Each framework shuts down cleanly on SIGTERM.
const (
	// KafkaStreams counts records with exactly_once_v2. It creates the topics ID-digits-repartition and ID-counts-changelog. It prints
	// "streams" followed by REBALANCING, RUNNING or DIED, or by RESTORED when it reads its changelog. Its state store is on disk if
	// App.Client has default.dsl.store=rocksDB.
	KafkaStreams Framework = "streams"
	// Connect has two workers in one JVM. A sink connector writes the input to a file, at least once, and a source connector
	// writes that file to the output, exactly once. It creates the topics ID-config, ID-offset and ID-status, and also uses
	// the transactional id connect-cluster-ID. It prints "connect DIED" when a task has failed, and restarts that task.
	Connect Framework = "connect"
	// Flink counts records in two subtasks. It takes a checkpoint every 2 s, and a savepoint when it shuts down. It prints "flink
	// RESTARTED" when it restarts from a checkpoint by itself, and "flink DIED" when it fails.
	Flink Framework = "flink"
	// Spark copies records with Structured Streaming, in one batch every 3 s. It can shut down only while new records arrive in its input
	// topic. It prints "spark DIED" when it fails.
	Spark Framework = "spark"
)

// App is a stream-processing application that a test runs against Lockstep. It reads decimal numbers from one topic, and writes one record
// for each number to another topic.
//
// With Kafka Streams and Flink, an output record holds the number, a space, and the count of the numbers so far with the same last digit.
// With the other frameworks, it holds only the number.
type App struct {
	Framework Framework
	// ID is the prefix of the application's groups, transactional ids and internal topics.
	ID      string
	In, Out string
	// Dir is the folder for the application's state. A restarted application resumes from this state, even with another bootstrap address.
	Dir string
	// Client holds further settings for all of the application's Kafka clients, such as a login.
	Client map[string]string
	// Before, if it is set, makes Flink resume from the last checkpoint before that time, instead of from the newest checkpoint.
	Before time.Time
}

// Start starts the application, and appends its output to the file log. The caller must end the process.
func (a App) Start(ctx context.Context, bootstrap, log string) (*testkafka.Process, error) {
	args, err := a.Framework.command(ctx, filepath.Join(a.Dir, "tmp"))
	if err != nil {
		return nil, err
	}
	settings := "bootstrap.servers=" + bootstrap + "\n"
	for key, value := range a.Client {
		settings += key + "=" + value + "\n"
	}
	if err := os.WriteFile(filepath.Join(a.Dir, "client.properties"), []byte(settings), 0o600); err != nil {
		return nil, err
	}
	args = append(args, a.ID, a.In, a.Out, a.Dir)
	if from := a.checkpoint(); from != "" {
		args = append(args, from)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "SPARK_LOCAL_IP=127.0.0.1") // otherwise Spark looks for another network interface
	return testkafka.StartProcess(cmd, log)
}

// checkpoint returns the folder of the checkpoint or savepoint from which Flink resumes, or "" if there is none.
func (a App) checkpoint() (dir string) {
	var newest time.Time
	_ = filepath.Walk(filepath.Join(a.Dir, "checkpoints"), func(path string, file fs.FileInfo, err error) error {
		// the folder doesn't exist at the first start
		switch {
		case err != nil:
			return err
		case file.Name() != "_metadata":
			// Only this file marks the folder of a checkpoint.
		case !file.ModTime().After(newest):
			// A newer checkpoint has been found already.
		case a.Before.IsZero() || file.ModTime().Before(a.Before):
			dir, newest = filepath.Dir(path), file.ModTime()
		}
		return nil
	})
	return dir
}

// SinkLines returns the lines that Connect's sink connector has written to its file. The source connector must write each of these lines to
// the output topic exactly once.
func (a App) SinkLines() ([]string, error) {
	text, err := os.ReadFile(filepath.Join(a.Dir, "lines"))
	return strings.Fields(string(text)), err
}

func (f Framework) command(ctx context.Context, tmp string) ([]string, error) {
	switch f {
	case KafkaStreams:
		return streamsProgram(ctx, tmp, "StreamsJob", embeddedFile("java/StreamsJob.java"))
	case Connect:
		return streamsProgram(ctx, tmp, "ConnectJob", embeddedFile("java/ConnectJob.java"))
	case Flink:
		return f.withOwnJars(ctx, tmp, "FlinkJob")
	case Spark:
		return f.withOwnJars(ctx, tmp, "SparkJob", "-Xmx600m", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
			"--add-opens=java.base/sun.util.calendar=ALL-UNNAMED")
	}
	return nil, fmt.Errorf("foreign: no framework %q", f)
}

// withOwnJars returns the command that runs a framework which brings its own version of Kafka's client.
func (f Framework) withOwnJars(ctx context.Context, tmp, class string, flags ...string) ([]string, error) {
	jars, err := mavenJars(ctx, "foreign-"+string(f), "java/pom-"+string(f)+".xml")
	if err != nil {
		return nil, err
	}
	args, err := smallJVM(testkafka.DefaultVersion, tmp)
	if err != nil {
		return nil, err
	}
	return compileCommand(ctx, slices.Insert(args, len(args)-1, flags...), jars, class, embeddedFile("java/"+class+".java"))
}

// Tally lists the differences between the input and the output of a stream-processing application in a test. If all lists are empty, the
// application has processed each input exactly once.
type Tally struct {
	Missing  []int    // inputs without an output
	Repeated []int    // inputs with several outputs
	Wrong    []string // outputs without an input, or whose count is repeated or too high
}

// TallyOf compares the values of the committed records of the input topic and the output topic. The values may be in any order, but no
// input may occur twice.
func TallyOf(inputs, outputs []string) (t Tally) {
	seen, withDigit := map[int]int{}, map[int]int{}
	for _, in := range inputs {
		if n, err := strconv.Atoi(in); err == nil {
			seen[n] = 0
			withDigit[n%10]++
		}
	}
	counted := map[[2]int]bool{}
	for _, out := range outputs {
		var n, count int
		fields, _ := fmt.Sscan(out, &n, &count) // only some frameworks write a count
		_, known := seen[n]
		known = known && fields > 0
		if known {
			seen[n]++
		}
		key := [2]int{n % 10, count}
		switch {
		case !known:
			t.Wrong = append(t.Wrong, out) // No input has this number.
		case fields != 2:
			// The output has no count to check.
		case count < 1 || count > withDigit[n%10]:
			t.Wrong = append(t.Wrong, out) // The count must lie between 1 and the number of inputs with this last digit.
		case counted[key]:
			t.Wrong = append(t.Wrong, out) // Another output for this last digit has the same count.
		}
		counted[key] = true
	}
	for _, n := range slices.Sorted(maps.Keys(seen)) {
		if seen[n] == 0 {
			t.Missing = append(t.Missing, n)
		} else if seen[n] > 1 {
			t.Repeated = append(t.Repeated, n)
		}
	}
	return t
}
