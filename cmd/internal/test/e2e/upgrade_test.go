//go:build stories

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const (
	upMirroring, upCompacted = "upgrade-mirroring", "upgrade-compacted"
	upPaused, upStopped      = "upgrade-paused", "upgrade-stopped"
	upBack, upLeft           = "upgrade-back", "upgrade-left"
	upBusy, upBusyPartitions = "upgrade-busy", 8
)

// upgrade is one destination with an instance of a release and one of today's code.
type upgrade struct {
	t          *testing.T
	release    string
	src, dst   *testkafka.Cluster
	old, today *e2e.Lockstep
}

// TestUpgrade runs the binary of the newest release and today's against one ledger.
func TestUpgrade(t *testing.T) {
	all := e2e.Releases()
	upgradeFrom(t, all[len(all)-1].Commit)
}

// upgradeFrom takes steps that each build on the one before.
func upgradeFrom(t *testing.T, release string) {
	u := &upgrade{t: t, release: release}
	u.src = testkafka.Start(t, testkafka.Options{Name: "source", Props: steady})
	u.dst = testkafka.Start(t, testkafka.Options{Name: "destination", Props: steady})
	setup := e2e.Setup{Older: e2e.EarlierRelease, Source: u.src, Destination: u.dst, Include: []string{"upgrade-.*"}, Instance: "old"}
	u.old = e2e.Prepare(t, e2e.BinaryAt(t, release), setup)
	setup.Instance = "today"
	u.today = e2e.Prepare(t, &binary, setup)

	ctx := withTimeout(t, 5*time.Minute)
	u.oldWritesLedger(ctx)
	u.todayOpensLedger(ctx)
	u.sideBySide(ctx)
	if release == e2e.Release01 {
		u.oldRefusesNewerFormat(ctx)
	} else {
		u.oldOpensTodaysStop(ctx)
	}
	if release == e2e.Release01 || release == e2e.Release02 {
		u.oldRefusesCompactedStop(ctx)
		u.ledgerMoves(ctx)
		u.oldStopsStillServe(ctx, ledger.Topic, ledger.FailoversTopic) // these releases describe a failover in the log itself
	} else {
		u.oldOpensCompactedStop(ctx)
		u.oldStopsStillServe(ctx, ledger.Topic)
	}
}

func (u *upgrade) oldWritesLedger(ctx context.Context) {
	t, src := u.t, u.src.Bootstrap()
	topics := map[string]string{
		upMirroring: "delete",
		upCompacted: "compact",
		upPaused:    "delete",
		upStopped:   "delete",
		upBack:      "delete",
		upLeft:      "delete",
	}
	for topic, policy := range topics {
		require.NoError(t, content.CreateTopic(ctx, src, topic, 1, map[string]string{"cleanup.policy": policy, "retention.ms": "-1"}))
		for i := range int64(5) {
			put(ctx, t, src, topic, i, fmt.Sprint("r", i))
		}
		if policy == "delete" { // virtual and physical offsets then differ, and only the ledger relates them
			require.NoError(t, content.DeleteRecords(ctx, src, topic, 0, 2))
		}
	}
	u.old.Launch()
	for topic := range topics {
		u.old.WaitCaughtUp(ctx, topic, 1)
	}
	u.old.Verb(ctx, nil, "pause", "--topic", upPaused)
	put(ctx, t, src, upPaused, 5, "while paused")
	for _, topic := range []string{upStopped, upBack, upLeft} {
		stop(ctx, t, u.old, topic)
		put(ctx, t, u.old.Bootstrap(), topic, 5, "local")
	}
}

// look describes what clients and operators see of each topic at an instance.
func (u *upgrade) look(ctx context.Context, l *e2e.Lockstep) map[string]string {
	out := map[string]string{}
	for topic, state := range map[string]string{
		upMirroring: "MIRRORING",
		upCompacted: "MIRRORING",
		upPaused:    "PAUSED",
		upStopped:   "STOPPED",
	} {
		var p e2e.PartitionStatus
		until(ctx, u.t, topic+" has no error", func() bool { // a new owner has one until it knows the leaders
			p = l.WaitState(ctx, topic, 1, state)[0]
			return p.Error == ""
		})
		out[topic] = fmt.Sprintf("pair (%d, %d), epoch shown %d: %s", p.LME, p.LMO, p.ShownEpoch, log(ctx, u.t, l.Bootstrap(), topic))
	}
	return out
}

