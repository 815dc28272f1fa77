package docs_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

// TestSurfaces holds today's binary to everything that scripts and dashboards could use of a release. It runs with the
// example configuration of 0.1, and must show each line of the releases' lists in testdata.
func TestSurfaces(t *testing.T) {
	var want []string
	for _, r := range e2e.Releases() {
		want = append(want, promised(t, r.Commit)...)
	}
	require.Empty(t, missing(want, collect(t, build(t), "", want)), "these have changed or are gone")
}

// listOf names the file with what a release has added to those before it.
func listOf(release string) string { return "testdata/surfaces-" + release + ".txt" }

func promised(t *testing.T, release string) []string {
	return strings.Split(strings.TrimSpace(page(t, "cmd/internal/test/docs/"+listOf(release))), "\n")
}

func missing(want []string, have map[string]bool) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(want), func(line string) bool { return have[line] }), "\n")
}

// collect returns the lines that the binary of a release shows. An empty release is the working tree.
func collect(t *testing.T, bin, release string, want []string) map[string]bool {
	example := page(t, "cmd/internal/test/docs/testdata/lockstep-0.1.yaml")
	example = strings.Replace(example, "    topics:", "    groups: {interval: 1s}\n    topics:", 1)
	s := &surfaces{t: t, w: workshopFor(t, bin, example), release: release, want: want, have: map[string]bool{}}
	defer s.w.end()
	s.declared()
	s.observed()
	return s.have
}

func git(t *testing.T, args ...string) string {
	out, err := exec.CommandContext(t.Context(), "git", append([]string{"-C", root}, args...)...).Output()
	require.NoError(t, err, "git %s", args)
	return string(out)
}

// surfaces collects one release's lines.
type surfaces struct {
	t       *testing.T
	w       *workshop
	release string
	want    []string
	have    map[string]bool
}

func (s *surfaces) add(format string, a ...any) {
	s.have[strings.TrimSpace(strings.ReplaceAll(fmt.Sprintf(format, a...), "`", ""))] = true
}

// declared adds what no single run shows in full. In each release, tests hold the two pages to the code.
func (s *surfaces) declared() {
	page := func(name string) string {
		switch s.release {
		case "":
			return page(s.t, "docs/reference/"+name)
		case e2e.Release01, e2e.Release02:
			return git(s.t, "show", s.release+":docs/"+name)
		}
		return git(s.t, "show", s.release+":docs/reference/"+name)
	}
	each := func(text string, f func(heading string, columns []string)) {
		heading := ""
		for line := range strings.Lines(text) {
			if h, ok := strings.CutPrefix(line, "## "); ok {
				heading = strings.TrimSpace(h)
			} else if strings.HasPrefix(line, "| `") {
				f(heading, columnRE.Split(line[2:], -1))
			}
		}
	}
	reference, _ := s.lockstep("reference")
	others := otherNames(reference)
	each(reference, func(verb string, c []string) {
		for _, name := range append([]string{verb}, others[verb]...) {
			s.add("flag %s %s %s", name, c[0], c[1])
		}
	})
	each(page("config.md"), func(_ string, c []string) {
		s.key(c[0], c[1], c[2])
		if m := sameKeysRE.FindStringSubmatch(c[2]); m != nil {
			each(page("config.md"), func(_ string, inner []string) {
				if rest, ok := strings.CutPrefix(inner[0], "`"+m[1]+"."); ok {
					s.key(c[0]+"."+rest, inner[1], inner[2])
				}
			})
		}
	})
	each(page("metrics.md"), func(_ string, c []string) {
		if strings.HasPrefix(c[0], "`lockstep_") {
			s.add("metric %s %s {%s}", c[0], c[1], c[2])
		}
	})
	s.fields()
}

// fields adds the names in the source's JSON tags, which include those that appear only after a fault.
func (s *surfaces) fields() {
	tag := regexp.MustCompile(`json:"([a-zA-Z_]+)`)
	product := regexp.MustCompile(`^(cmd|internal|mirror)/.*\.go$`)
	unseen := regexp.MustCompile(`_test\.go$|^(cmd/)?internal/test|^internal/(e2e|monitoring)/|^internal/ledger/[^/]*$`)
	files := map[string]string{}
	if s.release == "" {
		files = sources(s.t) // a source archive has no repository
	} else {
		for line := range strings.Lines(git(s.t, "grep", "-oE", tag.String(), s.release, "--", "*.go")) {
			name, text, _ := strings.Cut(strings.TrimPrefix(line, s.release+":"), ":")
			files[name] += text
		}
	}
	// Since 0.4, `detach --json` prints the ledger's own type for a group's move.
	printed := !slices.Contains([]string{e2e.Release01, e2e.Release02, e2e.Release03}, s.release)
	for name, text := range files {
		visible := product.MatchString(name) && !unseen.MatchString(name)
		if visible || (printed && name == "internal/ledger/detached.go") {
			for _, m := range tag.FindAllStringSubmatch(text, -1) {
				s.add("field %s", m[1])
			}
		}
	}
}

