package secrets

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// may returns what a token is allowed to do.
func (r *rig) may(token string) string {
	if r.call(http.MethodGet, "/metrics", token) == http.StatusUnauthorized {
		require.Equal(r, http.StatusUnauthorized, r.call(http.MethodPost, "/v1/instances/forget", token))
		return "nothing"
	}
	if r.call(http.MethodPost, "/v1/instances/forget", token) == http.StatusForbidden {
		return "look"
	}
	return "act"
}

func adminTokens(t *testing.T, _ []time.Duration) {
	run(t, func(r *rig) {
		r.write("act", "a1")
		r.write("look", "l1")
		r.adminKeys = ", token_file: @/act, read_token_file: @/look"
		r.start()
		allows := func(want map[string]string) {
			r.Helper()
			want[""] = "nothing"
			for token, right := range want {
				require.Equal(r, right, r.may(token), "the token %q", token)
			}
		}
		allows(map[string]string{"a1": "act", "l1": "look"})

		r.write("act", "a2")
		r.write("look", "l2")
		allows(map[string]string{"a1": "nothing", "l1": "nothing", "a2": "act", "l2": "look"})

		r.write("act")
		allows(map[string]string{"a2": "nothing", "l2": "look"})
		r.reports("act is empty", "--token-file @/look")

		r.remove("act")
		r.remove("look")
		allows(map[string]string{"a2": "nothing", "l2": "nothing"})

		r.write("act", "a3")
		allows(map[string]string{"a3": "act", "l2": "nothing"})
		r.reports("admin.read_token_file: no such file", "")
		r.copies()
	})
}

func peerToken(t *testing.T, _ []time.Duration) {
	run(t, func(r *rig) {
		const refusal, check = "a bearer token is needed", "switch --check --mirror dc1 --to destination"
		r.plan.Shape, r.plan.Instances[0] = world.WithPeer, []string{"peer"}
		r.in = r.Install(r.plan)
		r.node = r.in.Sites[1].Nodes[0]
		require.NoError(r, r.in.Sites[0].Cluster.CreateTopic("t", 1, nil))
		r.write("theirs", "first")
		r.write("ours", "first")
		r.adminKeys = ", token_file: @/theirs"
		r.serve(r.in.Sites[0].Nodes[0], nil)
		r.adminKeys = ""
		r.serve(r.node, []string{"source_admin: {", "source_admin: {token_file: @/ours, "})
		r.producer = r.Client(r.Host, r.in.Sites[0].Cluster.Addr(0), kgo.DefaultProduceTopic("t"))
		r.copies()
		require.NotContains(r, r.lockstep(check), refusal)

		r.write("theirs", "second")
		require.Contains(r, r.lockstep(check), refusal)
		r.write("ours", "second")
		require.NotContains(r, r.lockstep(check), refusal)
	})
}
