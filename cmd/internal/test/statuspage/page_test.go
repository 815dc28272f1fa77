//go:build stories

package statuspage_test

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
)

var update = flag.Bool("update", false, "write the pictures in docs/reference/status")

type operator struct {
	*testbrowser.Browser
	t *testing.T
}

func (o operator) signIn(token string) {
	o.Type("#token", token)
	o.Click("#login button")
}

func (o operator) picture(name string, whole bool) { o.Picture(o.pictureFile(name), whole) }

// pictureFile returns where a picture goes, once the page is fit for one.
func (o operator) pictureFile(name string) string {
	dir := o.t.TempDir()
	if *update {
		dir = "../../../../docs/reference/status"
	}
	require.Equal(o.t, "0", o.Eval("document.documentElement.scrollWidth - document.documentElement.clientWidth"),
		"%s scrolls sideways", name)
	return filepath.Join(dir, name+".png")
}

// act presses a button, reads the preview, confirms, and reads the result.
func (o operator) act(action, preview, result string) {
	o.t.Helper()
	o.Click("[data-action=" + action + "]")
	o.Shows("dialog", preview)
	o.Click("[data-confirm]")
	o.Shows("dialog", result)
	o.Click("[data-close]")
}

const ready = `^Ready to fail over: loses at most [\d.]+ s \(\d+ records?.*\) of %d topics?; groups go back at most [\d.]+ s$`

func TestAFailedDrillAndADeletedTopic(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 2, false)
	o.Open(s.url)
	o.signIn("look")
	s.storeDrill(t, ledger.DrillResult{ID: "1", Mirror: "dc1", At: time.Unix(1e9, 0), Text: "The stop <b>hung</b>."})
	o.Shows(".drill", "^Drill failed 2001-09-09 01:46:40.UTC: The stop <b>hung</b>.$")
	o.ShowsFirst(".trouble h3", "Last drill failed")
	o.Await(`fetch('metrics', {headers: {Authorization: 'Bearer look'}}).then(r => r.text())`,
		`(?s)drill_last_ok\S+ 0\n.*drill_last_timestamp_seconds\S+ 1e\+09`)
	o.Shows("#verdict .warn h1", fmt.Sprintf(strings.TrimSuffix(ready, "$")+"; see 1 warning$", 2))

	_, err := kadm.NewClient(s.client).DeleteTopic(t.Context(), s.topics[1])
	require.NoError(t, err)
	o.Shows("#verdict h1", fmt.Sprintf(strings.TrimSuffix(ready, "$")+"; see 2 warnings$", 1))
	o.Shows(".trouble[data-kind=topic_deleted] h3", "deleted")
}

