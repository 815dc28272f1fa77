// Package testbrowser drives a headless Chromium for tests. It speaks the DevTools protocol over a pair of pipes, so it needs neither a
// port nor a driver. Each message on the pipes is JSON, and ends with a zero byte.
package testbrowser

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// waitTimeout limits each wait. It is long enough for a busy machine.
const waitTimeout = 5 * time.Minute

// Params are the parameters of a call to Chromium over the DevTools protocol, by name.
type Params = map[string]any

// Browser is a headless Chromium with one tab, through which a test uses Lockstep's web pages. An uncaught exception in a page fails the
// test.
type Browser struct {
	// Requests lists the method and URL of every request that pages have made.
	Requests []string

	t       testing.TB
	to, raw *os.File
	from    *bufio.Reader
	session string
	calls   int
}

// Start starts a browser that is closed when the test ends. If chromium is not on the PATH, Start skips the test, and prints a warning.
func Start(t testing.TB) *Browser {
	t.Helper()
	testkafka.RequirePrograms(t, "chromium")
	dir, remove, err := testkafka.Scratch("lockstep-chromium")
	require.NoError(t, err)
	t.Cleanup(remove)
	cmd := exec.Command("chromium", "--headless", "--remote-debugging-pipe", "--user-data-dir="+dir, "--hide-scrollbars", "--no-first-run",
		"--disable-gpu", "--disable-quic", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-extensions",
		"--disable-lcd-text", "--font-render-hinting=none",
		"--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "about:blank")
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // Chromium refuses to run as root without this flag
	}
	in, to, err := os.Pipe()
	require.NoError(t, err)
	from, out, err := os.Pipe()
	require.NoError(t, err)
	cmd.ExtraFiles = []*os.File{in, out}
	p, err := testkafka.StartProcess(cmd, filepath.Join(dir, "log"))
	require.NoError(t, err)
	_, _ = in.Close(), out.Close()
	t.Cleanup(func() {
		_ = syscall.Kill(-p.Pid(), syscall.SIGKILL) // kill Chromium's process group, which includes its renderers
		<-p.Done()
		_, _ = to.Close(), from.Close()
	})
	b := &Browser{t: t, to: to, raw: from, from: bufio.NewReader(from)}
	var ids struct{ TargetID, SessionID string }
	b.Call("Target.createTarget", Params{"url": "about:blank"}, &ids)
	b.Call("Target.attachToTarget", Params{"targetId": ids.TargetID, "flatten": true}, &ids)
	b.session = ids.SessionID
	b.Call("Runtime.enable", Params{}, nil)
	b.Call("Network.enable", Params{}, nil)
	b.Desktop()
	return b
}

// Call calls a DevTools method, and decodes its result unless into is nil.
func (b *Browser) Call(method string, params Params, into any) {
	b.t.Helper()
	require.NoError(b.t, b.call(method, params, into))
}

func (b *Browser) call(method string, params Params, into any) error {
	b.calls++
	request, err := json.Marshal(Params{"id": b.calls, "method": method, "params": params, "sessionId": b.session})
	require.NoError(b.t, err)
	_, err = b.to.Write(append(request, 0))
	require.NoError(b.t, err)
	require.NoError(b.t, b.raw.SetReadDeadline(time.Now().Add(waitTimeout)))
	for {
		raw, err := b.from.ReadBytes(0)
		require.NoError(b.t, err, method)
		var m struct {
			ID            int
			Method        string
			Result, Error json.RawMessage
			Params        struct{ Request struct{ Method, URL string } }
		}
		require.NoError(b.t, json.Unmarshal(raw[:len(raw)-1], &m))
		switch {
		case m.Method == "Runtime.exceptionThrown":
			b.t.Errorf("the page has thrown: %s", raw)
		case m.Method == "Network.requestWillBeSent" && !strings.HasPrefix(m.Params.Request.URL, "data:"):
			// Chromium loads its own filters from data: URLs
			b.Requests = append(b.Requests, m.Params.Request.Method+" "+m.Params.Request.URL)
		case m.ID != b.calls:
		case m.Error != nil:
			return fmt.Errorf("%s: %s", method, m.Error)
		case into == nil:
			return nil
		default:
			return json.Unmarshal(m.Result, into)
		}
	}
}

// Desktop gives the window the size of a small laptop's screen, and a light colour scheme.
func (b *Browser) Desktop() { b.screen(1280, 720, 1, "light") }

// Phone gives the window the size of a phone's screen, and a dark colour scheme.
func (b *Browser) Phone() { b.screen(390, 760, 2, "dark") }

