package timing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEachDurationLeavesRoomForThoseThatItRestsOn(t *testing.T) {
	const (
		clientsResend = 10 * time.Second // sarama's timeout, and what franz-go waits beyond a request's own
		fetchWait     = 500 * time.Millisecond
	)
	for why, pair := range map[string][2]time.Duration{
		"an idle ledger is read several times within a report's life":         {4 * fetchWait, ReportTTL},
		"the verdict turns before an instance refuses clients":                {ReportTTL, Lease},
		"a write that was passed on under a lease may land after that lease":  {Lease, LateWrite},
		"the verdict counts no record as stored before the spool has it":      {SpoolAfter, MaxUnspooledTime},
		"a front that starts again at once finds its cluster in use":          {2*InUseNoteInterval + Lease, RecentUseLimit},
		"a proof outlasts a restart that waits for the ledger":                {2*RestartFileRenewal + Lease, RestartFileTTL},
		"a front that restarts is registered before it counts as gone":        {2 * Lease, FrontRestartGrace},
		"a creation that was passed on under a claim lands before that ends":  {2 * LateWrite, TopicReservationTTL},
		"an idle ledger doesn't look unheard":                                 {2 * fetchWait, LedgerSilentAfter},
		"a lift counts as possible before the other site can go on by itself": {LedgerSilentAfter, AutoLiftAfter},
		"go_on comes before any write is refused":                             {AutoLiftAfter, RefuseWritesLag},
		"writes are refused before a client sends them again":                 {RefuseWritesLag, clientsResend},
		"an instance serves on through several failed renewals":               {4 * Lease, ServeUnheard},
		"an instance is forgotten only well after it has stopped serving":     {ServeUnheard + Lease, ForgetAfter},
		"a held answer comes before its client has given it up":               {HoldGrace, clientsResend},
	} {
		require.Less(t, pair[0], pair[1], why)
	}
}
