package users

import (
	"context"
	"crypto/rand"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"runtime"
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
	own    [2]tlsconf.Own
	table  atomic.Pointer[Table]
	broken atomic.Pointer[error]
	read   stamps // of the last attempt; Follow owns them

	saltKey  string
	deriving chan struct{} // has a place for each derivation of SCRAM's keys that may run
	guesses  guesses
}

// Open reads the files. It returns nil if the configuration swaps no logins.
func Open(c *config.Config) (*Files, error) {
	if c.UsersFile == "" {
		return nil, nil
	}
	f := &Files{config: c, saltKey: rand.Text(), deriving: make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))}
	if err := f.load(); err != nil {
		return nil, err
	}
	return f, nil
}

// Table returns the newest table that was whole.
func (f *Files) Table() *Table {
	if f == nil {
		return nil
	}
	return f.table.Load()
}

// Broken returns what is wrong with the files as they are now, or nil. It names a file and a line, and no secret.
func (f *Files) Broken() error {
	if f == nil {
		return nil
	}
	return *f.broken.Load()
}

// paths returns the pattern itself if nothing matches, so that reading it says why.
func (f *Files) paths() []string {
	if paths, _ := filepath.Glob(f.config.UsersFile); len(paths) > 0 { // the configuration has checked the pattern
		return paths
	}
	return []string{f.config.UsersFile}
}

func (f *Files) load() (err error) {
	defer func() { f.broken.Store(&err) }()
	paths := f.paths()
	f.read = stamps{}
	f.read.take(paths...)
	for side, c := range f.config.Sides() {
		if err := config.AddOwnLogin(&f.own[side], c.TLS, c.SASL); err != nil {
			return err
		}
	}
	r := reader{config: f.config, was: f.Table(), own: &f.own, read: f.read}
	if err = r.readAll(paths); err == nil {
		f.table.Store(r.Table)
	}
	return err
}

// retryLooks is after how many looks broken files are read again anyway. The cause may be a file that has no stamp, such as a keytab.
const retryLooks = 30

// Follow looks at the files until ctx ends. It takes a change only when two looks agree, because a half-written file may be valid
// and lack users.
func (f *Files) Follow(ctx context.Context, every time.Duration, log *slog.Logger) {
	var last stamps
	for looks := 1; backoff.Sleep(ctx, every); looks++ {
		now, before := stamps{}, f.Broken()
		now.take(f.paths()...)
		for path := range f.read {
			now.take(path)
		}
		settled := now.equal(last)
		if last = now; !settled || now.equal(f.read) && (before == nil || looks%retryLooks != 0) {
			continue
		}
		switch err := f.load(); {
		case err == nil:
			log.Info("the users are reloaded", "users", len(f.Table().all))
		case before == nil || before.Error() != err.Error():
			log.Error("the changed users are not taken: everything stays as it was, but Lockstep can't start with these files", "err", err)
		}
	}
}

// stamps tell whether files have changed, without reading thousands of them. That of a missing file is nil.
type stamps map[string]fs.FileInfo

func (s stamps) take(paths ...string) {
	for _, path := range paths {
		if _, has := s[path]; !has && path != "" {
			s[path], _ = os.Stat(path) // reading it says what is wrong
		}
	}
}

func (s stamps) equal(o stamps) bool {
	return maps.EqualFunc(s, o, func(a, b fs.FileInfo) bool {
		if a == nil || b == nil {
			return a == b
		}
		return os.SameFile(a, b) && a.Mode() == b.Mode() && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
	})
}
