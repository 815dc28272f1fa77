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

// Files follows the files that users_file names, and the passwords that those name. It is safe for concurrent use. A nil Files has
// a nil table.
type Files struct {
	config *config.Config
	table  atomic.Pointer[Table]

	// Follow owns these.
	own    [2]tlsconf.Own
	watch  watch
	parsed map[string]parsed // by path

	saltKey  string
	deriving chan struct{} // has a place for each derivation of SCRAM's keys that may run
	guesses  guesses
}

// Open reads the files, and refuses any mistake in them. It returns nil if the configuration swaps no logins.
func Open(c *config.Config) (*Files, error) {
	if c.UsersFile == "" {
		return nil, nil
	}
	f := &Files{config: c, saltKey: rand.Text(), deriving: make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))}
	f.watch.files = map[fileKey]*watched{}
	for _, path := range matches(c.UsersFile) {
		f.watch.content(fileKey{usersFile, path})
	}
	f.load()
	err := f.Broken()
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Table returns the users as they are now. Where a file has a mistake, it has what the file held before.
func (f *Files) Table() *Table {
	if f == nil {
		return nil
	}
	return f.table.Load()
}

// Broken returns why Lockstep would not start with the files as they are now, or nil. It names files and lines, and no secret.
func (f *Files) Broken() error {
	if f == nil {
		return nil
	}
	return f.Table().broken
}

// paths returns the users files that are watched. A pattern also matches nothing while its folder can't be listed, so only reading
// a file can show that it is gone.
func (f *Files) paths() (paths []string) {
	for k := range f.watch.files {
		if k.kind == usersFile {
			paths = append(paths, k.path)
		}
	}
	slices.Sort(paths)
	return paths
}

func (f *Files) load() {
	was := f.Table()
	r := newReader(f.config, was, &f.own, &f.watch)
	for side, c := range f.config.Sides() {
		r.note("", config.AddOwnLogin(&f.own[side], c.TLS, c.SASL))
	}
	f.parsed = r.readAll(f.paths(), f.parsed)
	f.watch.sweep()
	f.table.Store(r.Table)
	if was != nil {
		close(was.replaced)
	}
}

// retryLooks is after how many looks broken files are read again anyway. The cause may be a file that is not watched, such as a keytab.
const retryLooks = 30

// Follow looks at the files until ctx ends.
func (f *Files) Follow(ctx context.Context, every time.Duration, log *slog.Logger) {
	for looks := 1; backoff.Sleep(ctx, every); looks++ {
		before := f.Broken()
		changed := f.look()
		if !changed && (before == nil || looks%retryLooks != 0) {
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

// look reports whether a file has changed.
func (f *Files) look() bool {
	for _, path := range matches(f.config.UsersFile) {
		f.watch.expect(fileKey{usersFile, path})
	}
	return f.watch.look()
}
