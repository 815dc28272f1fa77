package tlsconf

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/store"
)

// emptyPolls is the number of consecutive polls that must find a file empty or missing before Lockstep treats that as intended. The delay
// is needed because a shell empties a file before the command that writes the new content has started.
const emptyPolls = 15

// file is the path of a TLS file, together with the configuration key that gave the path, for error messages. An empty path means that no
// file is configured.
type file struct{ key, path string }

// fileContents maps the paths of TLS files to the bytes that were read from them.
type fileContents map[string][]byte

// applyFunc is a function that stores loaded certificates or certificate authorities in a tls.Config.
type applyFunc func(*tls.Config)

// fileGroup is a group of TLS files that are reloaded together, such as a certificate and its key. Each group is loaded separately, so that
// the removal of a certificate authority takes effect even if a key file is broken.
type fileGroup struct {
	files        []file
	passwords    string // the path of the password file, which is needed only if the files are encrypted
	load         func(fileContents) (applyFunc, error)
	applyIfEmpty applyFunc // applyIfEmpty replaces apply when a file stays empty or missing. If it is nil, such a file is only an error.

	apply        applyFunc
	loadedDigest [sha256.Size]byte // the digest of the files when apply was loaded from them
	lastDigest   [sha256.Size]byte // the digest of the files at the last poll
	stablePolls  int               // the number of consecutive polls that have found lastDigest
	err          error             // why the files with lastDigest can't be loaded
}

// read returns the contents of the files, a digest that changes whenever the files change, and the first error.
func (p *fileGroup) read() (content fileContents, state [sha256.Size]byte, first error) {
	content = fileContents{}
	digest := sha256.New()
	for _, f := range p.files {
		if f.path == "" {
			continue
		}
		b, err := textfile.ReadSecret(f.key, f.path)
		content[f.path] = b
		first = cmp.Or(first, err)
		fmt.Fprintf(digest, "%v %d\x00%s", err, len(b), b)
	}
	if p.passwords != "" {
		// The error is ignored, because the certificate's group reads the same file and reports the error.
		content[p.passwords], _ = textfile.ReadSecret("password_file", p.passwords)
		digest.Write(content[p.passwords])
	}
	return content, [sha256.Size]byte(digest.Sum(nil)), first
}

func (p *fileGroup) open() error {
	content, state, err := p.read()
	if err != nil {
		return err
	}
	p.loadedDigest = state
	p.apply, err = p.load(content)
	return err
}

// poll reads the files, and loads them if they have changed. It waits until two consecutive polls find the same content, because a
// half-written file may be valid and still lack a certificate authority. Each error is returned only once.
func (p *fileGroup) poll() (changed bool, _ error) {
	content, state, err := p.read()
	if state != p.lastDigest {
		p.lastDigest = state
		p.stablePolls = 0
	}
	p.stablePolls++
	switch {
	case state == p.loadedDigest:
		p.err = nil
	case p.stablePolls == 2:
		p.err = cmp.Or(err, p.checkComplete(content))
		if p.err == nil {
			p.err = p.loadChanged(content)
		}
		return p.err == nil, p.err
	case errors.Is(p.err, ErrOwnCertificate) && p.stablePolls > 2:
		// This error also depends on the files of Lockstep's own certificate, so every poll tries again.
		p.err = p.loadChanged(content)
		return p.err == nil, nil
	case p.stablePolls == emptyPolls && p.emptyOrMissing():
		p.apply = p.applyIfEmpty
		p.loadedDigest = [sha256.Size]byte{}
		p.err = fmt.Errorf("%w; so no client's certificate is accepted any more", p.err)
		return true, p.err
	}
	return false, nil
}

func (p *fileGroup) loadChanged(content fileContents) error {
	set, err := p.load(content)
	if err == nil {
		p.apply = set
		p.loadedDigest = p.lastDigest
	}
	return err
}

// checkComplete returns an error if a file ends in the middle of a PEM block. The first load skips this check, because at startup the
// complete blocks are better than no blocks.
func (p *fileGroup) checkComplete(content fileContents) error {
	for _, f := range p.files {
		if store.EndsInsideBlock(content[f.path]) {
			return fmt.Errorf("%s: %s ends in the middle of a PEM block: write it again", f.key, f.path)
		}
	}
	return nil
}

func (p *fileGroup) emptyOrMissing() bool {
	return p.applyIfEmpty != nil && (errors.Is(p.err, store.ErrNoEntry) || errors.Is(p.err, fs.ErrNotExist))
}

// files is a tls.Config that is built from certificate and key files, and is rebuilt when those files change. The first load must succeed.
// If some files can't be loaded later, their previous content stays in use.
type files struct {
	what   string // describes the settings in errors and logs
	base   *tls.Config
	groups []*fileGroup // used only by the goroutine that calls Reload

	current atomic.Pointer[tls.Config]
	loadErr atomic.Pointer[error]
}

func newFiles(what string, base *tls.Config, groups ...*fileGroup) (*files, error) {
	for _, p := range groups {
		err := p.open()
		if err != nil {
			return nil, err
		}
	}
	f := &files{what: what, base: base, groups: groups}
	f.assemble()
	return f, nil
}

// assemble builds a new tls.Config from the loaded files, and makes it the current one. It clones f.base, which no connection has ever
// used, so the result doesn't accept older session tickets.
func (f *files) assemble() {
	cfg := f.base.Clone()
	for _, p := range f.groups {
		p.apply(cfg)
	}
	f.current.Store(cfg)
}

// Description returns the name of the settings for logs.
func (f *files) Description() string { return f.what }

// Reload reads the files, and rebuilds the TLS settings if the files have changed and the previous call found the same new content. If
// files can't be loaded, only one call returns the error. Only one goroutine may call Reload.
func (f *files) Reload() (changed bool, newErrs error) {
	var broken error
	for _, p := range f.groups {
		reloaded, err := p.poll()
		changed = changed || reloaded
		newErrs = errors.Join(newErrs, err)
		broken = cmp.Or(broken, p.err)
	}
	if changed {
		f.assemble()
	}
	f.loadErr.Store(&broken)
	return changed, newErrs
}

// LoadError returns why the files could not be loaded at the last Reload, or nil.
func (f *files) LoadError() error {
	err := f.loadErr.Load()
	if err == nil || *err == nil {
		return nil
	}
	return fmt.Errorf("TLS of %s: %w", f.what, *err)
}