func (b *Browser) screen(width, height, scale int, colours string) {
	b.Call("Emulation.setDeviceMetricsOverride", Params{
		"width":             width,
		"height":            height,
		"deviceScaleFactor": scale,
		"mobile":            scale > 1,
	}, nil)
	b.Call("Emulation.setEmulatedMedia", Params{"features": []Params{{"name": "prefers-color-scheme", "value": colours}}}, nil)
}

// Open begins to load a page.
func (b *Browser) Open(url string) { b.Call("Page.navigate", Params{"url": url}, nil) }

// Eval runs a script, and returns its value as text. If the script fails, for example because the page is still loading, Eval returns the
// error's text.
func (b *Browser) Eval(script string) string {
	var r struct {
		Result struct {
			Value       any
			Description string
		}
	}
	if err := b.call("Runtime.evaluate", Params{"expression": script, "returnByValue": true, "awaitPromise": true}, &r); err != nil {
		return err.Error()
	}
	if r.Result.Value == nil {
		return r.Result.Description
	}
	return fmt.Sprint(r.Result.Value)
}

// Await waits until the value of a script matches a regular expression, and returns it.
func (b *Browser) Await(script, pattern string) string {
	b.t.Helper()
	re, got := regexp.MustCompile(pattern), ""
	err := await.Poll{Every: 200 * time.Millisecond, Limit: waitTimeout}.For(b.t.Context(), func(context.Context) error {
		got = b.Eval(script)
		if !re.MatchString(got) {
			return fmt.Errorf("%s\nis %q, and doesn't match %s", script, got, pattern)
		}
		return nil
	})
	if err != nil {
		b.t.Fatalf("%v. The page says:\n%s", err, b.Eval("document.body.innerText"))
	}
	return got
}

const visibleText = `[...document.querySelectorAll(%q)].filter(e => e.checkVisibility() && %s).map(e => e.textContent).join('\n')`

// Shows waits until the text of the visible elements that match selector matches a regular expression. The elements' texts are joined with
// newlines.
func (b *Browser) Shows(selector, pattern string) string {
	b.t.Helper()
	return b.Await(fmt.Sprintf(visibleText, selector, "true"), pattern)
}

// ShowsFirst is like Shows, but considers only the elements that are visible without scrolling.
func (b *Browser) ShowsFirst(selector, pattern string) string {
	b.t.Helper()
	return b.Await(fmt.Sprintf(visibleText, selector, "e.getBoundingClientRect().bottom + scrollY <= innerHeight"), pattern)
}

// Click waits until an element is visible and not covered, and clicks it. The check and the click are one step, because a page that updates
// itself may move the element at any time.
func (b *Browser) Click(selector string) {
	b.t.Helper()
	b.Await(fmt.Sprintf(`{
		const e = document.querySelector(%q);
		e.scrollIntoView({block: 'center', inline: 'center'});
		const r = e.getBoundingClientRect(), free = e.contains(document.elementFromPoint(r.x + r.width / 2, r.y + r.height / 2));
		if (free) { e.focus(); e.click(); }
		free;
	}`, selector), "^true$")
}

// Type replaces the text of an input.
func (b *Browser) Type(selector, text string) {
	b.t.Helper()
	b.Click(selector)
	b.Eval("document.activeElement.select()")
	b.Call("Input.insertText", Params{"text": text}, nil)
}

// Picture writes a PNG screenshot of the page's first screenful, or of the whole page if whole is set.
func (b *Browser) Picture(path string, whole bool) {
	b.t.Helper()
	b.capture(path, Params{"captureBeyondViewport": whole})
}

// PictureDownTo writes a PNG of the page from its top to just below an element.
func (b *Browser) PictureDownTo(path, selector string) {
	b.t.Helper()
	clip := Params{"x": 0, "y": 0, "scale": 1}
	for side, script := range map[string]string{
		"width":  "innerWidth",
		"height": fmt.Sprintf("Math.round(document.querySelector(%q).getBoundingClientRect().bottom + scrollY) + 14", selector),
	} {
		pixels, err := strconv.Atoi(b.Eval(script))
		require.NoError(b.t, err)
		clip[side] = pixels
	}
	b.capture(path, Params{"clip": clip})
}

func (b *Browser) capture(path string, how Params) {
	b.t.Helper()
	b.Eval("document.activeElement.blur(); scrollTo(0, 0)")
	var r struct{ Data []byte }
	b.Call("Page.captureScreenshot", how, &r)
	require.NoError(b.t, os.WriteFile(path, r.Data, 0o644))
}
