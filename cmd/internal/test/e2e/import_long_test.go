//go:build long

//test:part failover

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
)

// A failback hides the records that only A had. They come back through `lockstep late` and through imports on both sides, with selections
// that overlap and a run that is killed. In the end, each record is there once.
func TestDivergedImport(t *testing.T) {
	const topic, table, many = "cut-orders", "cut-table", 25_000
	ctx := withTimeout(t, 3*time.Minute)
	ca, cb := destination(t, 1), destination(t, 1)
	a := e2e.NewSide(t, &binary, e2e.TwoInstallations, "a", ca)
	b := e2e.NewSide(t, &binary, e2e.TwoInstallations, "b", cb)
	a.AddMirror("from-b", b.Bootstrap(), []string{"cut-.*"})
	b.AddMirror("from-a", ca.Bootstrap(), []string{"cut-.*"})
	s := stopSite{b.Lockstep, t, ctx, ca, cb}
	s.create(topic, 1, 3, nil)
	s.create(table, 1, 1, map[string]string{"cleanup.policy": "compact"})
	b.Up()
	s.mirrored(topic, 1, 3)
	s.says("stop", "--all")

	old := s.producer()
	s.send(old, topic, 0, "late", 2) // offsets 3 and 4
	s.says("late", "append", "--topic", topic)
	began := time.Now().Add(-time.Hour).Truncate(time.Second)
	second := func(n int) time.Time { return began.Add(time.Duration(n) * time.Second) }
	for i, key := range [][]byte{[]byte("x"), {0xff}, nil, []byte("x"), {}, []byte("y")} { // offsets 5 to 10
		r := &kgo.Record{Topic: topic, Key: key, Timestamp: second(i), Headers: []kgo.RecordHeader{{Key: "n", Value: []byte{byte(i)}}}}
		if i != 3 {
			r.Value = fmt.Append(nil, "v", i)
		}
		require.NoError(t, old.ProduceSync(ctx, r).FirstErr())
	}
	s.send(old, topic, 0, "bulk", many)
	s.send(old, table, 0, "row", 2)
	was := s.contents(ca.Bootstrap(), topic)

	a.Up()
	a.WaitState(ctx, topic, 1, "MIRRORING")
	a.WaitState(ctx, table, 1, "MIRRORING")
	until(ctx, t, "the rebuild, which drops the span of the cut records", func() bool {
		return strings.Contains(a.Log(), "clients read the new copy")
	})
	file := filepath.Join(t.TempDir(), "diverged.jsonl")
	require.NoError(t, a.VerbCmd(ctx, "diverged", "export", "--all", "--output", file).Run())
	args := func(more ...string) []string { return append([]string{"diverged", "import", "--input", file}, more...) }
	imports := func(at *e2e.Side, more ...string) (n diverged.Imported) {
		t.Helper()
		at.Verb(ctx, &n, args(more...)...)
		n.NotChosen = 0
		return n
	}
	refused := func(at *e2e.Side, why string, more ...string) {
		t.Helper()
		out, err := at.VerbCmd(ctx, args(more...)...).CombinedOutput()
		require.EqualError(t, err, "exit status 1", "%s", out)
		require.Contains(t, string(out), why)
	}

	text, err := os.ReadFile(file)
	require.NoError(t, err)
	lines := strings.SplitAfter(string(text), "\n")
	require.Equal(t, 2+6+many+2+1, len(lines))
	few := strings.Join(slices.Concat(lines[:8], lines[8+many:]), "")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	write(few[:len(few)-20])
	refused(b, "line 10 is not a record", "--topic", topic)
	write(few)
	refused(a, "cut-orders-0 is MIRRORING, and takes no writes", "--all")
	require.Equal(t, diverged.Imported{
		Records:         6,
		WrittenBefore:   2,
		Compacted:       2,
		CompactedTopics: []string{table},
	}, imports(b, "--all", "--dry-run"))
	require.Equal(t, diverged.Imported{Records: 6, WrittenBefore: 2}, imports(b, "-t", topic, "--dry-run"))
	require.Equal(t, was[:5], s.contents(b.Bootstrap(), topic), "nothing is written so far")

	require.Equal(t, diverged.Imported{Records: 3}, imports(b, "-t", topic, "--key", "x", "--key-base64", "/w=="))
	require.Equal(t, diverged.Imported{Records: 1, WrittenBefore: 2},
		imports(b, "-t", topic, "--since", second(1).Format(time.RFC3339), "--until", second(3).Format(time.RFC3339)))
	require.Equal(t, diverged.Imported{Records: 1, WrittenBefore: 1}, imports(b, "-t", topic, "--from-offset", "8", "--to-offset", "9"))
	write(few + few)
	require.Equal(t, diverged.Imported{Records: 2, WrittenBefore: 2}, imports(b, "-t", table, "--compacted"))

	s.send(old, topic, 0, "past the proxy", 2)
	direct, err := a.VerbCmd(ctx, "diverged", "export", "--topic", topic).Output()
	require.NoError(t, err)
	write(strings.Join(strings.SplitAfter(string(direct), "\n")[8+many:], ""))
	require.Equal(t, diverged.Imported{Records: 2}, imports(b, "--all"))
	require.Equal(t, diverged.Imported{WrittenBefore: 2}, imports(b, "--all"))
	bypassed := s.contents(b.Bootstrap(), topic)[10:]
	require.Len(t, bypassed, 2)
	require.Contains(t, bypassed[1], "past the proxy1=past the proxy1 ")
	was = slices.Insert(was, 10, bypassed...)

	a.Verb(ctx, nil, "stop", "--all")
	write(string(text))
	from := end(ctx, t, ca.Bootstrap(), topic)
	killed := a.VerbCmd(ctx, args("--all")...)
	require.NoError(t, killed.Start())
	for end(ctx, t, ca.Bootstrap(), topic) < from+10_002 { // more than one transaction holds, so the first is committed
		time.Sleep(20 * time.Millisecond)
	}
	_ = killed.Process.Kill()
	_ = killed.Wait()
	n := imports(a, "--all")
	require.Positive(t, n.WrittenBefore, "the transactions that were committed before the kill")
	require.Equal(t, diverged.Imported{Records: many + 1 - n.WrittenBefore, WrittenBefore: n.WrittenBefore, OnSource: 9}, n)

	was[7], was[8] = was[8], was[7] // the choice by key took offset 8 first
	until(ctx, t, "the last commit", func() bool { return len(s.contents(a.Bootstrap(), topic)) >= len(was) })
	require.True(t, slices.Equal(was, s.contents(a.Bootstrap(), topic)), "each record is there once, with its key, headers and timestamp")
	got := s.dump(a.Bootstrap(), topic, 0)
	require.Nil(t, got[7].Value, "a tombstone")
	require.Nil(t, got[8].Key)
	require.NotNil(t, got[9].Key, "an empty key")

	b.Stop()
	write(few)
	refused(a, "add --without-source", "--all")
	require.Equal(t, diverged.Imported{WrittenBefore: 1}, imports(a, "--all", "--key", "y", "--without-source"))
}
