package worlds

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// chosen returns the name of some kind that a client has chosen. It has a command that Lockstep could suggest, and unbalanced quotes.
func chosen(kind string) string { return "x`" + planted + kind + "`\"'" }

const planted = "lockstep recover --topic chosen_"

var (
	// wholeName matches a value that is such a name and nothing else.
	wholeName = regexp.MustCompile("^(User:)?x`" + planted + "[a-z]+`\"'$")
	// asCommand matches the planted command with flags, or on a line of its own.
	asCommand = regexp.MustCompile(`chosen_[a-z]+ --|(?m)^[ $]*` + planted)
	// unquoted matches its first backtick, after which a person would take it for advice. A table may have wrapped the rest.
	unquoted = regexp.MustCompile("x`lockstep")
	// kindShown captures the kind of a name, however that was quoted.
	kindShown = regexp.MustCompile(`chosen_([a-z]+)`)
)

// shownKinds are the kinds of names that reach an output. The others are a client's software and its version, a member's instance id,
// a rack, a commit's metadata, and a mechanism that the brokers refuse.
var shownKinds = []string{"client", "user", "group", "idle", "txn", "principal", "resource", "quota", "value"}

// verbLines has the lines by which the test runs each verb, in an order in which they have something to do. Each line also runs with
// --wide and --json, if its verb has those flags.
var verbLines = [][]string{
	{"status", ""},
	{"list", ""},
	{"instances", ""},
	{"describe", "", "--groups", "--topic t"},
	{"acls", "--mirror dc1"},
	{"check", ""},
	{"waves", ""},
	{"verify", "--patience 5s"},
	{"groups sync", "--all --timeout 10s"},
	{"drill", "--topic t --timeout 10s"},
	{"set", "--mirror dc1 --max-bytes-per-second 0"},
	{"pause", "--all --timeout 10s"},
	{"resume", "--all --timeout 10s"},
	{"recover", "--all --timeout 10s"},
	{"recopy", "--topic t --check"},
	{"lift", ""},
	{"forget", "nobody"},
	{"delete", "--topic t --timeout 10s"},
	{"detach", "--all --check"},
	{"detach table", "--all"},
	{"late", "--all"},
	{"late list", "--all"},
	{"late export", "--all"},
	{"late append", "--all"},
	{"diverged", "--all"},
	{"diverged list", "--all"},
	{"diverged export", "--all --output diverged.jsonl"},
	{"diverged import", "--all --input diverged.jsonl"},
	{"ledger export", "--output ledger.json"},
	{"ledger import", "--input ledger.json"},
	{"ledger rebuild", "--all"},
	{"ledger move", ""},
	{"peer", "--address 127.0.1.11:9192"},
	{"switch", "--mirror dc1 --to NEW --check", "--mirror dc1 --to NEW --max-pause 5s"},
	{"failback", "--all --dry-run"},
	{"failover", "--topic u --timeout 10s"},
}

// withoutClients are the verbs that the test leaves out, with the reason.
var withoutClients = map[string]string{
	"serve":   "it prints only its log, and the instances run it",
	"demo":    "it has clusters and clients of its own",
	"init":    "it comes before any instance, and asks the clusters only for their brokers and Lockstep's rights",
	"version": "it asks nobody",
	"groups":  "it prints only its help",
}

// pageData are the responses from which the status page draws itself and its dialogs.
var pageData = []string{
	"overview", "tables", "waves", "switch?mirror=dc1&to=NEW", "switch/check?mirror=dc1&to=NEW",
	"preview?verb=pause&mirror=dc1", "preview?verb=stop&mirror=dc1", "preview?verb=start&mirror=dc1",
}

// verbsOfTheTree returns the part of the reference about each verb. The command tree writes that page.
func verbsOfTheTree(t *testing.T) map[string]string {
	var page bytes.Buffer
	require.Zero(t, cli.Execute(t.Context(), []string{"reference"}, &page, io.Discard))
	verbs := map[string]string{}
	for _, part := range strings.Split(page.String(), "\n## lockstep ")[1:] {
		verb, about, _ := strings.Cut(part, "\n")
		verbs[verb] = about
	}
	return verbs
}