func (u *upgrade) todayOpensLedger(ctx context.Context) {
	t := u.t
	before, physical := u.look(ctx, u.old), map[string]int64{}
	require.Regexp(t, `: 2\(\d+\) r2, .* 5\(\d{4}\) local$`, before[upStopped])
	u.old.Stop()
	for topic := range before {
		physical[topic] = end(ctx, t, u.dst.Bootstrap(), topic)
	}
	u.today.Launch()
	e2e.Fleet{u.today}.WaitSpread(ctx, upMirroring, 1)
	require.Equal(t, before, u.look(ctx, u.today))

	// Each topic gets one more record. Anything that was mirrored again would lie in front of it.
	put(ctx, t, u.src.Bootstrap(), upMirroring, 5, "after the upgrade")
	put(ctx, t, u.src.Bootstrap(), upCompacted, 5, "after the upgrade")
	put(ctx, t, u.today.Bootstrap(), upStopped, 6, "after the upgrade")
	u.today.Verb(ctx, nil, "resume", "--topic", upPaused)
	for topic, was := range physical {
		if topic != upStopped {
			sameEverywhere(ctx, t, e2e.Fleet{u.today}, topic, 1)
		}
		require.Equal(t, was+1, end(ctx, t, u.dst.Bootstrap(), topic), "physical end of %s", topic)
	}
}

// sideBySide has both releases share a busy topic, and each take over from the other.
func (u *upgrade) sideBySide(ctx context.Context) {
	t, both := u.t, e2e.Fleet{u.old, u.today}
	u.old.Launch()
	require.NoError(t, content.CreateTopic(ctx, u.src.Bootstrap(), upBusy, upBusyPartitions, nil))
	traffic := e2e.StartTraffic(t, u.src, upBusy, upBusyPartitions)
	both.WaitSpread(ctx, upBusy, upBusyPartitions)
	for i, leaves := range both {
		ends := both[1-i].WatchEnds(upBusy)
		ends.WaitCopied(ctx, time.Now())
		leaves.Stop()
		ends.WaitCopied(ctx, time.Now())
		leaves.Launch()
		both.WaitSpread(ctx, upBusy, upBusyPartitions)
	}
	// Each release obeys the other's commands.
	u.today.Verb(ctx, nil, "pause", "--topic", upBusy)
	u.old.WaitState(ctx, upBusy, upBusyPartitions, "PAUSED")
	u.old.Verb(ctx, nil, "resume", "--topic", upBusy)
	traffic.Stop(t)
	sameEverywhere(ctx, t, both, upBusy, upBusyPartitions)
	require.NotContains(t, u.old.Log(), "newer format")

	if u.release == e2e.Release01 { // it would go on serving a detached topic
		said, code := u.today.CLI(ctx, "detach", "--topic", upStopped)
		require.Equal(t, 1, code)
		require.Contains(t, said, `instance "old" runs another release`)
	}

	// A failover in the middle of an upgrade reaches the old instance's partitions too.
	u.today.Verb(ctx, nil, "stop", "--topic", upBusy, "--timeout", "3m")
	for _, l := range both {
		l.WaitState(ctx, upBusy, upBusyPartitions, "STOPPED")
		for p := range int32(upBusyPartitions) {
			got, err := oracle.Dump(ctx, l.Bootstrap(), upBusy, p, oracle.ReadCommitted)
			require.NoError(t, err)
			require.Empty(t, oracle.Diff(l.SourceRecs(ctx, upBusy, p), got), "partition %d at %s", p, l.ID())
		}
	}
}

// stopUnderATransaction makes a failover that only record format 5 can describe, and returns what the topic shows then.
func (u *upgrade) stopUnderATransaction(ctx context.Context) string {
	t := u.t
	u.old.Stop()
	e2e.Fleet{u.today}.WaitSpread(ctx, upMirroring, 1)
	_, _, abort, err := content.HangTransaction(ctx, u.src.Bootstrap(), upMirroring, 0, "upgrade-open")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, abort(context.WithoutCancel(ctx))) })
	stop(ctx, t, u.today, upMirroring)
	return log(ctx, t, u.today.Bootstrap(), upMirroring)
}

// oldOpensTodaysStop goes back to a release that knows today's formats.
func (u *upgrade) oldOpensTodaysStop(ctx context.Context) {
	want := u.stopUnderATransaction(ctx)
	u.old.Verb(ctx, nil, "diverged", "list") // the manual's check before going back
	u.today.Stop()
	u.old.Launch()
	u.old.WaitState(ctx, upMirroring, 1, "STOPPED")
	require.Equal(u.t, want, log(ctx, u.t, u.old.Bootstrap(), upMirroring))
	put(ctx, u.t, u.src.Bootstrap(), upCompacted, 6, "other topics go on")
	sameEverywhere(ctx, u.t, e2e.Fleet{u.old}, upCompacted, 1)
	require.NotContains(u.t, u.old.Log(), "newer format")

	// The old owner takes a span without a ledger entry of its own for complete, also after elections.
	require.NoError(u.t, content.BumpEpoch(ctx, u.dst, upMirroring))
	at := end(ctx, u.t, u.old.Bootstrap(), upMirroring)
	put(ctx, u.t, u.old.Bootstrap(), upMirroring, at, "after an election")
	require.NotContains(u.t, u.old.Log(), "the destination lost records")
	u.old.Stop()
	u.today.Launch()
}

