package users

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// Files loads the users for whom Lockstep swaps logins, and reloads them when their files change. It watches the files that the setting
// users_file matches, and the password files that they refer to. It is safe for concurrent use. A nil Files has a nil table.
type Files struct {
	config *config.Config
	table  atomic.Pointer[Table]

	// After Open, only the goroutine of Follow uses own, watcher and parsed.
	own     [2]tlsconf.OwnNames
	watcher watcher
	parsed  map[string]parsedFile // by path

	saltKey  string
	deriving chan struct{} // a semaphore that limits concurrent derivations of SCRAM keys
	throttle guessThrottle
}

// Open reads the users files, and returns an error if they contain any mistake. It returns nil if the configuration swaps no logins.
func Open(c *config.Config) (*Files, error) {
	if c.UsersFile == "" {
		return nil, nil
	}
	f := &Files{config: c, saltKey: rand.Text(), deriving: make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))}
	f.watcher.files = map[fileKey]*watchedFile{}
	for _, path := range matches(c.UsersFile) {
		f.watcher.content(fileKey{usersFile, path})
	}
	f.load()
	err := f.Broken()
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Table returns the current users. For a file that has a mistake, the table keeps the file's earlier entries.
func (f *Files) Table() *Table {
	if f == nil {
		return nil
	}
	return f.table.Load()
}

// Broken returns the error that would prevent Lockstep from starting with the current files, or nil. The error gives file names and line
// numbers, and contains no secret.
func (f *Files) Broken() error {
	if f == nil {
		return nil
	}
	return f.Table().broken
}

// paths returns the users files that are being watched. It doesn't evaluate the glob pattern again, because a folder that can't be listed
// would then look as if its files were deleted. Only reading a file can show that the file is deleted.
func (f *Files) paths() (paths []string) {
	for k := range f.watcher.files {
		if k.kind == usersFile {
			paths = append(paths, k.path)
		}
	}
	slices.Sort(paths)
	return paths
}

func (f *Files) load() {
	was := f.Table()
	r := newTableBuilder(f.config, was, &f.own, &f.watcher)
	for side, c := range f.config.LoginClusters() {
		r.addMistake("", config.AddOwnLogin(&f.own[side], c.TLS, c.SASL))
	}
	f.parsed = r.readAll(f.paths(), f.parsed)
	f.watcher.sweep()
	f.table.Store(r.Table)
	if was != nil {
		close(was.replaced)
	}
}

// retryPolls is the number of polls after which broken files are reloaded even though no change was detected. The error may be caused by a
// file that is not watched, such as a keytab.
const retryPolls = 30

// Follow polls the files until ctx ends, and reloads the users when a file has changed.
func (f *Files) Follow(ctx context.Context, every time.Duration, log *slog.Logger) {
	for polls := 1; backoff.Sleep(ctx, every); polls++ {
		before := f.Broken()
		changed := f.poll()
		if !changed && (before == nil || polls%retryPolls != 0) {
			continue
		}
		f.load()
		err := f.Broken()
		if changed || err == nil {
			log.Info("the users are reloaded", "users", len(f.Table().all))
		}
		if err != nil && err.Error() != fmt.Sprint(before) {
			log.Error("a users file is broken, and Lockstep can't start with it", "err", err)
		}
	}
}

// poll checks the files once, and reports whether any file has changed.
func (f *Files) poll() bool {
	for _, path := range matches(f.config.UsersFile) {
		f.watcher.expect(fileKey{usersFile, path})
	}
	return f.watcher.poll()
}
