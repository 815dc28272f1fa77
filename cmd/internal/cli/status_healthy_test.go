package cli

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/control"
)

// The stories on real Kafka have to excuse what a busy machine causes. In virtual time there is no such excuse (CF-07).
func TestAHealthyMirrorWarnsOfNothing(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-first", 3)
		s.saveWithFront()
		s.start()
		s.ready(1)

		s.src.create("t-second", 3, "cleanup.policy", "compact")
		s.src.grow("t-first")
		s.src.write("t-first", 1, 5)
		_, err := s.src.adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.ms", Value: new("86400001")}}, "t-first")
		require.NoError(t, err)
		time.Sleep(40 * time.Second)
		s.ready(2)
		s.says("verify --caught-up", 0, "equal: 11 records of 3 partitions")

		s.end()
		s.start()
		s.ready(2)
		require.NotRegexp(t, "level=(WARN|ERROR)", s.logged())
	})
}

// The time is when the last Fetch that got a response was sent. That Fetch and the next may both have waited at the source.
func TestAFailoverSaysSinceWhenRecordsMayBeMissing(t *testing.T) {
	const fetchWait, roundTrips = 500 * time.Millisecond, 5 * time.Millisecond
	onSite(t, func(t *world.World, s *site) {
		s.save("metadata_refresh", "fetch_wait_max: "+fetchWait.String()+", metadata_refresh")
		s.startWithOneTopic()
		time.Sleep(10 * time.Second)
		s.says("pause --all", 0, "^Paused")
		written := time.Now()
		s.src.write("t-one", 0, 2)
		s.comesTo("describe", 0, "The lag is 2 offsets")
		time.Sleep(10 * time.Second)
		var r control.Result
		require.NoError(t, json.Unmarshal([]byte(s.says("failover --all --now --json", 0, "")), &r))
		require.WithinRange(t, r.Partitions[0].LastFailover.Heard, written.Add(-2*fetchWait-roundTrips), written)
	})
}
