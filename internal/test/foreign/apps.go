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

// Framework runs an [App]. Its value begins the lines that the application prints about itself.
type Framework string

// These are the frameworks. SIGTERM ends each of them in order.
const (
	// KafkaStreams counts with exactly_once_v2. It creates the topics ID-digits-repartition and ID-counts-changelog. It
	// prints "streams" and REBALANCING, RUNNING or DIED, or RESTORED when it reads its changelog. Its store is on disk if its Client has
	// default.dsl.store=rocksDB.
	KafkaStreams Framework = "streams"
	// Connect has two workers in one JVM. A sink connector writes the input to a file, at least once, and a source connector
	// writes that file to the output, exactly once. It creates the topics ID-config, ID-offset and ID-status, and also uses
	// the transactional id connect-cluster-ID. It prints "connect DIED" when a task has failed, and restarts that task.
	Connect Framework = "connect"
	// Flink counts in two subtasks, with a checkpoint every 2 s and a savepoint at its end. It prints "flink RESTARTED"
	// when it goes back to a checkpoint by itself, and "flink DIED".
	Flink Framework = "flink"
	// Spark copies with Structured Streaming, in a batch every 3 s. It ends only while its input gets records. It prints
	// "spark DIED".
	Spark Framework = "spark"
)

// App is an application that reads decimal numbers from one topic, and writes a record for each to another. Streams and
// Flink write the number, a space, and how many numbers with that last digit they have seen. The others write the number.
type App struct {
	Framework Framework
	// ID begins the names of its groups, transactional ids and own topics.
	ID      string
	In, Out string
	// Dir holds its state. An application that is started again goes on from there, at any address.
	Dir string
	// Client has further settings for all of its clients, such as a login.
	Client map[string]string
	// Before, unless it is zero, makes Flink begin from the last checkpoint before that time instead of the newest.
	Before time.Time
}

// Start runs the application, and appends what it prints to a file. The caller ends the process.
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
	cmd.Env = append(os.Environ(), "SPARK_LOCAL_IP=127.0.0.1") // or Spark looks for another interface
	return testkafka.StartProcess(cmd, log)
}

// checkpoint returns the checkpoint or savepoint from which Flink begins, or "".
func (a App) checkpoint() (dir string) {
	var newest time.Time
	_ = filepath.Walk(filepath.Join(a.Dir, "checkpoints"), func(path string, file fs.FileInfo, err error) error { // a first start has none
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

// Sunk returns the lines that Connect's sink has written, which its source must write exactly once.
func (a App) Sunk() ([]string, error) {
	text, err := os.ReadFile(filepath.Join(a.Dir, "lines"))
	return strings.Fields(string(text)), err
}

func (f Framework) command(ctx context.Context, tmp string) ([]string, error) {
	switch f {
	case KafkaStreams:
		return StreamsProgram(ctx, tmp, "StreamsJob", text("java/StreamsJob.java"))
	case Connect:
		return StreamsProgram(ctx, tmp, "ConnectJob", text("java/ConnectJob.java"))
	case Flink:
		return f.withOwnJars(ctx, tmp, "FlinkJob")
	case Spark:
		return f.withOwnJars(ctx, tmp, "SparkJob", "-Xmx600m", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
			"--add-opens=java.base/sun.util.calendar=ALL-UNNAMED")
	}
	return nil, fmt.Errorf("foreign: no framework %q", f)
}

// withOwnJars returns the command of a framework that brings its own version of Kafka's client.
func (f Framework) withOwnJars(ctx context.Context, tmp, class string, flags ...string) ([]string, error) {
	jars, err := mavenJars(ctx, "foreign-"+string(f), "java/pom-"+string(f)+".xml")
	if err != nil {
		return nil, err
	}
	args, err := smallJVM(tmp)
	if err != nil {
		return nil, err
	}
	return compiled(ctx, slices.Insert(args, len(args)-1, flags...), jars, class, text("java/"+class+".java"))
}

// Tally compares an application's output with its input. The output is exact if all lists are empty.
type Tally struct {
	Missing  []int    // inputs without an output
	Repeated []int    // inputs with several
	Wrong    []string // outputs without an input, or whose count is repeated or too high
}

// TallyOf takes the values of the committed records of both topics, in any order. No input may occur twice.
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
		fields, _ := fmt.Sscan(out, &n, &count) // not all write a count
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
