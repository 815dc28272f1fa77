package foreign

import (
	"context"
	"os"
	"path/filepath"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

// goProgram builds a package of the nested module that pins the Go client libraries, and returns the command that runs the binary.
func goProgram(ctx context.Context, pkg, binary string) ([]string, error) {
	src, err := moduleDir()
	if err != nil {
		return nil, err
	}
	return []string{binary}, testkafka.Run(ctx, src, "go", "build", "-o", binary, pkg)
}

// nodeProgram returns the command that runs a script with Node.js. The script gets the path of kafkajs as its first argument.
func nodeProgram(ctx context.Context, script string) ([]string, error) {
	driver, err := nodeCommand(ctx)
	if err != nil {
		return nil, err
	}
	return []string{driver[0], "-e", script, filepath.Join(filepath.Dir(driver[1]), "node_modules", "kafkajs")}, nil
}

// streamsProgram compiles a class, and returns the command that runs it. The class may use Java's client, Kafka Streams, and Kafka Connect
// with its file connectors.
func streamsProgram(ctx context.Context, tmp, class, source string) ([]string, error) {
	driver, err := javaCommand(ctx, testkafka.DefaultVersion, tmp, true)
	if err != nil {
		return nil, err
	}
	cp, err := clients.WithJars(ctx, driver[len(driver)-2], "connect-file")
	if err != nil {
		return nil, err
	}
	return compileCommand(ctx, driver[:len(driver)-2], cp, class, source)
}

// compileCommand compiles a class, and appends the class path and the class's name to args. args must end in -cp.
func compileCommand(ctx context.Context, args []string, cp, class, source string) ([]string, error) {
	classes, err := clients.Compile(ctx, cp, map[string]string{class + ".java": source})
	return append(args, cp+string(os.PathListSeparator)+classes, class), err
}
