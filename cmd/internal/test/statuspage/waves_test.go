//go:build stories

package statuspage_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// company returns the proposal for 30 teams of ten applications. Two teams have moved their last readers, and the applications
// that check orders all write to one topic.
func company(movedApp string) switchover.Proposal {
	e := &waves.Topology{Topics: map[string]string{"archive": "dc1", "audit": "dc1"}, Moved: map[string]bool{"first": true}}
	moved := map[string]bool{}
	e.MirrorOf = func(c clients.Client) string { return map[bool]string{true: "first", false: "dc1"}[moved[c.ID]] }
	use := func(id string, kind waves.Kind, topic string) {
		e.Uses = append(e.Uses, waves.Use{
			Client: clients.Client{Front: "dc1", ID: id, Host: "10.0.0.1"},
			Kind:   kind,
			Name:   topic,
			Last:   time.Now(),
		})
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
	return switchover.Proposal{
		Mirror:   "dc1",
		Watching: true,
		Since:    now.Add(-72 * time.Hour),
		At:       now,
		Plan:     e.Propose([]string{"dc1", "first"}, nil, nil),
	}
}

func TestTheGraphOf300Applications(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, true)
	admin, err := url.Parse(s.url)
	require.NoError(t, err)
	var proposal atomic.Pointer[switchover.Proposal]
	proposal.Store(new(company("shopA-board")))
	routes := http.NewServeMux()
	routes.Handle("/", httputil.NewSingleHostReverseProxy(admin))
	routes.HandleFunc(switchover.PathWaves, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(switchover.Proposals{Mirrors: []switchover.Proposal{*proposal.Load()}}) // the browser may have gone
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
	o.pictureFile("waves")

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
	require.Contains(t, o.actByName(button, "Ready to switch: yes", "switch --to standby --mirror europe"),
		"Done: the clients are on standby")
	o.Shows(".clients", `^The clients of europe are on standby, and the others on primary\.$`)
	o.Shows(".move td:nth-child(-n+4)", `^europe\nstandby\n[\d.]+ s\nYes, back\ndc1 \(the rest\)\nprimary\n[\d.]+ s\n`)
	o.Shows("#table tbody td:is(:first-child, :nth-child(2), :last-child)", "^orders\nMIRRORING\ndc1\norders-eu\nMIRRORING\neurope$")
	o.Shows(".mirror h2, .flow [data-cluster] .role", "^The rest of dc1\nHas the clients\nHolds the copy$")
	o.Click("[data-line=europe]")
	o.Shows(".mirror h2, .flow [data-cluster] .role", "^Wave europe\nHolds the copy\nHas the clients$")
	o.Shows(button, "^Switch to primary…$")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 2))
	o.saysNoRole()
}

func (o operator) height() int {
	pixels, err := strconv.Atoi(o.Eval("document.documentElement.scrollHeight"))
	require.NoError(o.t, err)
	o.t.Logf("the page is %d pixels long", pixels)
	return pixels
}

func TestEachWaveHasOneLine(t *testing.T) {
	o := operator{testbrowser.Start(t), t}
	s := newSite(t, 3, true, "{name: reports, clients: {ids: [reports]}}",
		"{name: billing, clients: {ids: [billing]}, topics: [shop00.payments]}",
		"{name: shop, clients: {ids: [shop]}, topics: [shop00.orders]}")
	client := func(id string, opts ...kgo.Opt) *kgo.Client {
		return fakekafka.ClientAt(t, []string{s.proxy}, append(opts, kgo.ClientID(id), kgo.DisableIdempotentWrite())...)
	}
	write := func(c *kgo.Client, topic string) error {
		return c.ProduceSync(t.Context(), &kgo.Record{Topic: topic}).FirstErr()
	}
	o.Desktop()
	o.Open(s.url)
	o.signIn("act")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 3))
	o.Shows("#waves h2", "^Proposed waves$") // the fronts watch from now on
	client("reports", kgo.ConsumeTopics("shop00.payments"))
	client("archive", kgo.ConsumeTopics("shop00.orders"))
	require.NoError(t, write(client("billing", kgo.ConsumeTopics("shop00.orders")), "shop00.payments"))
	require.NoError(t, write(client("shop"), "shop00.orders"))
	for _, wave := range []string{"reports", "billing"} {
		// On a busy machine a gate may close for a moment, or the switch is given up. An operator would try again.
		for result, tries := "", 0; !strings.Contains(result, "Done"); tries++ {
			require.Less(t, tries, 10, result)
			o.Click("[data-action=switch][data-mirror=" + wave + "]")
			result = o.Shows("dialog", "Ready to switch")
			if strings.Contains(result, "Ready to switch: yes") {
				o.Click("[data-confirm]")
				result = o.Shows("dialog", "Done|Not switched")
			}
			o.Click("[data-close]")
		}
	}
	require.ErrorIs(t, write(client("nightly-job"), "shop00.payments"), kerr.PolicyViolation)
	o.Shows(".move .progress", "^2 of 3 waves have moved$")
	o.Shows(".move td:nth-child(-n+3)",
		`^reports\ndestination\nno topics\nbilling\ndestination\nnot copied\nshop\nsource\n[\d.]+ s\ndc1 \(the rest\)\nsource\n[\d.]+ s$`)
	o.Shows("[data-name=shop] .could", `^Noclient "archive" .* reads topic shop00.orders`)
	o.Shows("[data-name=dc1] .refused", `^nightly-job .*UTC, topic "shop00.payments"$`)
	o.Shows("#graphs .chosen", "^2 of 4 applications")
	require.Less(t, o.height(), 2000)
	o.picture("waves", true)

	require.Error(t, write(client("<b>odd</b>"), "shop00.payments"))
	o.Shows("[data-name=dc1] .refused b", "^<b>odd</b>\nnightly-job$")
	o.Click("[data-line=reports]")
	o.Shows(".mirror .bar", "^Wave reportshas no topics$")
	o.Phone()
	o.pictureFile("waves")

	s.source.Close()
	o.Shows("#verdict h1", "^Source unreachable")
	o.Shows(".could .badge", "^((No|Not known)\n?){4}$")
}

func TestThirtyWavesFitTwoScreens(t *testing.T) {
	var all []string
	for i := range 30 {
		all = append(all, fmt.Sprintf("{name: team%02d, clients: {ids: [team%02[1]d]}, topics: [%s]}",
			i, map[int]string{0: "shop00.orders", 1: "shop00.payments"}[i]))
	}
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 3, true, all...)
	o.Desktop()
	o.Open(s.url)
	o.signIn("act")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 3))
	o.Shows(".move .could .badge", "^((Yes|No)\n?){31}$")
	o.ShowsFirst(".move .progress", "^0 of 30 waves have moved$")
	o.Await("document.querySelector('.move').getBoundingClientRect().bottom + scrollY < 2 * innerHeight", "^true$")
	require.Less(t, o.height(), 2800)
	o.Picture(filepath.Join(t.ArtifactDir(), "thirty.png"), true)
}