func TestOnlyTheRightTokenActs(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, false)
	const pause = `fetch(%q + 'v1/commands', {method: 'POST', mode: %q, body: '{"verb": "pause", "all": true}',
		headers: {'Content-Type': 'application/json', Authorization: 'Bearer ' + %q}}).then(r => r.status, () => 'blocked')`
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><iframe src=%q onload="document.title = 'loaded'"></iframe>`, s.url)
	}))
	defer other.Close()
	o.Open(other.URL)
	o.Await("document.title", "loaded")
	require.NotContains(t, strings.Join(o.Requests, " "), "main.js", "the page must not run in another site's frame")
	require.Equal(t, "blocked", o.Eval(fmt.Sprintf(pause, s.url, "cors", "act")))

	o.Open(s.url)
	o.signIn("wrong")
	o.Shows("#refused", "know that token")
	require.NotContains(t, o.Eval("document.body.textContent"), "dc1")
	o.signIn("look")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
	o.Shows("#live", "read-only")
	require.Equal(t, "0", o.Eval("document.querySelectorAll('[data-action]').length"))
	require.Equal(t, "403", o.Eval(fmt.Sprintf(pause, s.url, "same-origin", "look")))

	o.Click("#logout")
	o.signIn("act")
	o.act("pause", "stops copying 25 partitions of 1 topic", "Done: 25 of 25")
	require.NoError(t, s.write(t.Context(), s.topics[0], 3, 12))
	o.Shows("#verdict h1",
		`^Not ready to fail over: 25 partitions PAUSED; a failover would lose at least 12 records, and at most the last [\d.]+ s of writes$`)
	o.Shows(".trouble code", "^lockstep resume --mirror dc1 --all$")
	o.picture("not-now", false)
	o.act("resume", "goes on copying 25 partitions", "Done: 25 of 25")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
	o.Shows("#events", "Resumed by the status page.*Paused by the status page")
}

func TestAFailbackAsksBeforeItCuts(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, false)
	require.NoError(t, s.write(t.Context(), s.topics[0], 3, 5))
	o.Open(s.url)
	o.signIn("act")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
	o.act("stop", "clients may then write here", "Done: 25 of 25")
	o.Shows("[data-action]", "^Fail back…$")
	o.Click("[data-action=start]")
	o.Shows("dialog", "A failback here hides nothing")

	// A client writes while the operator thinks.
	client, err := kgo.NewClient(kgo.SeedBrokers(s.proxy), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: s.topics[0], Partition: 3}, &kgo.Record{Topic: s.topics[0], Partition: 3}).FirstErr())
	o.Click("[data-confirm]")
	o.Shows("dialog", "(?s)hides 2 offsets that the source does not have.*shop00.orders-3: 2.*run this there:.*lockstep failover --mirror dc1 --all")
	o.Shows("[data-confirm]", "^Hide 2 offsets and fail back$")
	o.Shows("#verdict h1", "^Failed over")
	o.picture("failback", false)
	o.Click("[data-confirm]")
	o.Shows("dialog", "(?s)Done: 25 of 25.*has hidden 2 offsets")
}

func TestADeadSourceIsNotGreenAndEachButtonWorks(t *testing.T) {
	const actions = `[...document.querySelectorAll('.mirror [data-action]')].map(e => e.dataset.action).join()`
	for front, offered := range map[bool]string{true: "lost", false: "stop"} {
		t.Run(offered, func(t *testing.T) {
			o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, front)
			o.Open(s.url)
			o.signIn("act")
			o.Shows("#verdict h1", fmt.Sprintf(ready, 1))
			o.Shows("tbody .badge.good", "^MIRRORING$")
			o.Await(actions, map[bool]string{true: "^pause,switch$", false: "^pause,stop$"}[front])

			s.source.Close()
			o.Shows("tbody .badge.bad, tbody .note", "^MIRRORING\ncan't be read from the source$")
			o.Shows("#verdict .bad h1", "^Source unreachable")
			o.Await(actions, "^pause,"+offered+"$")
			o.act(offered, "Clients move|Mirroring ends", "Done")
			o.Shows("#verdict h1", "^Failed over")
			o.Await(actions, "^$") // there is no source to go back to
		})
	}
}

func TestSwitchAfterItsGates(t *testing.T) {
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 1, true)
	o.Open(s.url)
	o.signIn("act")
	o.Shows("figcaption strong", "^0 B/s")
	o.Shows(".values span", `^1 KB/s\n500 B/s\n0\n.* s\n.* s\n0$`)
	o.Shows("th", "Records behind")
	await.Poll{Every: 50 * time.Millisecond, Limit: time.Minute}.Eventually(t, "good news, which orders nothing", func() bool {
		return o.Eval("document.querySelectorAll('#verdict code').length") == "0" // a busy machine may show a trouble for a moment
	})
	o.Shows(".mirror summary", "checks passed$")
	const passed = "document.querySelector('.mirror .passed li').checkVisibility()"
	require.Equal(t, "false", o.Eval(passed))
	o.Click(".mirror summary")
	drawn := o.Shows("#live", ".")
	o.Await(fmt.Sprintf("document.querySelector('#live').textContent !== %q && %s", drawn, passed), "^true$") // an update leaves them open
	o.Click(".mirror summary")
	// On a busy machine a gate may close for a moment, or the switch is given up. An operator would try again.
	for result, tries := "", 0; !strings.Contains(result, "Done: the clients are switched"); tries++ {
		require.Less(t, tries, 10, result)
		o.Shows(".mirror h3, .mirror summary", `(?s)^Ready to switch: yes.*\n\d+ checks passed$`)
		o.picture("switch", true)
		o.Click("[data-action=switch]")
		result = o.Shows("dialog", "Clients wait while.*Ready to switch")
		if strings.Contains(result, "Ready to switch: yes") {
			o.Click("[data-confirm]")
			result = o.Shows("dialog", "Done|Not switched")
		}
		o.Click("[data-close]")
	}
	o.Shows("#verdict h1", "^Failed over: clients can write to 1 topic here$")
	o.Shows("#events", "Clients were switched to the destination")
	o.Shows("[data-action]", "^Switch back…$")
}
