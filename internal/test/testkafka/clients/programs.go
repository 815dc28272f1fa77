package clients

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Requirements is the requirements.txt that pins the Python client libraries.
//
//go:embed python/requirements.txt
var Requirements string

// BuildCached writes files into a folder of the cache under their base names, runs build there, and returns the folder. It does so once per
// machine. The folder's name contains a hash of the files and of key, so that clones with different sources don't overwrite each other's
// folders.
func BuildCached(
	ctx context.Context,
	kind, key string,
	files map[string]string,
	build func(ctx context.Context, dir string) error,
) (string, error) {
	key += fmt.Sprint(files)
	sum := sha256.Sum256([]byte(key))
	return testkafka.Once(ctx, fmt.Sprintf("%s-%x", kind, sum[:6]), key, func(ctx context.Context, dir string) error {
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, filepath.Base(name)), []byte(text), 0o644); err != nil {
				return err
			}
		}
		if build == nil {
			return nil
		}
		return build(ctx, dir)
	})
}

// Compile compiles Java's source files against a class path, and returns the folder of their classes.
func Compile(ctx context.Context, cp string, files map[string]string) (string, error) {
	return CompileFor(ctx, testkafka.DefaultVersion, cp, files)
}

// CompileFor is like Compile, but for the Java that runs a certain Kafka version.
func CompileFor(ctx context.Context, version, cp string, files map[string]string) (string, error) {
	return BuildCached(ctx, "classes", cp, files, func(ctx context.Context, dir string) error {
		args := []string{"-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-cp", cp, "-d", dir}
		for name := range files {
			args = append(args, filepath.Base(name))
		}
		return testkafka.Run(ctx, dir, testkafka.JDK(version, "javac"), args...)
	})
}

// WithJars adds artifacts of Kafka, such as kafka-streams, to a class path, without their dependencies.
func WithJars(ctx context.Context, cp string, artifacts ...string) (string, error) {
	const version = testkafka.DefaultVersion
	for _, name := range artifacts {
		dir, err := testkafka.Once(ctx, name+"-"+version, version, func(ctx context.Context, dir string) error {
			return testkafka.Run(ctx, dir, "mvn", "-q", "-B", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy",
				"-Dartifact=org.apache.kafka:"+name+":"+version, "-DoutputDirectory="+dir)
		})
		if err != nil {
			return "", err
		}
		cp += string(os.PathListSeparator) + filepath.Join(dir, name+"-"+version+".jar")
	}
	return cp, nil
}

// JavaProgram compiles a class against kafka-clients and returns the command that runs it, with its temporary files in tmp.
func JavaProgram(ctx context.Context, tmp, class string, source []byte) ([]string, error) {
	cp, err := testkafka.Libs(ctx, testkafka.DefaultVersion)
	if err != nil {
		return nil, err
	}
	classes, err := Compile(ctx, cp, map[string]string{class + ".java": string(source)})
	if err != nil {
		return nil, err
	}
	args, err := testkafka.Java(ctx, testkafka.DefaultVersion, tmp, classes)
	return append(append([]string{"java"}, args...), class), err
}

// Interpreter makes a virtual environment with the program python, installs the requirements in it, and returns the path of its
// interpreter.
func Interpreter(ctx context.Context, python, requirements string) (string, error) {
	// Version managers such as pyenv read .python-version, so Python must start in the repository.
	root, err := testkafka.Repository()
	if err != nil {
		return "", err
	}
	dir, err := BuildCached(ctx, "python", python, map[string]string{"requirements.txt": requirements},
		func(ctx context.Context, dir string) error {
			if err := testkafka.Run(ctx, root, python, "-m", "venv", filepath.Join(dir, "venv")); err != nil {
				return err
			}
			return testkafka.Run(ctx, dir, filepath.Join(dir, "venv", "bin", "pip"), "install", "-q", "-r", "requirements.txt")
		})
	return filepath.Join(dir, "venv", "bin", "python"), err
}

// PythonProgram returns the command that runs a script with the pinned clients.
func PythonProgram(ctx context.Context, script string) ([]string, error) {
	python, err := Interpreter(ctx, "python3", Requirements)
	return []string{python, "-c", script}, err
}