func TestNamesThatClientsChooseNeverBecomeCommands(t *testing.T) {
	t.Parallel()
	verbs := verbsOfTheTree(t)
	known := slices.Collect(maps.Keys(withoutClients))
	for _, lines := range verbLines {
		known = append(known, lines[0])
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(verbs)), known, "give each verb its lines in verbLines")

	for shape, to := range map[world.Shape]string{world.Alone: "destination", world.TwoSites: "new"} {
		t.Run(string(shape), func(t *testing.T) {
			t.Parallel()
			world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
				r := &nameReader{Deployment: siteWithLogins(w, shape), verbs: verbs, to: to, shown: map[string][]string{}}
				r.Expect("waves --watch", 0, "are watching")
				r.chooseNames()
				r.ExpectEventually("status", 0, "open transaction")
				time.Sleep(2 * time.Minute) // the fronts' notes, the warnings and the stored checks have come by then
				r.readAll()
				r.readProposal()

				r.ExpectEventually("switch --mirror dc1 --force --abort-transactions --to "+to, 0, "Switched")
				time.Sleep(time.Minute)
				r.readAll()

				for _, kind := range slices.Sorted(maps.Keys(r.shown)) {
					r.Logf("%s is shown by: %s", kind, strings.Join(slices.Compact(slices.Sorted(slices.Values(r.shown[kind]))), ", "))
				}
				require.ElementsMatch(r, shownKinds, slices.Collect(maps.Keys(r.shown)), "the kinds of names that have reached an output")
				require.Subset(r, r.shown["txn"], []string{"status", "describe", "switch", "page"})
				require.Subset(r, r.shown["principal"], []string{"acls"})
				require.Subset(r, r.shown["client"], []string{"waves"})
			})
		})
	}
}

// siteWithLogins returns a site whose destination lacks the clients' user, so that Lockstep has something to say about it.
func siteWithLogins(w *world.World, shape world.Shape) *estate.Deployment {
	password := filepath.Join(w.TempDir(), "password")
	require.NoError(w, os.WriteFile(password, []byte("own"), 0o600))
	s := estate.Start(w, estate.Options{
		Shape: shape, Topics: []string{"t", "u"},
		Mirrors:     []estate.Mirror{{Name: "dc1", Keys: "topics: {include: ['.*']}, acls: {enabled: true, dry_run: true}"}},
		Fake:        []kfake.Opt{kfake.EnableSASL(), kfake.Superuser("PLAIN", "lockstep", "own")},
		FakeOf:      [2][]kfake.Opt{{kfake.Superuser("PLAIN", chosen("user"), appPassword)}},
		ClusterKeys: fmt.Sprintf(", sasl: {mechanism: PLAIN, username: lockstep, password_file: %q}", password),
	})
	s.ExpectEventually("status --check", 0, "")
	return s
}

// nameReader reads outputs, and notes in which of them each kind of name stands.
type nameReader struct {
	*estate.Deployment
	verbs map[string]string
	to    string      // the destination, as a switch calls it
	at    *world.Node // the instance that is asked
	shown map[string][]string
}

// renamedMechanism is a login under another mechanism's name.
type renamedMechanism struct{ sasl.Mechanism }

func (renamedMechanism) Name() string { return chosen("mechanism") }

// chooseNames starts clients, and makes what an administrator can make.
func (r *nameReader) chooseNames() {
	ctx := r.Context()
	login := plain.Auth{User: chosen("user"), Pass: appPassword}.AsMechanism()
	app := func(opts ...kgo.Opt) *kgo.Client {
		return r.Connect(chosen("client"), r.Front("dc1"), append(opts, kgo.SASL(login), kgo.Rack(chosen("rack")))...)
	}
	writer := app()
	require.NoError(r, writer.ProduceSync(ctx, &kgo.Record{Topic: "t"}, &kgo.Record{Topic: "u"}).FirstErr())
	_, err := writer.Request(ctx, &kmsg.ApiVersionsRequest{
		ClientSoftwareName:    chosen("software"),
		ClientSoftwareVersion: chosen("version"),
	})
	require.NoError(r, err)
	require.Error(r, r.Connect(chosen("client"), r.Front("dc1"), kgo.SASL(renamedMechanism{login})).Ping(ctx))

	member := app(kgo.ConsumerGroup(chosen("group")), kgo.InstanceID(chosen("instance")), kgo.ConsumeTopics("t"))
	require.NoError(r, member.PollFetches(ctx).Err())
	require.NoError(r, member.CommitUncommittedOffsets(ctx))
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: "u", LeaderEpoch: -1, Metadata: chosen("metadata")})
	require.NoError(r, kadm.NewClient(writer).CommitAllOffsets(ctx, chosen("idle"), offsets))

	open := app(kgo.TransactionalID(chosen("txn")), kgo.TransactionTimeout(15*time.Minute))
	require.NoError(r, open.BeginTransaction())
	require.NoError(r, open.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr())

	admin := kadm.NewClient(r.Connect("administrator", r.Source.Addr(0), kgo.SASL(login)))
	_, err = admin.CreateACLs(ctx, kadm.NewACLs().Groups(chosen("resource")).ResourcePatternType(kadm.ACLPatternLiteral).
		Operations(kadm.OpRead).Allow("User:"+chosen("principal")).AllowHosts("*"))
	require.NoError(r, err)
	_, err = admin.AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new(chosen("quota"))}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: quotaKey, Value: 1 << 20}},
	}})
	require.NoError(r, err)
	r.refuseTheValue()
	_, err = admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "compression.type", Value: new(chosen("value"))}}, "u")
	require.NoError(r, err)
}

