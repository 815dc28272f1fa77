package cli

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func (s *site) startWithOneTopic() {
	s.src.create("t-one", 3)
	s.start()
	s.ready(1)
}

func TestVerdictNamesABrokenFile(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.startWithOneTopic()
		status := "status --check --admin " + siteAdmin // the command line can't read the file either
		s.save("metadata_refresh", "metadata_refersh")
		out := s.comesTo(status, exitNotNow, `^Not ready to fail over: 1 instance with a broken configuration;.*\(one\).*metadata_refersh`)
		s.says(s.advice(out, "Cause"), exitFailed, "metadata_refersh")
		s.save("admin: {", "admin: {token_file: "+s.path+".none, ")
		s.comesTo(status, exitNotNow, `^Not ready to fail over: 1 instance with a broken configuration;.*admin.token_file: no such file`)
		s.save("id: one", "id: two")
		s.comesTo(status, 0, `^Ready to fail over: [^\n]*; see 1 warning\n.*! 1 instance in need of a restart.*instance.id`)
		s.save()
		s.ready(1)
	})
}

func (c *side) setLedgerPolicy(policy string) {
	_, err := c.adm.AlterTopicConfigs(c.t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: &policy}}, ledger.Topic)
	require.NoError(c.t, err)
	require.Equal(c.t, policy, c.ledgerPolicy())
}

func (c *side) ledgerPolicy() string { return *c.TopicInfo(ledger.Topic).Configs["cleanup.policy"] }

func TestLedgerPolicyIsSetBack(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.startWithOneTopic()
		s.end()
		s.dst.setLedgerPolicy("delete")
		s.start()
		require.Equal(t, "compact", s.dst.ledgerPolicy())
		s.comesTo("status --check", 0, `see 1 warning\n.*somebody set cleanup.policy=delete.*has set that back`)

		s.end()
		s.dst.setLedgerPolicy("delete")
		var denied atomic.Bool
		denied.Store(true)
		s.dst.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(r kmsg.Request) (kmsg.Response, error, bool) {
			s.dst.KeepControl()
			resp := r.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
			resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
				{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: ledger.Topic, ErrorCode: kerr.TopicAuthorizationFailed.Code},
			}
			return resp, nil, denied.Load()
		})
		s.start()
		s.comesTo("status --check", exitNotNow,
			`^Not ready to fail over: ledger may lose entries;.*--alter --add-config cleanup.policy=compact\n`)
		denied.Store(false)
		s.comesTo("status --check", 0, "has set that back")
		require.Equal(t, "compact", s.dst.ledgerPolicy())
	})
}

func TestALedgerThatLostEntriesIsNotServed(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.startWithOneTopic()
		s.end()
		s.dst.setLedgerPolicy("delete")
		var first kadm.Offsets
		first.AddOffset(ledger.Topic, ledger.PartitionOf("t-one", 0), 1, -1)
		deleted, err := s.dst.adm.DeleteRecords(t.Context(), first)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		c, err := config.Load(s.path)
		require.NoError(t, err)
		require.ErrorContains(t, app.Run(t.Context(), c, app.Options{LogTo: t.Output()}), "already deleted entries")
		require.Equal(t, "delete", s.dst.ledgerPolicy(), "the next start must refuse too")
	})
}

func TestVerdictNamesAWriterPastTheProxy(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-idle", 3)
		s.start()
		s.ready(1)
		s.dst.write("t-idle", 0, 2)
		out := s.comesTo("status --check", exitNotNow, `^Not ready to fail over: 1 partition written to past the proxy;.*\(t-idle-0\)`)
		s.says(s.advice(out, "Cause"), 0, `t-idle .* 2 │ past the proxy`)

		s.end()
		s.dst.write("t-idle", 0, 1)
		s.start()
		s.comesTo("status --check", exitNotNow, `^Not ready to fail over: 1 partition written to past the proxy;`)
	})
}

func TestVerdictNamesAMisspeltInclude(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.startWithOneTopic()
		s.src.create("payments-eu", 3)
		s.save(`"t-.*"`, `"t-.*", "paymnets-.*"`)
		out := s.comesTo("status --check", exitNotNow,
			`^Not ready to fail over: 1 expression of topics.include that may be misspelt;.*topic payments-eu is not mirrored`)
		require.Contains(t, s.advice(out, "Cause"), "check")
		checked, _ := s.run("check --json")
		require.Contains(t, checked, `\"paymnets-.*\" of topics.include matches no topic`)
		s.save(`"t-.*"`, `"t-.*", "payments-.*", "refunds-.*"`)
		s.comesTo("status --check", 0, `of 2 topics;[^\n]*; see 1 warning\n.*"refunds-\.\*" matches no topic`)
		s.src.create("refunds-eu", 0)
		s.ready(3)
	})
}
