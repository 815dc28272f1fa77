//go:build stories

package statuspage_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
)

// siteNet reaches the other site's broker through a link.
type siteNet struct {
	network.OS
	far  string
	link *relay.Relay
}

func (n siteNet) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if addr == n.far {
		return n.link.Socket(ctx, kind, addr)
	}
	return n.OS.DialContext(ctx, kind, addr)
}

type instance struct{ front, admin string }

// twoSites starts the clusters primary and standby, with an instance next to each. keys are added to the mirror.
func twoSites(
	t *testing.T,
	keys string,
	prepare ...func(primaryBroker string, link *relay.Relay),
) (primary, standby instance, link *relay.Relay) {
	brokers := twoBrokers(t)
	link = &relay.Relay{}
	t.Cleanup(link.Close)
	for _, p := range prepare {
		p(brokers[0], link)
	}
	start := func(site, far string) instance {
		return startNamed(t, siteNet{far: far, link: link}, named{
			brokers:    brokers,
			site:       site,
			mirrorKeys: keys,
			mayWait:    len(prepare) > 0,
		})
	}
	return start("primary", brokers[1]), start("standby", brokers[0]), link
}

func twoBrokers(t *testing.T) [2]string {
	return [2]string{
		fakekafka.WithoutAuthorizer(fakekafka.Start(t, kfake.NumBrokers(1), kfake.ClusterID("a"), kfake.SeedTopics(3, "orders"))).ListenAddrs()[0],
		fakekafka.WithoutAuthorizer(fakekafka.Start(t, kfake.NumBrokers(1), kfake.ClusterID("b"))).ListenAddrs()[0],
	}
}

// named describes an instance whose file has the key clusters.
type named struct {
	brokers          [2]string
	site, mirrorKeys string
	topicKeys        string
	readOnly         bool
	mayWait          bool // it may not get ready yet
}

func startNamed(t *testing.T, on network.Net, n named) instance {
	ports, err := testkafka.ReservePorts(4)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	c, err := config.Parse(fmt.Appendf(nil, `
listeners: [{address: %q, broker_ports: "%d-%d"}]
clusters: [{name: primary, bootstrap: [%q], read_only: %[9]t}, {name: standby, bootstrap: [%[5]q]}]
mirrors: [{name: dc1, topics: {include: ['orders.*']%[10]s}, metadata_refresh: 1s, retry_backoff_max: 1s%[8]s}]
admin: {address: %[6]q}
instance: {site: %[7]s, id: %[7]s-1}
limits: {drain_timeout: 100ms}
`, ports.Addr(0), ports.First+2, ports.First+3, n.brokers[0], n.brokers[1], ports.Addr(1), n.site, n.mirrorKeys, n.readOnly, n.topicKeys))
	require.NoError(t, err)
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() {
		done <- app.Run(network.With(t.Context(), on), c, app.Options{LogTo: io.Discard, Ready: ready})
	}()
	up := ready
	if n.mayWait {
		up = make(chan struct{})
		await.Poll{Every: 20 * time.Millisecond, Limit: time.Minute}.Until(t.Context(), t, "the page", func() bool {
			conn, err := network.OS{}.DialContext(t.Context(), "tcp", ports.Addr(1))
			return err == nil && conn.Close() == nil
		})
		close(up)
	}
	select {
	case <-up:
	case err := <-done:
		t.Fatal(err)
	}
	t.Cleanup(func() { require.NoError(t, <-done) })
	return instance{ports.Addr(0), ports.Addr(1)}
}

