package foreign

import (
	"context"
	"os"
	"path/filepath"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// PythonProgram returns the command that runs a script with the pinned clients for Python.
func PythonProgram(ctx context.Context, script string) ([]string, error) {
	driver, err := python(ctx, "requirements.txt")
	if err != nil {
		return nil, err
	}
	return []string{driver[0], "-c", script}, nil
}

// GoProgram builds a package of the module with the pinned clients for Go, and returns the command that runs it.
func GoProgram(ctx context.Context, pkg, binary string) ([]string, error) {
	src, err := moduleDir()
	if err != nil {
		return nil, err
	}
	return []string{binary}, testkafka.Run(ctx, src, "go", "build", "-o", binary, pkg)
}

// NodeProgram returns the command that runs a script with kafkajs, whose path is the script's first argument.
func NodeProgram(ctx context.Context, script string) ([]string, error) {
	driver, err := node(ctx)
	if err != nil {
		return nil, err
	}
	return []string{driver[0], "-e", script, filepath.Join(filepath.Dir(driver[1]), "node_modules", "kafkajs")}, nil
}

// StreamsProgram compiles a class against Java's client, Kafka Streams and Connect with its connectors for files. It
// returns the command that runs it.
func StreamsProgram(ctx context.Context, tmp, class, source string) ([]string, error) {
	const version = testkafka.DefaultVersion
	driver, err := java(ctx, version, tmp, true)
	if err != nil {
		return nil, err
	}
	connectors, err := testkafka.Once(ctx, "connect-file-"+version, version, func(ctx context.Context, dir string) error {
		return testkafka.Run(ctx, dir, "mvn", "-q", "-B", "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy",
			"-Dartifact=org.apache.kafka:connect-file:"+version, "-DoutputDirectory="+dir)
	})
	if err != nil {
		return nil, err
	}
	cp := driver[len(driver)-2] + string(os.PathListSeparator) + filepath.Join(connectors, "connect-file-"+version+".jar")
	return compiled(ctx, driver[:len(driver)-2], cp, class, source)
}

// compiled compiles a class, and completes a command that ends in -cp.
func compiled(ctx context.Context, args []string, cp, class, source string) ([]string, error) {
	classes, err := testkafka.Once(ctx, "foreign-java-"+class, cp+source, func(ctx context.Context, dir string) error {
		if err := os.WriteFile(filepath.Join(dir, class+".java"), []byte(source), 0o644); err != nil {
			return err
		}
		return testkafka.Run(ctx, dir, "javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-cp", cp, "-d", dir, class+".java")
	})
	return append(args, cp+string(os.PathListSeparator)+classes, class), err
}
