package secrets

import (
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	m.Run()
}

const page = "../../../../docs/how-to/secrets.md"

// row is one of the table.
type row struct {
	secret string
	keys   []string
	times  []time.Duration // in the order of the text
}

var (
	codeRE = regexp.MustCompile("`([^`]+)`")
	timeRE = regexp.MustCompile(`(\d+) (s|min)\b`)
)

func timesIn(text string) (times []time.Duration) {
	for _, m := range timeRE.FindAllStringSubmatch(text, -1) {
		n, _ := strconv.Atoi(m[1])
		times = append(times, time.Duration(n)*map[string]time.Duration{"s": time.Second, "min": time.Minute}[m[2]])
	}
	return times
}

// after returns the page from a text on.
func after(t *testing.T, text string) string {
	b, err := os.ReadFile(page)
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(b), text)
	require.True(t, found, "%s lacks %q", page, text)
	return rest
}

func rows(t *testing.T) (all []row) {
	table, _, _ := strings.Cut(after(t, "| the old one stops working |\n|---|---|---|---|\n"), "\n\n")
	for line := range strings.Lines(table) {
		cells := strings.Split(line, "|")
		require.Len(t, cells, 6, line)
		r := row{secret: strings.TrimSpace(cells[1]), times: timesIn(cells[3] + cells[4])}
		var under string
		for _, m := range codeRE.FindAllStringSubmatch(cells[2], -1) {
			if strings.HasSuffix(m[1], "_file") {
				r.keys = append(r.keys, under+m[1])
			} else {
				under = m[1] + "."
			}
		}
		all = append(all, r)
	}
	return all
}

// play changes a secret, and holds Lockstep to the times that its row states.
type play struct {
	times int // how many it expects
	run   func(t *testing.T, stated []time.Duration)
}

func plays() map[string]play {
	return map[string]play{
		"a listener's certificate":                     {1, listenerCertificate},
		"a CA of clients":                              {4, clientCA},
		"the last CA of clients":                       {2, lastClientCA},
		"the CA that vouches for clients":              {1, identityCA},
		"the clients' shared certificate":              {2, brokerCertificate},
		"a client's password with `swap`":              {4, clientPassword},
		"a user's entry":                               {4, userEntry},
		"a certificate's entry":                        {3, certificateEntry},
		"a user's password at the cluster with `swap`": {2, accountPassword},
		"a user's other secrets there":                 {0, accountSecrets},
		"an admin token":                               {0, adminTokens},
		"a peer's admin token":                         {0, peerToken},
		"Lockstep's password":                          {1, ownPassword},
		"Lockstep's OAuth token":                       {0, maker(brokerlogin.Mechanism).tokenFile},
		"Lockstep's OAuth client secret":               {0, maker(brokerlogin.Mechanism).clientSecret},
		"Lockstep's AWS keys":                          {0, maker(brokerlogin.Mechanism).awsFile},
		"Lockstep's AWS keys in the SDK's files":       {1, maker(brokerlogin.Mechanism).awsProfile},
		"Lockstep's Kerberos keys":                     {1, maker(brokerlogin.Mechanism).kerberosKeys},
		"Lockstep's certificate":                       {1, ownCertificate},
		"a CA of brokers":                              {1, brokerCA},
	}
}

func TestEachRowIsPlayed(t *testing.T) {
	left := plays()
	for _, r := range rows(t) {
		p, ok := left[r.secret]
		require.True(t, ok, "the row %q has no play", r.secret)
		require.Len(t, r.times, p.times, "the row %q states other times than its play tests", r.secret)
		delete(left, r.secret)
		t.Run(r.secret, func(t *testing.T) { p.run(t, r.times) })
	}
	require.Empty(t, slices.Collect(maps.Keys(left)), "these plays have no row")
}

// fileKeys returns the keys below a type that name a file.
func fileKeys(t reflect.Type, path string) (keys []string) {
	switch t.Kind() {
	case reflect.Slice:
		return fileKeys(t.Elem(), path+"[]")
	case reflect.Map:
		return fileKeys(t.Elem(), path+".NAME")
	case reflect.Pointer:
		return fileKeys(t.Elem(), path)
	case reflect.Struct:
		for f := range t.Fields() {
			if f.IsExported() {
				keys = append(keys, fileKeys(f.Type, strings.TrimPrefix(path+"."+f.Tag.Get("yaml"), "."))...)
			}
		}
	}
	if strings.HasSuffix(path, "_file") {
		keys = append(keys, path)
	}
	return keys
}

func TestEachKeyHasARow(t *testing.T) {
	older := strings.NewReplacer("destination.", "clusters[].", "mirrors[].source.", "clusters[].")
	var keys, listed []string
	for _, key := range slices.Concat(fileKeys(reflect.TypeFor[config.Config](), ""), fileKeys(reflect.TypeFor[config.UsersFile](), "")) {
		keys = append(keys, older.Replace(key))
	}
	for _, r := range rows(t) {
		listed = append(listed, r.keys...)
	}
	slices.Sort(keys)
	slices.Sort(listed)
	require.Equal(t, slices.Compact(keys), slices.Compact(listed), "the keys that name files, and those in %s", page)
}