// key adds a key under each of its names, with each name of its default.
func (s *surfaces) key(key, value, doc string) {
	key, value = strings.ReplaceAll(key, "`", ""), strings.Trim(value, "`")
	keys, values := []string{key}, []string{value}
	if m := regexp.MustCompile("Other names: `(.*)`").FindStringSubmatch(doc); m != nil {
		for name := range strings.SplitSeq(m[1], "`, `") {
			keys = append(keys, key[:strings.LastIndexByte(key, '.')+1]+name)
		}
	}
	if m := regexp.MustCompile(regexp.QuoteMeta(value) + ` \(also (\w+)\):`).FindStringSubmatch(doc); m != nil {
		values = append(values, m[1])
	}
	if value == "" { // the pages of the releases spell that out
		values = append(values, "(none)")
	}
	for _, k := range keys {
		for _, v := range values {
			s.add("key %s %s", k, v)
		}
	}
}

// otherNames returns the aliases of each command in the reference, as whole commands.
func otherNames(reference string) map[string][]string {
	out := map[string][]string{}
	for _, section := range strings.Split(reference, "\n## ") {
		command, _, _ := strings.Cut(section, "\n")
		if m := regexp.MustCompile("\nOther names: `(.*)`").FindStringSubmatch(section); m != nil {
			for name := range strings.SplitSeq(m[1], "`, `") {
				out[command] = append(out[command], "lockstep "+name)
			}
		}
	}
	return out
}

// observed takes a mirror through its life, and adds each exit code, status and JSON path.
func (s *surfaces) observed() {
	s.produce(s.w.source[0])
	s.ask("version", "no-such-verb", "list --no-such-flag", "list" /* nothing runs yet */, "check --config missing.yaml", "check --json")
	s.w.begin(s.t)
	s.await("/v1/groups", `"synced"`)
	s.await("/v1/partitions", `"destination_offset": 1`)
	s.await("/v1/partitions", `"lag": 0`)
	s.since(e2e.Release02, "status --check --json", "groups sync --all --json",
		"switch --mirror dc1 --check --json", "detach --all --check --json",
		"drill --mirror dc1 --json", "GET /", "GET /v1/verdict", "GET /v1/overview", "GET /v1/tables", "GET /v1/access",
		"GET /v1/preview?verb=stop&mirror=dc1", "GET /v1/switch?mirror=dc1", "GET /v1/switch/check?mirror=dc1",
		`POST /v1/groups/sync {"mirror":"dc1","all":true,"wait_ms":20000}`)
	s.since(e2e.Release03, "ledger export", "ledger rebuild --json", "ledger move",
		"set --mirror dc1 --max-bytes-per-second config --json", `POST /v1/settings {"mirror":"dc1","max_bytes_per_second":"config"}`)
	s.since(e2e.Release04, "waves --json", "GET /v1/waves")
	s.since(e2e.Release05, "lift --json", `POST /v1/lift {"end":true}`)
	s.since(e2e.Release06, `POST /v1/switch/logins {"mirror":"dc1"}`)
	s.ask("list --json", "status --json", "describe --json", "describe --groups --json", "instances --json", "acls --mirror dc1 --json",
		"verify --mirror dc1 --caught-up --json", "describe --topic missing --json", "stop", "resume --all --json", "forget nobody",
		"GET /livez", "GET /readyz", "GET /metrics", "GET /v1/status", "GET /v1/mirrors", "GET /v1/partitions", "GET /v1/topics",
		"GET /v1/groups", "GET /v1/instances", "GET /v1/acls?mirror=dc1",
		"GET /v1/partitions?unknown=1", "GET /v1/partitions?topic=missing",
		`POST /v1/settings {"mirror":"dc1","unclean_leader_election":"false"}`, `POST /v1/instances/forget {"instance":"nobody"}`,
		`POST /v1/commands {"verb":"recover","all":true}`, `POST /v1/commands {"verb":"resume","all":true}`,
		"set --mirror dc1 --unclean-leader-election=false --json",
		"pause --all --json", "resume --topic orders --json", "recover --all --json",
		"stop --all --json")
	s.w.leave(s.t, "gone")
	s.produce(s.w.proxy)
	s.since(e2e.Release02, "late list --json", "late export --all", "late append --all --json", "failover --all --now --json")
	s.since(e2e.Release03, "GET /v1/preview?verb=start&mirror=dc1")
	s.ask("forget gone --json", "start --all --json", "diverged list --json", "diverged export --topic orders", "stop --topic orders",
		"delete --mirror dc1 --json")
	s.w.register(s.t, "silent", time.Now().Add(time.Hour)) // a failback waits for it
	s.ask("start --mirror dc1 --all --timeout 1s")
}

