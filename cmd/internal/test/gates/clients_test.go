package gates_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func (r *rig) gateNamed(name string) switchover.Gate {
	all := r.run()
	return all[slices.IndexFunc(all, func(g switchover.Gate) bool { return g.Name == name })]
}

func TestOnlyARegularCheckReusesTheConfigsOfTopics(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		require.Equal(t, switchover.OK, r.gateNamed(needs.GateSafety).Level)
		_, err := r.src.adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "min.insync.replicas", Value: new("2")}}, "orders")
		require.NoError(t, err)
		r.Periodic, r.offers.Destination.Durability.At = true, time.Now()
		require.Equal(t, switchover.OK, r.gateNamed(needs.GateSafety).Level)
		r.Periodic = false
		require.Contains(t, r.gateNamed(needs.GateSafety).Text, "min.insync.replicas")
	})
}

func TestASwitchWaitsOnlyForAnACLThatWillBeCopied(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		_, err := r.src.adm.CreateACLs(t.Context(),
			kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:app").AllowHosts("*").Operations(kadm.OpWrite))
		require.NoError(t, err)
		r.rows = []needs.Row{{
			Key:  needs.Key{Need: needs.Need{Kind: needs.Writes, Name: "orders", Login: needs.Login{Mechanism: "PLAIN", User: "app"}}},
			Open: true, Last: time.Now(), Clients: []needs.ExampleClient{{Client: clients.Client{ID: "shop"}, At: time.Now()}},
		}}
		for _, c := range []struct {
			planned         []string
			atOnce, passing bool
		}{{[]string{"the rule"}, true, true}, {[]string{"the rule"}, false, false}, {nil, true, false}} {
			r.acls.Add = c.planned
			r.Config.ACLs.Enabled = true
			r.Config.ACLs.WritesAtOnce = c.atOnce
			g := r.gateNamed(needs.GateRights)
			require.Equal(t, switchover.No, g.Level)
			require.Contains(t, g.Text, `client "shop"`)
			require.Equal(t, c.passing, g.Transient, g.Text)
		}
	})
}
