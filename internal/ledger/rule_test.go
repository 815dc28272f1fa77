package ledger

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// eachSource calls f with the folder and the text of each of the product's files.
func eachSource(t *testing.T, f func(file, text string)) {
	root := os.DirFS("../..")
	for _, top := range []string{"cmd", "internal", "mirror", "proxy"} {
		require.NoError(t, fs.WalkDir(root, top, func(name string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() && slices.Contains([]string{"test", "testdata", "proxytest"}, d.Name()) {
				return fs.SkipDir
			}
			if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
				return err
			}
			text, err := fs.ReadFile(root, name)
			f(name, string(text))
			return err
		}))
	}
}

// Each of these was once done in many places and in many ways, and the races lay between those.
func TestEachJobHasItsFewPlaces(t *testing.T) {
	for advice, rule := range map[string]struct {
		pattern string
		places  []string // files, or folders
	}{
		"wait with View.Sync or View.SyncedSince; FreshAt is only for what people are told, and for judging leases": {
			`\.FreshAt\b`,
			[]string{
				"cmd/internal/app/status.go", "internal/status/monitor/facts.go",
				"internal/zeroloss/enforcer", "internal/ledger/restore/rename.go",
				"internal/control/select.go", "mirror/status_uncopied_topics.go",
			},
		},
		"compare times with View.SyncedSince": {`FreshAt\(\)\.(After|Before|Sub|Compare)`, nil},
		"ask View.Role or View.ClientLocation, and add a column to the table in internal/switchover/sites if need be": {
			`\b([vV]iew|v|theirs|o\.Source|o\.Destination)\.Switch\(`, []string{
				"internal/status/monitor", "internal/zeroloss/enforcer",
				"internal/ledger", "internal/waves/wavenote", "internal/switchover", "mirror",
			},
		},
		"ask the attempt's otherCluster, which attempt.New has chosen for the installation's shape": {`\.TwoWay\(\)`, []string{
			"cmd/internal/app", "cmd/internal/cli", "cmd/internal/verbs/check",
			"cmd/internal/clients/parity", "cmd/internal/verbs/peer", "internal/config",
		}},
		"only the one driver opens and shuts fronts": {
			`\.Fence\(ctx\)|\.HoldTransactions\(|[fF]ront(\(.*\))?\.Open\(`, []string{"internal/switchover/front/driver.go"},
		},
	} {
		pattern, unused := regexp.MustCompile(rule.pattern), slices.Clone(rule.places)
		eachSource(t, func(file, text string) {
			here := func(place string) bool { return place == file || place == path.Dir(file) }
			if found := pattern.FindString(text); found != "" {
				unused = slices.DeleteFunc(unused, here)
				assert.True(t, slices.ContainsFunc(rule.places, here), "%s has %s: %s", file, found, advice)
			}
		})
		assert.Empty(t, unused, "these places are not needed any more")
	}
}
