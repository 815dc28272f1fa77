// Package testprometheus tests the alerts, the dashboard and the scrape configuration in the folder deploy with a real Prometheus. Only
// tests use it.
package testprometheus

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func deploy(t testing.TB) string {
	t.Helper()
	root, err := testkafka.Repository()
	require.NoError(t, err)
	return filepath.Join(root, "deploy")
}

func file(t testing.TB, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(deploy(t), name))
	require.NoError(t, err)
	return string(b)
}

// Prometheus is a real Prometheus server that a test runs to check Lockstep's alerts and dashboard.
type Prometheus struct {
	t     testing.TB
	url   string
	began time.Time
}

// Start runs Prometheus with the files in the folder deploy until the test ends. It shortens the alerts' times: no rule waits before it
// fires, and every threshold of 10 s or more becomes 5 s. The rules' own tests cover the real times.
func Start(t testing.TB, target string) *Prometheus {
	t.Helper()
	rules := regexp.MustCompile(`(?m)^ +for: .*\n`).ReplaceAllString(file(t, "alerts.yml"), "")
	rules = regexp.MustCompile(`(?m)> (\d\d+|8 \* 86400)$`).ReplaceAllString(rules, "> 5")
	return start(t, rules, strings.ReplaceAll(scraping(t, target), "15s", "1s"))
}

// StartAsDeployed is like Start, but leaves all times and thresholds as users get them.
func StartAsDeployed(t testing.TB, targets ...string) *Prometheus {
	t.Helper()
	return start(t, file(t, "alerts.yml"), scraping(t, targets...))
}

// scraping returns deploy/prometheus.yml with the given targets.
func scraping(t testing.TB, targets ...string) string {
	t.Helper()
	return strings.ReplaceAll(file(t, "prometheus.yml"), "127.0.0.1:9644", strings.Join(targets, `", "`))
}

func start(t testing.TB, rules, config string) *Prometheus {
	t.Helper()
	testkafka.RequirePrograms(t, "prometheus")
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	dir := t.TempDir()
	for name, text := range map[string]string{"alerts.yml": rules, "prometheus.yml": config} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	cmd := exec.Command("prometheus", "--config.file", filepath.Join(dir, "prometheus.yml"),
		"--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", ports.Addr(0))
	log := filepath.Join(dir, "log")
	process, err := testkafka.StartProcess(cmd, log)
	require.NoError(t, err)
	t.Cleanup(func() { _ = process.Kill() })
	p := &Prometheus{t, "http://" + ports.Addr(0), time.Now()}
	err = await.Poll{
		Every: 100 * time.Millisecond,
		Limit: 2 * time.Minute,
	}.For(t.Context(), process.WhileAlive(func(context.Context) error {
		return p.get("alerts", nil, new(any))
	}))
	text, _ := os.ReadFile(log)
	require.NoError(t, err, "Prometheus does not start:\n%s", text)
	return p
}

func (p *Prometheus) get(path string, query url.Values, data any) error {
	resp, err := (&http.Client{Timeout: time.Minute}).Get(p.url + "/api/v1/" + path + "?" + query.Encode())
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(resp.Body).Decode(&body); err != nil || body.Error == "" {
		return err
	}
	return fmt.Errorf("%s: %s", query.Get("query"), body.Error)
}

// Firing returns the summaries of the firing alerts, keyed by the alert's name without the prefix "Lockstep". It fails the test if a rule
// or a template has an error.
func (p *Prometheus) Firing() map[string]string {
	p.t.Helper()
	var data struct {
		Groups []struct {
			Rules []struct {
				Name, LastError string
				Alerts          []struct{ Annotations map[string]string }
			}
		}
	}
	require.NoError(p.t, p.get("rules", nil, &data))
	require.Len(p.t, data.Groups, 1)
	out := map[string]string{}
	for _, r := range data.Groups[0].Rules {
		require.Empty(p.t, r.LastError, r.Name)
		for _, a := range r.Alerts {
			require.NotRegexp(p.t, `<error|<no value>|  `, fmt.Sprint(a.Annotations), r.Name)
			out[strings.TrimPrefix(r.Name, "Lockstep")] += a.Annotations["summary"] + "."
		}
	}
	return out
}

// EverIn returns the labels of each alert that has been in a state, "pending" or "firing", since Prometheus started.
func (p *Prometheus) EverIn(state string) (alerts []map[string]string) {
	p.t.Helper()
	var data struct {
		Result []struct{ Metric map[string]string }
	}
	expr := fmt.Sprintf("count_over_time(ALERTS{alertstate=%q}[%ds])", state, int(time.Since(p.began).Seconds())+1)
	require.NoError(p.t, p.get("query", url.Values{"query": {expr}}, &data))
	for _, r := range data.Result {
		alerts = append(alerts, r.Metric)
	}
	return alerts
}

// Dashboard runs the dashboard's queries with sample values for its variables, and returns the results by panel. For a tile, it returns the
// current values. For a chart, it returns the latest value of each series since Prometheus started.
func (p *Prometheus) Dashboard() map[string][]string {
	p.t.Helper()
	var d struct {
		Panels []struct {
			Title   string
			Targets []struct {
				Expr    string
				Instant bool
			}
		}
	}
	text := strings.NewReplacer("$job", "lockstep", "$mirror", ".*", "$__rate_interval", "1m").Replace(file(p.t, "grafana.json"))
	require.NoError(p.t, json.Unmarshal([]byte(text), &d))
	out := map[string][]string{}
	for _, panel := range d.Panels {
		for _, q := range panel.Targets {
			if !q.Instant {
				q.Expr = fmt.Sprintf("last_over_time((%s)[%ds:1s])", q.Expr, int(time.Since(p.began).Seconds())+1)
			}
			out[panel.Title] = append(out[panel.Title], p.Query(q.Expr)...)
		}
	}
	return out
}

// Query returns the current values of a PromQL expression.
func (p *Prometheus) Query(expr string) (values []string) {
	p.t.Helper()
	var data struct{ Result []struct{ Value [2]any } }
	require.NoError(p.t, p.get("query", url.Values{"query": {expr}}, &data))
	for _, r := range data.Result {
		values = append(values, fmt.Sprint(r.Value[1]))
	}
	return values
}