// refuseTheValue makes the destination refuse the chosen value of a config, and repeat it as a broker does.
func (r *nameReader) refuseTheValue() {
	isChosen := func(c kmsg.IncrementalAlterConfigsRequestResourceConfig) bool {
		return c.Value != nil && *c.Value == chosen("value")
	}
	r.Destination.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.Destination.KeepControl()
		asked := req.(*kmsg.IncrementalAlterConfigsRequest).Resources[0]
		resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
		resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{{
			ResourceType: asked.ResourceType, ResourceName: asked.ResourceName,
			ErrorCode: kerr.InvalidConfig.Code, ErrorMessage: new("Invalid value " + chosen("value")),
		}}
		return resp, nil, slices.ContainsFunc(asked.Configs, isChosen)
	})
}

// readAll asks each instance, because only the one that mirrors a partition knows all about it.
func (r *nameReader) readAll() {
	for _, r.at = range r.Nodes() {
		r.readInstance()
	}
}

func (r *nameReader) readInstance() {
	for _, path := range pageData {
		r.readPage(strings.ReplaceAll(path, "NEW", r.to))
	}
	for _, lines := range verbLines {
		verb := lines[0]
		for _, flags := range lines[1:] {
			line := verb + " " + strings.ReplaceAll(flags, "NEW", r.to)
			r.readVerb(verb, line)
			for _, form := range []string{"--wide", "--json"} {
				if strings.Contains(r.verbs[verb], "| `"+form+"`") {
					r.readVerb(verb, line+" "+form)
				}
			}
		}
	}
}

func (r *nameReader) readVerb(verb, line string) {
	out, problems, _ := r.Shell(r.Context(), r.Net.Host("clients", "operator"), r.at.Dir, "lockstep "+line)
	require.NotRegexp(r, "unknown (flag|command)", problems, line)
	r.readWords(verb, line, problems)
	if strings.HasSuffix(line, "--json") && out != "" {
		r.readJSON(verb, line, []byte(out))
	} else {
		r.readWords(verb, line, out)
	}
}

func (r *nameReader) readPage(path string) {
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.at.Address(world.AdminPort)+"/v1/"+path, nil)
	require.NoError(r, err)
	resp, err := r.Net.Host("clients", "browser").Transport().RoundTrip(req)
	require.NoError(r, err)
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	require.NoError(r, err)
	r.readJSON("page", path, body)
}

// readProposal checks that the YAML of waves still selects the client.
func (r *nameReader) readProposal() {
	var file struct {
		Waves []struct{ Clients struct{ IDs []string } }
	}
	out := r.Expect("waves", 0, "waves:")
	require.NoError(r, yaml.Unmarshal([]byte(out), &file), out)
	require.NotEmpty(r, file.Waves, out)
	require.Regexp(r, "^(?:"+strings.Join(file.Waves[0].Clients.IDs, "|")+")$", chosen("client"))
}

func (r *nameReader) readJSON(source, line string, text []byte) {
	var all any
	require.NoError(r, json.Unmarshal(text, &all), "%s: %s", line, text)
	r.readValue(source, line, "", all)
}

// readValue reads a value of JSON. A name may stand alone as it is, but not under the keys that hold commands.
func (r *nameReader) readValue(source, line, key string, value any) {
	switch v := value.(type) {
	case map[string]any:
		for k, each := range v {
			r.readValue(source, line, "", k)
			r.readValue(source, line, k, each)
		}
	case []any:
		for _, each := range v {
			r.readValue(source, line, key, each)
		}
	case string:
		isCommand := slices.Contains([]string{"command", "commands", "elsewhere"}, key)
		isExpression := key == "ids" // those of a wave select clients by their ids
		if isExpression || (wholeName.MatchString(v) && !isCommand) {
			r.note(source, v)
		} else {
			r.readWords(source, line+", key "+key, v)
		}
	}
}

// readWords reads what is meant for a person.
func (r *nameReader) readWords(source, line, text string) {
	r.note(source, text)
	assert.NotRegexp(r, asCommand, text, "%s has made a command of a name", line)
	assert.NotRegexp(r, unquoted, text, "%s has not quoted a name", line)
}

func (r *nameReader) note(source, text string) {
	for _, m := range kindShown.FindAllStringSubmatch(text, -1) {
		r.shown[m[1]] = append(r.shown[m[1]], source)
	}
}
