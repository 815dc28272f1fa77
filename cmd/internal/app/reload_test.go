package app

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func mirrorLine(name string, src string, more string) string {
	return fmt.Sprintf("  - {name: %s, source: {bootstrap: [%q]}, topics: {include: [\"%s-.*\"]}, metadata_refresh: 200ms%s}\n",
		name, src, name, more)
}

// A changed file is taken while everything runs: sources that move (FO-11), new
// mirrors, limits, beside a mirror whose source is dead (PX-101). What can't be
// taken is named exactly, and a broken file changes nothing.
func TestReload(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		one := cluster(t, "S1")
		two := cluster(t, "S2")
		dst := cluster(t, "D")
		produce(t, one, "a-1", 3)
		produce(t, two, "b-1", 4)
		const dead = "127.0.0.1:1"
		r := serve(t, dst, "mirrors:\n"+mirrorLine("a", dead, "")+mirrorLine("z", dead, ""))

		// The source has moved.
		r.change("mirrors:\n"+mirrorLine("a", one.ListenAddrs()[0], "")+mirrorLine("z", dead, ""), `changed=[mirrors[a].source.bootstrap]`)
		r.mirrored("a-1", 3)

		// A mirror more, a limit, a level; a bad source beside it stops nobody.
		all := "mirrors:\n" + mirrorLine("a", one.ListenAddrs()[0], "") +
			mirrorLine("z", dead, "") + mirrorLine("b", two.ListenAddrs()[0], "")
		said := r.change(all+"limits: {max_connections: 77}\n", "configuration reloaded")
		require.Contains(t, said, `changed="[limits.max_connections mirrors[b]]"`)
		require.NotContains(t, said, "restart")
		r.mirrored("b-1", 4)
		produce(t, one, "a-1", 2)
		r.mirrored("a-1", 5)

		// Mistakes: everything stays.
		said = r.change(all+"limits: {max_connections: 0}\n", "not taken")
		require.Contains(t, said, "limits.max_connections")
		require.Contains(t, said, "line ")
		const withoutCA = "  - {name: c, source: {bootstrap: [\"x:1\"], tls: {enabled: true, ca_file: /nowhere}}, topics: {include: [x]}}\n"
		said = r.change(all+withoutCA, "nothing of the changed configuration is taken")
		require.Contains(t, said, "ca_file: no such file")
		produce(t, two, "b-1", 1)
		r.mirrored("b-1", 5)

		// Keys that need a restart are named, and only these; the rest is taken.
		said = r.changeTo(strings.Replace(r.head, "admin: {", "instance: {id: other}\nadmin: {token_file: "+r.path+", ", 1)+
			all+"log: {level: debug}\n", "configuration reloaded")
		require.Contains(t, said, `keys="[admin.token_file instance.id]"`)
		require.Contains(t, said, "log.level")

		// Which topics: what is excluded is not followed any more, what is new is.
		produce(t, one, "other", 2)
		r.change("mirrors:\n"+strings.Replace(mirrorLine("a", one.ListenAddrs()[0], ""), `"a-.*"`, `"a-.*", "other"`, 1),
			"mirrors[a].topics.include")
		r.mirrored("other", 2)

		// One that is selected no more is told from those that are mirrored.
		r.change("mirrors:\n"+mirrorLine("a", one.ListenAddrs()[0], ""), "mirrors[a].topics.include")
		shows := func(path string, words ...string) func() bool {
			return func() bool {
				_, body := get(t, r.admin+path)
				return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(body, w) })
			}
		}
		require.Eventually(t, shows("/v1/mirrors", `"UNSELECTED": 1`, `"MIRRORING": 1`), time.Minute, 50*time.Millisecond)
		require.Eventually(t, shows("/v1/partitions?topic=other", `"unselected": true`, `"lag": -1`, `"state": "MIRRORING"`),
			time.Minute, 50*time.Millisecond)
		require.NoError(t, r.stop())
	})
}

// MM-03: reloads leave no goroutine, file or connection behind. It counts real sockets, so it runs in real time.
func TestReloadsLeakNothing(t *testing.T) { reloads(t, 205) }

