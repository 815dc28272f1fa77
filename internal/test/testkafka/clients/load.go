package clients

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

//go:embed java/Load.java
var javaLoad []byte

//go:embed python/load.py
var pythonLoad string

// Load is a background workload for a test: a Java process and a librdkafka process that produce and consume until they are killed.
//
// Each process runs one client for each of its roles: "plain", "idempotent", "transactional" or "group". A record's value is the producer's
// name, a space and a number that counts from 0. A transaction has two records in each partition, and every seventh transaction aborts.
type Load struct {
	procs []*testkafka.Process
	logs  []string
}

// Ack is a write that a broker has acknowledged to a client of a test's background workload. The write is a plain record, a record of a
// committed transaction, or a group's offset commit.
type Ack struct {
	Client    string // the producer's name or the group's id
	Number    int    // the record's number, or -1 for a group's commit
	Partition int32
	Offset    int64
	At        time.Time
}

// StartLoad starts the clients, with their files in dir.
func StartLoad(ctx context.Context, dir, bootstrap, topic string, partitions int, javaRoles, rdkafkaRoles []string) (*Load, error) {
	jvm, err := JavaProgram(ctx, dir, "Load", javaLoad)
	if err != nil {
		return nil, err
	}
	python, err := PythonProgram(ctx, pythonLoad)
	if err != nil {
		return nil, err
	}
	l, n := &Load{}, strconv.Itoa(partitions)
	for name, cmd := range map[string]*exec.Cmd{
		"java":    exec.Command(jvm[0], append(append(jvm[1:], bootstrap, topic, n), javaRoles...)...),
		"rdkafka": exec.Command(python[0], append(append(python[1:], bootstrap, topic, n), rdkafkaRoles...)...),
	} {
		log := filepath.Join(dir, name+".log")
		p, err := testkafka.StartProcess(cmd, log)
		if err != nil {
			l.Kill()
			return nil, err
		}
		l.procs, l.logs = append(l.procs, p), append(l.logs, log)
	}
	return l, nil
}

// Kill ends the clients.
func (l *Load) Kill() {
	for _, p := range l.procs {
		if p.Alive() {
			_ = p.Kill()
		}
	}
}

// Acks returns the acknowledgements so far, and the last lines of the clients' other output.
func (l *Load) Acks() (acks []Ack, other string, err error) {
	var rest strings.Builder
	for _, log := range l.logs {
		text, err := os.ReadFile(log)
		if err != nil {
			return nil, "", err
		}
		for line := range strings.Lines(string(text)) {
			var a Ack
			var ms int64
			if _, err := fmt.Sscanf(line, "ack %s %d %d %d %d;", &a.Client, &a.Number, &a.Partition, &a.Offset, &ms); err != nil {
				rest.WriteString(line)
				continue
			}
			a.At = time.UnixMilli(ms)
			acks = append(acks, a)
		}
	}
	return acks, testkafka.Tail(rest.String(), 40), nil
}