// since asks for what a release has added, unless the binary is older.
func (s *surfaces) since(release string, questions ...string) {
	all := e2e.Releases()
	added := slices.IndexFunc(all, func(r e2e.Release) bool { return r.Commit == release })
	if !slices.ContainsFunc(all[:added], func(r e2e.Release) bool { return r.Commit == s.release }) {
		s.ask(questions...)
	}
}

// produce writes a record, and commits a group's offset after the first one.
func (s *surfaces) produce(at string) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(at), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(s.t, err)
	defer cl.Close()
	r := &kgo.Record{Topic: "orders", Key: []byte("k"), Value: []byte("v"), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("v")}}}
	require.NoError(s.t, cl.ProduceSync(s.t.Context(), r).FirstErr())
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 1, -1)
	require.NoError(s.t, kadm.NewClient(cl).CommitAllOffsets(s.t.Context(), "billing", offsets))
}

func (s *surfaces) await(path, text string) {
	require.Eventually(s.t, func() bool {
		_, body := get(s.t.Context(), "http://"+s.w.admin+path)
		return strings.Contains(body, text)
	}, 3*time.Minute, 100*time.Millisecond, "%s shows %s", path, text)
}

var (
	sameKeysRE = regexp.MustCompile("It has the keys of `(.*?)`")
	columnRE   = regexp.MustCompile(` *\| *`)
	routeRE    = regexp.MustCompile(`^(GET|POST) (\S+) ?(.*)$`)
	// passingRE matches the paths that depend on the moment. The list has their names as fields, and golden files
	// pin the values in an export of the ledger.
	passingRE = regexp.MustCompile(`partitions\[\]\.(error|text|retries|waiting_for|pending|lag_unknown)\b|\.unlisted|\.history\.|\.entries\[\]\.value`)
)

// ask repeats each command or request for a while if a line about it is missing, because some fields take a moment to appear.
func (s *surfaces) ask(questions ...string) {
	for _, q := range questions {
		subject, answer := "verb "+q+":", s.lockstep
		if routeRE.MatchString(q) {
			subject, answer = "route "+q+":", s.request
		}
		for range 50 {
			out, code := answer(q)
			s.add("%s code %d", subject, code)
			var value any
			if json.Unmarshal([]byte(out), &value) == nil {
				s.paths(subject+" ", value)
			}
			if !slices.ContainsFunc(s.want, func(line string) bool { return strings.HasPrefix(line, subject) && !s.have[line] }) {
				break
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
}

func (s *surfaces) paths(path string, value any) {
	if passingRE.MatchString(path) {
		return
	}
	switch v := value.(type) {
	case map[string]any:
		for key, each := range v {
			s.paths(path+"."+key, each)
		}
	case []any:
		s.add("%s array", path)
		for _, each := range v {
			s.paths(path+"[]", each)
		}
	case float64:
		s.add("%s number", path)
	case string, bool:
		s.add("%s %T", path, v)
	}
}

func (s *surfaces) lockstep(args string) (string, int) {
	cmd := exec.CommandContext(s.t.Context(), s.w.bin, strings.Fields(args)...)
	cmd.Dir, cmd.Env = s.w.dir, env()
	out, err := cmd.Output()
	if !errors.As(err, new(*exec.ExitError)) {
		require.NoError(s.t, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func (s *surfaces) request(question string) (string, int) {
	m := routeRE.FindStringSubmatch(question)
	req, err := http.NewRequestWithContext(s.t.Context(), m[1], "http://"+s.w.admin+m[2], strings.NewReader(m[3]))
	require.NoError(s.t, err)
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	require.NoError(s.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(s.t, err)
	return string(body), resp.StatusCode
}