func reloads(t *testing.T, n int) {
	src, dst := cluster(t, "S"), fakekafka.Start(t, kfake.ClusterID("D"), kfake.NumBrokers(1))
	produce(t, src, "a-1", 1)
	line := func(i int) string {
		return "mirrors:\n" + mirrorLine("a", src.ListenAddrs()[0], fmt.Sprintf(", fetch_wait_max: %dms", 100+i))
	}
	r := serve(t, dst, line(0))
	count := func() (goroutines, files int) {
		d, err := os.ReadDir("/proc/self/fd")
		require.NoError(t, err)
		return runtime.NumGoroutine(), len(d)
	}
	const settle = 5
	var g0, f0 int
	for i := 1; i <= n; i++ {
		from := len(r.log.String())
		r.write(r.head + line(i%2))
		r.hup <- syscall.SIGHUP
		require.Eventually(t, func() bool {
			return strings.Contains(r.log.String()[from:], "run with their new settings")
		}, 2*time.Minute, 2*time.Millisecond)
		if i == settle {
			// All of it runs: a record goes through, and nothing new comes up any more.
			produce(t, src, "a-1", 1)
			r.mirrored("a-1", 2)
			for same := 0; same < 20; {
				g, f := count()
				same++
				if g > g0 || f > f0 {
					g0 = max(g0, g)
					f0 = max(f0, f)
					same = 0
				}
				time.Sleep(20 * time.Millisecond)
			}
		}
	}
	produce(t, src, "a-1", 1)
	r.mirrored("a-1", 3)
	// The ledger's writer may still open its lanes to the broker. Each has two goroutines and up to three connections,
	// and each of those has two sockets and three goroutines of the fake broker.
	const lanes = 16
	require.Eventually(t, func() bool {
		g, f := count()
		return g <= g0+20+11*lanes && f <= f0+10+6*lanes
	}, 2*time.Minute, 50*time.Millisecond, "%d goroutines and %d files were there after %d reloads", g0, f0, settle)
	require.NoError(t, r.stop())
}

// Files that change faster than mirrors hand over: the newest settings run in
// the end, and what has ended is never run again.
func TestQuickReloads(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		produce(t, src, "a-1", 1)
		line := func(i int) string {
			return "mirrors:\n" + mirrorLine("a", src.ListenAddrs()[0], fmt.Sprintf(", fetch_wait_max: %dms", 100+i))
		}
		r := serve(t, dst, line(0))
		r.mirrored("a-1", 1)
		for round := range 5 {
			for i := range 4 { // while the first of them is being handed over to
				from := len(r.log.String())
				r.write(r.head + line(10*round+i+1))
				r.hup <- syscall.SIGHUP
				require.Eventually(t, func() bool {
					return strings.Contains(r.log.String()[from:], "configuration reloaded")
				}, time.Minute, time.Millisecond)
			}
			produce(t, src, "a-1", 1)
			r.mirrored("a-1", 2+round)
		}
		require.NoError(t, r.stop())
	})
}

// Instances that differ while a change is rolled out are not told of; what has
// been so for a while is, once, and again when it was right in between.
func TestDifferencesAreToldLate(t *testing.T) {
	var d configDiffs
	at := time.Unix(0, 0)
	differ := map[string]map[string][]string{"dc1": {"i2": {"acks"}}}
	require.Empty(t, d.update(differ, at))
	require.Empty(t, d.update(differ, at.Add(configDiffTolerance-1)))
	require.Empty(t, d.update(nil, at.Add(configDiffTolerance)), "rolled out")
	require.Empty(t, d.update(differ, at.Add(configDiffTolerance)))
	told := d.update(map[string]map[string][]string{"dc1": {"i2": {"acks", "bump_step"}, "i3": {"acks"}}}, at.Add(2*configDiffTolerance))
	require.Len(t, told, 1)
	require.Equal(t, configDiff{configDiffKey{"dc1", "i2"}, []string{"acks", "bump_step"}, at.Add(configDiffTolerance), true}, *told[0])
	require.Empty(t, d.update(differ, at.Add(3*configDiffTolerance)), "once")
}

// A change that can't be taken is not followed by the word that it was.
func TestNothingReloaded(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		dst := cluster(t, "D")
		r := serve(t, dst, "")
		r.changeTo(strings.Replace(r.head, "admin: {", "instance: {id: other}\nadmin: {", 1), "restart for them")
		r.change("limits: {max_connections: 77}\n", "configuration reloaded")
		require.Equal(t, 1, strings.Count(r.log.String(), "configuration reloaded"))
		require.NoError(t, r.stop())
	})
}
