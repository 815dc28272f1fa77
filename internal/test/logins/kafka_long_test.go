//go:build long

//test:part logins

package logins

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

func TestLoginsOfKafka(t *testing.T) {
	testkafka.Require(t)
	all(t, startKafka(t))
}

//go:embed testdata/Logins.java
var javaSource []byte

// kafka is a JVM with Kafka's classes.
type kafka struct {
	in  io.Writer
	out *bufio.Reader
}

func startKafka(t *testing.T) *kafka {
	args, err := clients.JavaProgram(t.Context(), t.TempDir(), "Logins", javaSource)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	args = slices.Insert(args, len(args)-1, "--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED")
	cmd := testkafka.Command(ctx, args[0], args[1:]...)
	var log strings.Builder
	cmd.Stderr = &log
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(testkafka.Tail(log.String(), 20))
		}
	})
	require.NoError(t, errors.Join(inErr, outErr, cmd.Start()))
	return &kafka{in, bufio.NewReader(out)}
}

func (k *kafka) ask(t *testing.T, words ...string) (string, error) {
	_, err := fmt.Fprintln(k.in, strings.Join(words, "\t"))
	require.NoError(t, err)
	for {
		line, err := k.out.ReadString('\n')
		require.NoError(t, err)
		switch word, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " "); word {
		case "ok":
			return rest, nil
		case refused:
			return "", errors.New(rest)
		}
		t.Log(line) // a warning of the JVM
	}
}

func (k *kafka) dial(t *testing.T, properties string, port int, host string) error {
	_, err := k.ask(t, "dial", properties, strconv.Itoa(port), host)
	return err
}

func (k *kafka) accept(t *testing.T, properties string, port int) error {
	_, err := k.ask(t, "accept", properties, strconv.Itoa(port))
	return err
}

func (k *kafka) user(t *testing.T, properties, jaas string) (string, error) {
	return k.ask(t, "user", properties, jaas)
}

func (k *kafka) token(t *testing.T, properties string) (string, error) {
	return k.ask(t, "token", properties)
}

func (k *kafka) realms(t *testing.T, path, host string) (string, error) {
	return k.ask(t, "realms", path, host)
}
