// Package principalstest builds tables of users for tests. Such a table maps a user's name on one cluster to the name on the other cluster.
package principalstest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// Names builds a table of users for two clusters called old and new, and returns its mappings in both directions. Lockstep swaps logins at
// the cluster new. Each entry is either "a=b", for a user called a on old and b on new, or an entry of the users file in YAML. The YAML may
// refer to a file called "secret".
func Names(t testing.TB, entries ...string) (forth, back principals.Translator) {
	t.Helper()
	var list []string
	for _, e := range entries {
		a, b, short := strings.Cut(e, "=")
		if short && !strings.HasPrefix(e, "{") {
			e = fmt.Sprintf(`{at: {old: {principal: "User:%s"}, new: {principal: "User:%s"}}}`, a, b)
		}
		list = append(list, e)
	}
	dir := t.TempDir()
	c := &config.Config{
		UsersFile: filepath.Join(dir, "users.yaml"),
		Clusters:  []config.Cluster{{Name: "old"}, {Name: "new", ClientLogins: config.LoginsSwap}},
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), []byte("secret"), 0o600))
	require.NoError(t, os.WriteFile(c.UsersFile, []byte("users: ["+strings.Join(list, ", ")+"]"), 0o600))
	files, err := users.Open(c)
	require.NoError(t, err)
	return principals.Translator{
		Table: files.Table(),
		To:    epoch.SideDestination,
	}, principals.Translator{Table: files.Table(), To: epoch.SideSource}
}
