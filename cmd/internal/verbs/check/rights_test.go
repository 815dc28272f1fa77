package check

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// AU-03: each right without which nothing is mirrored is looked for, and named
// with the ACL to add; so is what keeps the ledger from being made.
func TestLedgerRights(t *testing.T) {
	for name, tc := range map[string]struct {
		key    kmsg.Key
		answer func(kmsg.Request) kmsg.Response // nil: as it is
		level  Level
		what   string
		text   string
	}{
		"group": {kmsg.Heartbeat, func(q kmsg.Request) kmsg.Response {
			r := q.ResponseKind().(*kmsg.HeartbeatResponse)
			r.ErrorCode = kerr.GroupAuthorizationFailed.Code
			return r
		}, Fail, "rights", "Read and Describe on the group __lockstep"},
		"transactions": {kmsg.EndTxn, func(q kmsg.Request) kmsg.Response {
			r := q.ResponseKind().(*kmsg.EndTxnResponse)
			r.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
			return r
		}, Fail, "rights", `transactional ids with the prefix "lockstep-ledger-"`},
		"topic": {
			kmsg.CreateTopics, creation(kerr.TopicAuthorizationFailed.Code), Fail, "rights",
			"Create, Describe, DescribeConfigs, Read and Write on the topic __lockstep_ledger",
		},
		"replicas": {
			kmsg.CreateTopics, creation(kerr.InvalidReplicationFactor.Code), Fail, "ledger", "set destination.ledger_replication_factor",
		},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			src, dst := cluster(t, "S"), cluster(t, "D")
			create(t, src, "orders", 1)
			dst.ControlKey(int16(tc.key), func(q kmsg.Request) (kmsg.Response, error, bool) {
				dst.KeepControl()
				resp := tc.answer(q)
				return resp, nil, resp != nil
			})
			find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), tc.level, "destination", tc.what, tc.text)
		})
	}
	bubble.Sub(t, "the former name", func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		create(t, src, "orders", 1)
		require.NoError(t, dst.CreateTopic(ledger.FormerTopic, ledger.Partitions, map[string]string{"cleanup.policy": "compact"}))
		dst.ControlKey(int16(kmsg.CreateTopics), func(q kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			resp := creation(kerr.TopicAuthorizationFailed.Code)(q)
			return resp, nil, resp != nil
		})
		found := Run(t.Context(), parse(t, src, dst, "19100-19149"))
		find(t, found, Warn, "destination", "ledger's name", "run `lockstep ledger move` before you upgrade")
		find(t, found, Warn, "destination", "rights", "on the topic __lockstep_stops")
	})
	bubble.Sub(t, "the topic that holds the former name", func(t *bubble.T) {
		for versions, warns := range map[*kversion.Versions]bool{kversion.V4_3_0(): false, kversion.V4_4_0(): true} {
			src, dst := cluster(t, "S"), cluster(t, "D", kfake.MaxVersions(versions))
			create(t, src, "orders", 1)
			create(t, dst, ledger.FormerTopic, 1)
			create(t, dst, ledger.Topic, ledger.Partitions)
			found := Run(t.Context(), parse(t, src, dst, "19100-19149"))
			require.Equal(t, warns, slices.ContainsFunc(found, func(f Finding) bool {
				return f.Level == Warn && strings.Contains(f.Detail, "delete that topic just before you upgrade")
			}), found)
		}
	})
	bubble.Sub(t, "one broker", func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D", kfake.NumBrokers(1))
		create(t, src, "orders", 1)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Warn, "destination", "ledger", "will be created with 1 of 3 replicas")
		create(t, dst, ledger.Topic, ledger.Partitions)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Warn, "destination", "ledger", "has 1 of 3 replicas")
	})
}

// creation refuses trials of the ledger's topic.
func creation(code int16) func(kmsg.Request) kmsg.Response {
	return func(q kmsg.Request) kmsg.Response {
		req := q.(*kmsg.CreateTopicsRequest)
		if !req.ValidateOnly || !ledger.IsLedgerTopic(req.Topics[0].Topic) {
			return nil
		}
		r := q.ResponseKind().(*kmsg.CreateTopicsResponse)
		rt := kmsg.NewCreateTopicsResponseTopic()
		rt.Topic, rt.ErrorCode = req.Topics[0].Topic, code
		r.Topics = append(r.Topics, rt)
		return r
	}
}
