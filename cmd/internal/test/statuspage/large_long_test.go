//go:build long

//test:part scale

package statuspage_test

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
)

// An operator looks things up among 5,000 partitions, loses the source and fails over. The page follows without a reload.
func TestFailoverWith5000Partitions(t *testing.T) {
	const markup = `<img src=x onerror="document.title='broken'">`
	o, s := operator{testbrowser.Start(t), t}, newSite(t, 200, false)
	require.NoError(t, s.write(t.Context(), "shop17.payments", 7, 40))
	s.commit(t, "billing", "shop17.payments", 7, 31)
	s.commit(t, markup, "shop17.payments", 7, 5)
	endTraffic := s.traffic(t)
	o.Open(s.url)
	o.signIn("act")
	o.Shows("#verdict h1", fmt.Sprintf(ready, 200))
	o.timeToUsable(s.url)
	o.Eval("window.loadedOnce = true")

	for _, window := range []func(){o.Phone, o.Desktop} {
		window()
		o.Type("#search", "SHOP17 pay")
		o.Shows("tbody td:is(:nth-child(-n+2), :nth-child(6))", "^shop17.payments\nMIRRORING\n25$")
		o.Click("[data-topic]")
		o.Shows(".range", "^1–12 of 25$")
		o.Click(`[data-page="1"]`)
		o.Shows("tbody td", "^shop17.payments-12\n")
		o.Type("#search", " ")
		o.Shows(".range", "of 5,000$")
		o.Click("[data-sort=name]")
		o.Click("[data-sort=name]")
		o.Shows("tbody td", "^shop24.stock-24\n")
		o.Click("[data-tab=Groups]")
		o.Shows("tbody td", "^"+regexp.QuoteMeta(markup)+"\nsynced\n0\n35\n1\ndc1\nbilling\nsynced\n0\n9\n1\ndc1$")
		require.Equal(t, "0", o.Eval("document.querySelectorAll('main img').length"))
		o.Click("[data-tab=Instances]")
		o.Shows("tbody td", "^lockstep-1\nlive\n5,000\n")
		o.Click("[data-tab=Topics]")
	}
	o.Type("#search", "shop0")
	o.Click("[data-sort=bytes_per_second]")
	o.Shows("tbody tr:first-child", `^shop00\..* KB/s`)
	if *update {
		o.Await(`document.querySelector('.line').getAttribute('d').split('L').length > 6`, "true")
	}
	o.ShowsFirst("#verdict h1", fmt.Sprintf(ready, 200))
	o.picture("ready", true)

	endTraffic()
	s.source.Close()
	o.Phone()
	o.ShowsFirst("#verdict h1, #verdict code, .cause",
		`^Source unreachable for .* the slowest of 200 topics was at most .*\nlockstep failover --mirror dc1 --all\n.`)
	o.picture("source-gone", false)
	o.Click("#verdict [data-action=stop]")
	o.Shows("dialog", "Source unreachable.*Mirroring ends for 5000 partitions of 200 topics")
	o.picture("preview", false)
	o.Click("[data-close]")
	require.NotContains(t, strings.Join(o.Requests, " "), "POST", "a preview changes nothing")
	o.act("stop", "Mirroring ends", "Done: 5,000 of 5,000 partitions.(Records may be missing|The source has at least)")
	o.Shows("#verdict h1", "^Failed over: clients can write to 200 topics here")
	o.Shows("#events", "Failed over by the status page.*The source became unreachable")
	o.Shows("tbody tr:first-child", "STOPPED")
	o.Call("Emulation.setEmulatedVisionDeficiency", testbrowser.Params{"type": "achromatopsia"}, nil)
	o.picture("failed-over", false)

	s.end()
	o.Shows("#verdict h1", "^Not known: this page has not heard from Lockstep")
	require.Equal(t, "true", o.Eval("window.loadedOnce"))
	for _, r := range o.Requests {
		require.Contains(t, r, " "+s.url, "the page asks nobody else")
	}
}

// timeToUsable loads the page anew, up to the frame that has the verdict and the table. It logs the time on the clock,
// and asserts the processor time of the page's thread, which other work on the machine hardly changes.
func (o operator) timeToUsable(url string) {
	o.Call("Page.enable", testbrowser.Params{}, nil)
	o.Call("Page.addScriptToEvaluateOnNewDocument", testbrowser.Params{"source": `window.usable = new Promise(function look(done) {
		const there = document.querySelector('[data-topic]')?.checkVisibility();
		requestAnimationFrame(() => there ? done(Math.round(performance.now())) : look(done));
	})`}, nil)
	o.Call("Performance.enable", testbrowser.Params{"timeDomain": "threadTicks"}, nil)
	o.Open(url)
	millis, err := strconv.Atoi(o.Await("window.usable", `^\d+$`))
	require.NoError(o.t, err)
	var got struct {
		Metrics []struct {
			Name  string
			Value float64
		}
	}
	o.Call("Performance.getMetrics", testbrowser.Params{}, &got)
	busy := 0.0
	for _, m := range got.Metrics {
		if m.Name == "TaskDuration" {
			busy = m.Value
		}
	}
	o.t.Logf("MEASURED: usable after %d ms, with %.0f ms of the page's processor time", millis, 1000*busy)
	require.Positive(o.t, busy)
	require.Less(o.t, busy, 1.0)
}
