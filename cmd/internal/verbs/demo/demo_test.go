package demo

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func options(t *testing.T, out io.Writer) Options {
	ports, err := testkafka.ReservePorts(15)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	return Options{
		Out: out, Port: ports.First + 1, ClientOptions: app.EmbedProxy,
		Serve: func(ctx context.Context, c *config.Config, file string, log io.Writer, ready chan<- struct{}) error {
			return app.Run(ctx, c, app.Options{LogTo: log, Ready: ready, Reload: &app.Reload{Path: file}})
		},
	}
}

func TestTheWholeStory(t *testing.T) {
	var out bytes.Buffer
	o := options(t, &out)
	o.Duration, o.Screen = time.Second, true
	require.NoError(t, Run(t.Context(), o))
	screens := strings.Split(strings.NewReplacer("\x1b[K", "", "\x1b[J", "").Replace(out.String()), CursorHome)[1:]
	for _, screen := range screens {
		require.NotContains(t, screen, "\x1b")
		require.Less(t, strings.Count(screen, "\n"), Height, screen)
		for line := range strings.SplitSeq(screen, "\n") {
			require.Less(t, width(line), Width, line)
		}
	}
	last := screens[len(screens)-1]
	t.Log("\n" + last)
	require.Equal(t, 5, strings.Count(last, "✓"))
	require.Regexp(t, `(?s)primary.*standby.*dead.*--to standby\n.*Lost 0, doubled 0.*--to primary\n.*Lost 0, doubled 0.*--to standby --lost\n.*Written [\d,]+, .*lost 0, doubled \d+\.\nEqual: `, last)
}

func TestPageAndInterruption(t *testing.T) {
	var out bytes.Buffer
	o := options(t, &out)
	o.Duration = time.Hour
	ctx, interrupt := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, o) }()
	ask := func(method, path string) string {
		req, err := http.NewRequestWithContext(ctx, method, "http://"+address(o.Port+pagePort)+path, nil)
		require.NoError(t, err)
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err.Error()
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return string(body)
	}
	await.Poll{}.Eventually(t, "the first act", func() bool { return strings.Contains(ask("GET", "/demo/scene"), `"begun":true`) })
	require.Contains(t, ask("GET", "/demo/scene"), `"lost":-1`, "nothing has been counted yet")
	require.Contains(t, ask("GET", "/"), "demo/assets/story.js")
	require.Contains(t, ask("GET", "/demo/assets/story.js"), "demo/scene")
	require.Contains(t, ask("GET", "/v1/verdict"), `"state"`)
	require.Contains(t, ask("POST", "/v1/switch"), "wait until its story has ended")
	interrupt()
	require.NoError(t, <-ended)
	require.Regexp(t, `^(.*\n){2}1\. Clients work .*\n   The copy .*\nWritten .*, lost 0, doubled 0\.\nEqual: .*\n$`, out.String())
}