// oldRefusesCompactedStop stops a topic whose cleaner would mislead the old release.
func (u *upgrade) oldRefusesCompactedStop(ctx context.Context) {
	stop(ctx, u.t, u.today, upCompacted)
	u.old.Launch()
	said, _ := u.old.CLI(ctx, "describe", "--topic", upCompacted, "--json")
	require.Contains(u.t, said, "written in a newer format")
	u.old.Stop()
}

// oldOpensCompactedStop has a release that knows record format 6 serve what today's code has written in it.
func (u *upgrade) oldOpensCompactedStop(ctx context.Context) {
	t := u.t
	stop(ctx, t, u.today, upCompacted)
	want := log(ctx, t, u.today.Bootstrap(), upCompacted)
	u.old.Launch()
	u.old.WaitState(ctx, upCompacted, 1, "STOPPED")
	require.Equal(t, want, log(ctx, t, u.old.Bootstrap(), upCompacted))
	require.NotContains(t, u.old.Log(), "newer format")
	u.old.Stop()
}

// ledgerMoves renames the ledger under a running instance. The old release then makes no ledger of its own.
func (u *upgrade) ledgerMoves(ctx context.Context) {
	t := u.t
	said, _ := u.today.CLI(ctx, "check", "--json")
	require.Contains(t, said, "lockstep ledger move")
	want := log(ctx, t, u.today.Bootstrap(), upStopped)
	u.today.Verb(ctx, nil, "ledger", "move")
	until(ctx, t, "the instance has the new ledger", func() bool {
		_, err := oracle.VisibleEnd(ctx, u.today.Bootstrap(), upStopped, 0)
		return err == nil
	})
	require.Equal(t, want, log(ctx, t, u.today.Bootstrap(), upStopped))
	put(ctx, t, u.src.Bootstrap(), upPaused, 6, "after the move")
	sameEverywhere(ctx, t, e2e.Fleet{u.today}, upPaused, 1)
	require.NotRegexp(t, "ledger was lost|topic is gone|new destination", u.today.Log())
	said, _ = u.today.CLI(ctx, "check", "--json")
	require.NotContains(t, said, "lockstep ledger move")

	_, code := u.old.CLI(ctx, "serve")
	require.Equal(t, 1, code)
	known, err := adminAt(t, u.dst.Bootstrap()).ListTopics(ctx, ledger.FormerTopic)
	require.NoError(t, err)
	require.Len(t, known[ledger.FormerTopic].Partitions, 1)
}

// oldStopsStillServe fails one of the old release's stops back. It rebuilds another after the loss of some topics, and detaches it.
func (u *upgrade) oldStopsStillServe(ctx context.Context, lost ...string) {
	t := u.t
	put(ctx, t, u.src.Bootstrap(), upBack, 5, "on the source")
	u.today.Verb(ctx, nil, "start", "--topic", upBack)
	sameEverywhere(ctx, t, e2e.Fleet{u.today}, upBack, 1)

	want := log(ctx, t, u.today.Bootstrap(), upLeft)
	u.today.Stop()
	deleted, err := adminAt(t, u.dst.Bootstrap()).DeleteTopics(ctx, lost...)
	require.NoError(t, errors.Join(err, deleted.Error()))
	u.today.Verb(ctx, nil, "ledger", "rebuild", "--topic", upLeft)
	u.today.Launch()
	require.Equal(t, want, log(ctx, t, u.today.Bootstrap(), upLeft))

	u.today.Verb(ctx, nil, "detach", "--topic", upLeft, "--rewrite")
	var values []string
	for _, r := range recordsAt(ctx, t, u.dst.Bootstrap(), upLeft) {
		values = append(values, string(r.Value))
	}
	require.Equal(t, []string{"r2", "r3", "r4", "local"}, values)
}

func (u *upgrade) oldRefusesNewerFormat(ctx context.Context) {
	t, want := u.t, u.stopUnderATransaction(ctx)
	_, code := u.old.CLI(ctx, "diverged", "list")
	require.Equal(t, 1, code, "the manual's check before going back")
	u.today.Stop()

	u.old.Launch()
	put(ctx, t, u.src.Bootstrap(), upCompacted, 6, "other topics go on")
	sameEverywhere(ctx, t, e2e.Fleet{u.old}, upCompacted, 1)
	said, _ := u.old.CLI(ctx, "describe", "--topic", upMirroring, "--json")
	require.Contains(t, said, "written in a newer format; run the same version of lockstep everywhere")
	conn, _, err := oracle.DialLeader(ctx, u.old.Bootstrap(), upMirroring, 0)
	require.NoError(t, err)
	defer conn.Close()
	answer, err := oracle.Fetch(ctx, conn, upMirroring, 0, 2, oracle.ReadUncommitted)
	require.ErrorContains(t, err, "NOT_LEADER")
	require.Empty(t, answer.RecordBatches)
	u.old.Stop()

	u.today.Launch()
	u.today.WaitState(ctx, upMirroring, 1, "STOPPED")
	require.Equal(t, want, log(ctx, t, u.today.Bootstrap(), upMirroring), "the old release left the record alone")
}
