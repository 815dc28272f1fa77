package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Side is one cluster and the Lockstep instance in front of it, configured as an installation of its own in an older form of the
// configuration file. Tests set up two Sides that mirror each other's topics.
type Side struct {
	*Lockstep
	Cluster *testkafka.Cluster
	name    string
	mirrors []string // one block of the configuration file for each mirror
}

// NewSide reserves ports, so that the other side's configuration can contain this side's addresses. It doesn't start the instance.
func NewSide(t testing.TB, b *Binary, why OlderFormReason, name string, c *testkafka.Cluster) *Side {
	t.Helper()
	l := newLockstep(t, b, Setup{Source: c, Destination: c, Older: why}, "lockstep-"+name+".log")
	return &Side{Lockstep: l, Cluster: c, name: name}
}

// AddMirror adds a mirror that copies topics from the bootstrap address from. lines are further lines of the mirror's block. The mirror
// takes effect with the next Launch.
func (s *Side) AddMirror(name, from string, topics []string, lines ...string) {
	s.t.Helper()
	block := fmt.Sprintf("  - name: %s\n    source:\n      bootstrap: [%s]\n    topics:\n      include: [\"%s\"]\n"+
		"    metadata_refresh: 500ms\n    retry_backoff_max: 1s\n    retry_attempts: 1000\n", name, from, strings.Join(topics, `", "`))
	for _, l := range lines {
		block += "    " + l + "\n"
	}
	s.mirrors = append(s.mirrors, block)
	s.WriteConfig()
}

// ReplaceConfig replaces a text in the mirrors' blocks, and rewrites the configuration file. Tests call it before a reload.
func (s *Side) ReplaceConfig(from, to string) {
	s.t.Helper()
	for i, m := range s.mirrors {
		s.mirrors[i] = strings.ReplaceAll(m, from, to)
	}
	s.WriteConfig()
}

