package page_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/cutover"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// company returns the proposal for 30 teams of ten applications. Two teams have moved their last readers, and the applications
// that check orders all write to one topic.
func company(movedApp string) cutover.Proposal {
	e := &waves.Estate{Topics: map[string]string{"archive": "dc1", "audit": "dc1"}, Moved: map[string]bool{"first": true}}
	moved := map[string]bool{}
	e.MirrorOf = func(c waves.Client) string { return map[bool]string{true: "first", false: "dc1"}[moved[c.ID]] }
	use := func(id string, kind waves.Kind, topic string) {
		e.Uses = append(e.Uses, waves.Use{Client: waves.Client{Front: "dc1", ID: id, Host: "10.0.0.1"}, Kind: kind, Name: topic, Last: time.Now()})
		e.Topics[topic] = "dc1"
	}
	for i := range 30 {
		team := []string{"shop", "pay", "ship", "ads", "crm", "risk"}[i%6] + string(rune('A'+i/6))
		for _, app := range []string{"web", "mobile"} {
			use(team+"-"+app, waves.Writes, team+".raw")
		}
		for _, x := range [][3]string{{"check", "raw", "clean"}, {"enrich", "clean", "rich"}, {"sum", "rich", "totals"}} {
			use(team+"-"+x[0], waves.Reads, team+"."+x[1])
			use(team+"-"+x[0], waves.Writes, team+"."+x[2])
		}
		if i%3 == 0 {
			use(team+"-check", waves.Writes, "audit")
		}
		for _, x := range [][2]string{{"lake", "raw"}, {"search", "clean"}, {"alerts", "rich"}, {"board", "totals"}, {"export", "totals"}} {
			id := team + "-" + x[0]
			if i == 0 && x[0] == "board" {
				id = movedApp
			}
			moved[id] = i < 2 && x[1] == "totals"
			use(id, waves.Reads, team+"."+x[1])
		}
	}
	now := time.Now()
	return cutover.Proposal{Mirror: "dc1", Watching: true, Since: now.Add(-72 * time.Hour), At: now, Plan: e.Propose([]string{"dc1", "first"}, nil, nil)}
}

func TestTheGraphOf300Applications(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, true)
	admin, err := url.Parse(s.url)
	require.NoError(t, err)
	var proposal atomic.Pointer[cutover.Proposal]
	proposal.Store(new(company("shopA-board")))
	routes := http.NewServeMux()
	routes.Handle("/", httputil.NewSingleHostReverseProxy(admin))
	routes.HandleFunc(cutover.PathWaves, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(cutover.Proposals{Mirrors: []cutover.Proposal{*proposal.Load()}}) // the browser may have gone
	})
	page := httptest.NewServer(routes)
	defer page.Close()
	count := func(selector string, want int) {
		o.Await(fmt.Sprintf("document.querySelectorAll(%q).length", selector), fmt.Sprintf("^%d$", want))
	}

	o.Desktop()
	o.Open(page.URL)
	o.signIn("look")
	o.Shows("#graphs .chosen", "^4 of 300 applications of dc1 have moved")
	o.Shows(".why", "^10 applications move together. Without audit, the largest part would have 1.$")
	count(".graph > svg path", 0)
	o.picture("waves", true)

	o.Type("#wave-search", "payC.rich")
	count(".wave:not(.dim)", 1)
	o.Click(".wave:not(.dim)")
	o.Shows("#graphs .chosen", "It reads payC.clean. Its topics are read by payC-alerts, payC-sum.$")
	count(".graph > svg path", 3)
	o.Phone()
	o.pictureFile("waves")

	proposal.Store(new(company("<b>odd</b>")))
	o.Open(page.URL)
	o.Shows(".moved", "<b>odd</b>")
}

func TestAWaveIsSwitchedAndShownAtTwoSites(t *testing.T) {
	o := operator{testbrowser.Start(t), t}
	primary, standby, _ := twoSites(t, ", waves: [{name: europe, clients: {ids: [europe]}, topics: [orders-eu]}]")
	_, err := kadm.NewClient(fakekafka.ClientAt(t, []string{primary.front})).CreateTopic(t.Context(), 1, 1, nil, "orders-eu")
	require.NoError(t, err)
	primary.write(t, 5)
	o.Desktop()
	o.Open("http://" + standby.admin)
	o.Shows("#verdict h1", fmt.Sprintf(ready, 2))
	const button = "[data-mirror=europe][data-action=switch]"
	o.Shows(button, "^Switch to standby…$")
	require.Contains(t, o.actByName(button, "Ready to switch: yes", "switch --to standby --mirror europe"), "Done: the clients are on standby")
	o.Shows(".clients", `^The clients of europe are on standby, and the others on primary\.$`)
	o.Shows(".flow [data-cluster] .role", "^Has the clients\nHolds the copy\nHolds the copy\nHas the clients$")
	o.Shows(button, "^Switch to primary…$")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 2))
	o.saysNoRole()
}
