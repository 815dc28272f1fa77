package admin

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWhoMayLookAndAct(t *testing.T) {
	file := func(word string) string {
		path := filepath.Join(t.TempDir(), "token")
		require.NoError(t, os.WriteFile(path, []byte(word+"\n"), 0o600))
		return path
	}
	both := tokenFiles{file("act"), file("look")}
	for _, c := range []struct {
		tokens                      tokenFiles
		method, token, host, origin string
		want                        int
	}{
		{both, "GET", "", "lockstep", "", 401},
		{tokenFiles{writeFile: both.writeFile}, "GET", "", "lockstep", "", 401},
		{both, "GET", "look", "lockstep", "", 200},
		{tokenFiles{writeFile: file("")}, "GET", "", "localhost", "", 401},
		{tokenFiles{writeFile: both.writeFile + ".gone"}, "POST", "", "localhost", "", 401},
		{tokenFiles{file(""), both.readFile}, "GET", "look", "localhost", "", 200},
		{tokenFiles{file(""), both.readFile}, "POST", "look", "localhost", "", 403},
		{tokenFiles{both.writeFile, file("")}, "POST", "act", "localhost", "", 200},
		{tokenFiles{both.readFile, both.readFile}, "POST", "look", "localhost", "", 403},
		{both, "POST", "look", "lockstep", "", 403},
		{both, "POST", "act", "lockstep", "http://lockstep", 200},
		{both, "POST", "act", "lockstep", "http://other.example", 403},
		{tokenFiles{}, "POST", "", "127.0.0.1:9644", "http://127.0.0.1:9644", 200},
		{tokenFiles{}, "POST", "", "127.0.0.1:9644", "http://127.0.0.1:8080", 403},
		{tokenFiles{}, "GET", "", "other.example:9644", "", 403},
		{tokenFiles{}, "HEAD", "made up", "localhost.other.example.", "", 403},
		{tokenFiles{}, "GET", "", "127.0.0.1.other.example", "", 403},
		{both, "GET", "look", "lockstep.example.com", "", 200},
		{tokenFiles{}, "GET", "", "10.1.2.3:9644", "", 200},
		{tokenFiles{}, "GET", "", "[::1]:9644", "", 200},
		{tokenFiles{}, "GET", "", "localhost:9644", "", 200},
		{tokenFiles{}, "GET", "", "lockstep-admin:9644", "", 200},
		{tokenFiles{}, "GET", "", "lockstep-admin.kafka.svc:9644", "", 200},
		{tokenFiles{}, "GET", "", "lockstep-admin.kafka.svc.cluster.local.:9644", "", 200},
		{tokenFiles{}, "GET", "", "host.docker.internal", "", 200},
		{tokenFiles{}, "POST", "made up", "other.example:9644", "http://other.example:9644", 403},
	} {
		r := httptest.NewRequestWithContext(t.Context(), c.method, "http://"+c.host+"/", nil)
		w := httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer "+c.token)
		r.Header.Set("Origin", c.origin)
		c.tokens.guard(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, r)
		require.Equal(t, c.want, w.Code, "%+v", c)
	}
	for _, act := range []string{"", file("look")} {
		require.ErrorContains(t, CheckTokens(act, file("look")), "could act too")
	}
}