// WriteConfig writes the configuration file.
func (s *Side) WriteConfig() {
	s.t.Helper()
	conf := fmt.Sprintf("%s\ndestination:\n  bootstrap: [%s]\n", s.listeners(), s.Cluster.Bootstrap())
	if len(s.mirrors) > 0 {
		conf += "mirrors:\n" + strings.Join(s.mirrors, "")
	}
	conf += fmt.Sprintf("admin:\n  address: %s\ninstance:\n  id: e2e-%s\n  session_timeout: 6s\nlimits:\n  drain_timeout: 1s\nlog:\n  level: debug\n", s.ports.Addr(1), s.name)
	if err := os.WriteFile(s.conf, []byte(conf), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

// Up writes the configuration and starts the process.
func (s *Side) Up() {
	s.t.Helper()
	s.WriteConfig()
	s.Launch()
}

// CLI runs a lockstep command with this instance's configuration file, and returns the command's standard output and exit code.
func (l *Lockstep) CLI(ctx context.Context, args ...string) (out string, code int) {
	l.t.Helper()
	var stdout, stderr bytes.Buffer
	code, err := l.program.Run(ctx, l.t, append(args, "--config", l.conf), &stdout, &stderr)
	if err != nil {
		l.t.Fatalf("lockstep %s: %v", strings.Join(args, " "), err)
	}
	l.t.Logf("lockstep %s: exit code %d\n%s%s", strings.Join(args, " "), code, stdout.String(), stderr.String())
	return stdout.String(), code
}

// Verb runs a lockstep command with --json, and fails the test unless the command succeeds. If v is not nil, Verb decodes the output into
// v.
func (l *Lockstep) Verb(ctx context.Context, v any, args ...string) {
	l.t.Helper()
	out, code := l.CLI(ctx, append(args, "--json")...)
	if code != 0 {
		l.t.Fatalf("lockstep %s: exit code %d\n%s", strings.Join(args, " "), code, l.LogTail(40))
	}
	if v != nil {
		if err := json.Unmarshal([]byte(out), v); err != nil {
			l.t.Fatalf("lockstep %s: %v", strings.Join(args, " "), err)
		}
	}
}

// PartitionStatus is one row of `lockstep describe`, with the state, offsets and lag of a mirrored partition. It has only the fields that
// tests check.
type PartitionStatus struct {
	Mirror            string   `json:"mirror"`
	Topic             string   `json:"topic"`
	Partition         int32    `json:"partition"`
	State             string   `json:"state"`
	Error             string   `json:"error"`
	SourceOffset      int64    `json:"source_offset"`
	DestinationOffset int64    `json:"destination_offset"`
	Lag               int64    `json:"lag"`
	LME               int32    `json:"lme"`
	LMO               int64    `json:"lmo"`
	ShownEpoch        int32    `json:"shown_epoch"`
	WaitingFor        []string `json:"waiting_for"`
	Left              *struct {
		Offset    int64 `json:"offset"`
		Epoch     int32 `json:"epoch"`
		Timestamp int64 `json:"timestamp"`
		SourceEnd int64 `json:"sourceEnd"`
	} `json:"left"`
	Held    *BlockingTxns `json:"held"`
	Outcome string        `json:"outcome"`
	Text    string        `json:"text"`
}

// BlockingTxns is the part of a `lockstep describe` row that lists the open transactions on the source which block the copying of a
// partition.
type BlockingTxns struct {
	Offset        int64  `json:"offset"`
	HighWatermark int64  `json:"high_watermark"`
	Error         string `json:"error"`
	Transactions  []struct {
		ProducerID      int64     `json:"producer_id"`
		TransactionalID string    `json:"transactional_id"`
		Hanging         bool      `json:"hanging"`
		FirstOffset     int64     `json:"first_offset"`
		Started         time.Time `json:"started"`
	} `json:"transactions"`
}

// Describe queries the admin API for the status of a topic's partitions. The result is empty if the topic is not mirrored.
func (l *Lockstep) Describe(ctx context.Context, topic string) []PartitionStatus {
	l.t.Helper()
	return l.describe(ctx, "topic="+topic)
}

// DescribeAt is like Describe, but reports on the named cluster. Describe reports on the cluster that the clients don't use.
func (l *Lockstep) DescribeAt(ctx context.Context, cluster, topic string) []PartitionStatus {
	l.t.Helper()
	return l.describe(ctx, "cluster="+cluster+"&topic="+topic)
}

func (l *Lockstep) describe(ctx context.Context, query string) []PartitionStatus {
	l.t.Helper()
	code, body, err := l.Get(ctx, "/v1/partitions?"+query)
	if err != nil || code != 200 {
		return nil
	}
	var got struct {
		Partitions []PartitionStatus `json:"partitions"`
	}
	if err := json.Unmarshal([]byte(body), &got); err != nil {
		l.t.Fatal(err)
	}
	return got.Partitions
}

// WaitState waits until every partition of a topic is in a state.
func (l *Lockstep) WaitState(ctx context.Context, topic string, partitions int, state string) (ps []PartitionStatus) {
	l.t.Helper()
	l.wait(ctx, func(ctx context.Context) error {
		ps = l.Describe(ctx, topic)
		n := 0
		for _, p := range ps {
			if p.State == state {
				n++
			}
		}
		if n != partitions {
			return fmt.Errorf("%s is not %s: %+v", topic, state, ps)
		}
		return nil
	})
	return ps
}

// RequireSame waits until a partition ends at the same offset at the addresses follower and leader. It then compares the records at both
// addresses one by one, and returns the records.
func (l *Lockstep) RequireSame(ctx context.Context, follower, leader, topic string, partition int32) []oracle.Rec {
	l.t.Helper()
	end, err := oracle.VisibleEnd(ctx, leader, topic, partition)
	if err != nil {
		l.t.Fatalf("end of %s-%d: %v\n%s", topic, partition, err, l.LogTail(40))
	}
	l.must(await.Poll{Every: 100 * time.Millisecond, Limit: waitLimit}.For(ctx, func(ctx context.Context) error {
		if got, err := oracle.VisibleEnd(ctx, follower, topic, partition); err != nil || got != end {
			return errors.Join(fmt.Errorf("end of %s-%d: %d, want %d", topic, partition, got, end), err)
		}
		return nil
	}))
	var want []oracle.Rec
	for _, iso := range isolationLevels {
		want, err = oracle.Dump(ctx, leader, topic, partition, oracle.ReadCommitted)
		if err != nil {
			l.t.Fatal(err)
		}
		got, err := oracle.Dump(ctx, follower, topic, partition, iso)
		if err != nil {
			l.t.Fatalf("%s-%d %v: %v\n%s", topic, partition, iso, err, l.LogTail(40))
		}
		if iso == oracle.ReadUncommitted && len(got) > len(want) {
			continue // The extra records are aborted records that clients have written to this cluster.
		}
		if d := oracle.Diff(want, got); d != "" {
			l.t.Fatalf("%s-%d, %v: %s\n%s", topic, partition, iso, d, l.LogTail(40))
		}
	}
	return want
}