func (i instance) write(t *testing.T, n int) {
	cl := fakekafka.ClientAt(t, []string{i.front}, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	defer cl.Close()
	for range n {
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
	}
}

// actByName is act for a dialog that must show a command, and speak only of the clusters' names.
func (o operator) actByName(button, preview, command string) (result string) {
	o.t.Helper()
	o.Click(button)
	o.Shows("dialog code", "^lockstep "+command+"$")
	o.Shows("dialog", preview)
	o.saysNoRole()
	if o.Eval("document.querySelectorAll('[data-confirm]').length") == "1" {
		o.Click("[data-confirm]")
		result = o.Shows("dialog .effects", "Done|Not switched|Failed")
		o.saysNoRole()
	}
	o.Click("[data-close]")
	return result
}

// saysNoRole looks at what the page words itself.
func (o operator) saysNoRole() {
	o.t.Helper()
	lines := func(word, selector string) []string {
		text := o.Eval(fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.innerText).join('\n')`, selector))
		return regexp.MustCompile(`(?i).*\b(`+word+`)\b.*`).FindAllString(text, -1)
	}
	assert.Empty(o.t, lines("source|destination", ".flow, .bar, th, button, .gates b, #announce, dialog .effects"))
	assert.Empty(o.t, lines("here", ".flow, th, button"))
}

func TestTwoSitesAreShownByName(t *testing.T) {
	const (
		metrics = `fetch('metrics').then(r => r.text())`
		buttons = ".mirror [data-action]"
		roles   = ".flow [data-cluster] :is(.role, strong, .badge)"
	)
	o := operator{testbrowser.Start(t), t}
	primary, standby, link := twoSites(t, "")
	primary.write(t, 5)
	o.Open("http://" + standby.admin)
	o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
	o.Shows(".clients", `^The clients are on primary\.$`)
	o.Shows(roles, "^Has the clients\nprimary\nHolds the copy\nstandby$")
	o.Shows(buttons, "^Pause…\nSwitch to standby…$")
	o.Click("[data-tab=Groups]")
	o.Shows("th", "Lag on standby")
	o.Click("[data-tab=Topics]")
	o.saysNoRole()
	o.PictureDownTo(o.pictureFile("two-sites"), ".flow")

	link.SetDown(true)
	primary.write(t, 2)
	o.Shows(buttons, "Fail over to standby…$")
	o.Shows(".mirror .bar .badge", "^Cluster primary unreachable$")
	require.Contains(t, o.actByName("#verdict [data-action=lost]", "Clients move to cluster standby", "switch --to standby --lost"),
		"Done: the clients are on standby")
	o.Shows(roles, "^Has no clients\nprimary\nCan’t be read\nHas the clients\nstandby$")
	o.Await(metrics, `lockstep_cluster_readable{cluster="primary"} 0`)
	o.Shows(buttons, "^$")
	o.Shows("#events", "Clients were failed over to cluster standby.*Cluster primary became unreachable")
	o.Shows(".mirror h3", "can't read the ledger of cluster primary")
	o.Shows(".verdict.warn h1, .advice", "^Failed over to standby: .*\nNext: Bring primary back")
	o.saysNoRole()

	// The other site's operator takes the standby for lost.
	api, err := admin.NewClient(network.OS{}, primary.admin, "")
	require.NoError(t, err)
	require.NoError(t, api.Post(t.Context(), switchover.PathSwitch,
		switchover.Request{To: "primary", SourceLost: true}, new(switchover.Report)))
	link.SetDown(false)
	o.Shows("#verdict h1", "^Both clusters take writes")
	o.Shows(roles, "^Takes writes\nprimary\nIn use since .*\nTakes writes\nstandby\nIn use since .*$")
	o.Shows(buttons, "^Keep the clients on primary…\nKeep the clients on standby…$")
	o.saysNoRole()
	o.PictureDownTo(o.pictureFile("disputed"), ".flow")
	require.Contains(t, o.actByName("[data-action=keep][data-to=standby]",
		"What only cluster primary has.*failback --all. then hides them", "switch --to standby --lost"), "Done")

	o.Shows(roles, "^Has no clients\nprimary\nWaits for a failback\nHas the clients\nstandby$")
	o.Await(metrics, `lockstep_mirror_late_records{mirror="dc1",partition="0",topic="orders"} 2\n`)
	o.Shows(buttons, "^Bring primary in step…$")
	require.Contains(t, o.actByName("[data-action=start]", "Hide 2 offsets on primary", "failback --mirror dc1 --all"), "Done")
	o.Shows(".verdict.good h1", "^Moved to standby: a failover now loses")
	o.Shows(".flow.back [data-cluster] .role", "^Holds the copy\nHas the clients$")

	// On a busy machine a gate may close for a moment, or the switch is given up. An operator would try again.
	for result, tries := "", 0; !strings.Contains(result, "Done: the clients are on primary"); tries++ {
		require.Less(t, tries, 10, result)
		result = o.actByName("[data-action=switch][data-to=primary]", "go on at cluster primary.*Ready to switch", "switch --to primary")
	}
	o.Shows(roles, "^Has the clients\nprimary\nHolds the copy\nstandby$")
	o.Shows("#verdict h1", "^Ready to fail over")
}

func TestProtectedTopicsAreNamed(t *testing.T) {
	const line, badge = "[data-kind=zero-loss]", "[data-topic=orders] + .badge"
	o := operator{testbrowser.Start(t), t}
	primary, _, link := twoSites(t, ", zero_loss: {topics: [orders]}")
	o.Open("http://" + primary.admin)
	o.Shows(line, `^Zero loss: 1 topic protected now \(orders\)\.$`)
	o.Shows(badge, "^Protected$")

	link.SetDown(true)
	o.Shows(".trouble[data-kind=held] code", "lockstep lift")
	api, err := admin.NewClient(network.OS{}, primary.admin, "")
	require.NoError(t, err)
	require.NoError(t, api.Post(t.Context(), enforcer.PathLift, enforcer.LiftRequest{}, new(enforcer.LiftReport)))
	o.Shows(line, `^Zero loss: no topic is protected now\.$`)
	o.Shows(badge, "^Not protected$")

	link.SetDown(false)
	o.Shows(badge, "^Protected$")
}

func TestADeletedTopicThatCanBeRecoveredIsShown(t *testing.T) {
	o := operator{testbrowser.Start(t), t}
	only := startNamed(t, network.OS{}, named{brokers: twoBrokers(t), site: "standby", topicKeys: ", undo_for: 7d"})
	adm := kadm.NewClient(fakekafka.ClientAt(t, []string{only.front}))
	_, err := adm.CreateTopic(t.Context(), 1, 1, nil, "orders-old")
	require.NoError(t, err)
	o.Open("http://" + only.admin)
	o.Shows("#verdict h1", fmt.Sprintf(ready, 2))

	_, err = adm.DeleteTopic(t.Context(), "orders-old")
	require.NoError(t, err)
	o.Shows("[data-kind=hidden-topics]", "^The records of 1 deleted topic can be recovered: lockstep diverged list --deleted$")
	o.Shows("#verdict .good h1", fmt.Sprintf(ready, 1))
	o.Shows("#table [data-topic]", "^orders$")
}

func TestAReadOnlyClusterIsShownByName(t *testing.T) {
	o := operator{testbrowser.Start(t), t}
	only := startNamed(t, network.OS{}, named{brokers: twoBrokers(t), site: "standby", readOnly: true})
	only.write(t, 5)
	o.Open("http://" + only.admin)
	o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
	o.Shows(".flow .role", "^primary\nLockstep\nstandby$")
	for _, step := range []struct{ action, to string }{{"switch", "standby"}, {"back", "primary"}} {
		button := "[data-action=" + step.action + "]"
		// On a busy machine a gate may close for a moment, or the switch is given up. An operator would try again.
		for result, tries := "", 0; !strings.Contains(result, "Done: the clients are on "+step.to); tries++ {
			require.Less(t, tries, 10, result)
			o.Shows(button, "^Switch (back )?to "+step.to+"…$")
			o.picture("read-only-"+step.action, true)
			result = o.actByName(button, "go on at cluster "+step.to, "switch --to "+step.to)
		}
	}
}
