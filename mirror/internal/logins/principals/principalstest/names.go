// Package principalstest makes users' tables for tests.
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

// Names returns both directions between the clusters old and new, of which new swaps. An entry is "a=b" for a user's two names, or else
// YAML, which may name the file "secret".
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
	return principals.Translator{Table: files.Table(), To: epoch.SideDestination}, principals.Translator{Table: files.Table(), To: epoch.SideSource}
}
