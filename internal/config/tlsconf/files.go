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
	files     []file
	passwords string // the path of the password file, which is needed only if the files are encrypted
	load      func(fileContents) (applyFunc, error)
	// applyIfEmpty replaces apply when a file stays empty or missing. If applyIfEmpty is nil, such a file causes an error, and the previous
	// content stays in use.
	applyIfEmpty applyFunc

	apply        applyFunc
	loadedDigest [sha256.Size]byte // the digest of the files' content that is in use
	lastDigest   [sha256.Size]byte // the digest of the files at the last poll
	stablePolls  int               // the number of consecutive polls that have found lastDigest
	err          error             // the error from loading the files' current content, or nil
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
		// Here the password file is read for the certificate authorities' files. It is also read together with Lockstep's certificate and
		// key, and an error is reported there. So the error can be ignored here.
		content[p.passwords], _ = textfile.ReadSecret("password_file", p.passwords)
		digest.Write(content[p.passwords])
	}
	return content, [sha256.Size]byte(digest.Sum(nil)), first
}

func (p *fileGroup) open() error {
	content, digest, err := p.read()
	if err != nil {
		return err
	}
	p.loadedDigest = digest
	p.apply, err = p.load(content)
	return err
}

// poll reads the files, and loads them if they have changed. It waits until two consecutive polls find the same content, because a
// half-written file may be valid and still lack a certificate authority. Each error is returned only once.
func (p *fileGroup) poll() (changed bool, _ error) {
	content, digest, err := p.read()
	if digest != p.lastDigest {
		p.lastDigest = digest
		p.stablePolls = 0
	}
	p.stablePolls++
	switch {
	case digest == p.loadedDigest:
		p.err = nil
	case p.stablePolls == 2:
		p.err = cmp.Or(err, p.checkComplete(content))
		if p.err == nil {
			p.err = p.loadChanged(content)
		}
		return p.err == nil, p.err
	case errors.Is(p.err, ErrOwnCertificate) && p.stablePolls > 2:
		// The certificate in these files was rejected, because it has the same subject as Lockstep's own certificate. Lockstep's own
		// certificate may be replaced while these files stay the same. So every poll tries again.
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
	apply, err := p.load(content)
	if err == nil {
		p.apply = apply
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

// reloadableConfig holds a tls.Config that is built from certificate and key files, and rebuilds it when those files change. The first load
// must succeed. If some files can't be loaded later, their previous content stays in use.
type reloadableConfig struct {
	what   string // describes the settings in errors and logs
	base   *tls.Config
	groups []*fileGroup // used only by the goroutine that calls Reload

	current atomic.Pointer[tls.Config]
	loadErr atomic.Pointer[error]
}

func newReloadableConfig(what string, base *tls.Config, groups ...*fileGroup) (*reloadableConfig, error) {
	for _, p := range groups {
		err := p.open()
		if err != nil {
			return nil, err
		}
	}
	f := &reloadableConfig{what: what, base: base, groups: groups}
	f.assemble()
	return f, nil
}

// assemble builds a new tls.Config from the loaded files, and makes it the current one. The new tls.Config rejects all earlier session
// tickets. That is because it is cloned from f.base, which no connection uses, and which therefore has no ticket keys.
func (f *reloadableConfig) assemble() {
	cfg := f.base.Clone()
	for _, p := range f.groups {
		p.apply(cfg)
	}
	f.current.Store(cfg)
}

// Description returns the name of the settings for logs.
func (f *reloadableConfig) Description() string { return f.what }

// Reload reads the files, and rebuilds the TLS settings if the files have changed. A change takes effect only when two consecutive calls
// find the same content. An error in the files is returned once, not by every call. Only one goroutine may call Reload.
func (f *reloadableConfig) Reload() (changed bool, newErrs error) {
	var loadErr error
	for _, p := range f.groups {
		reloaded, err := p.poll()
		changed = changed || reloaded
		newErrs = errors.Join(newErrs, err)
		loadErr = cmp.Or(loadErr, p.err)
	}
	if changed {
		f.assemble()
	}
	f.loadErr.Store(&loadErr)
	return changed, newErrs
}

// LoadError returns why the files could not be loaded at the last Reload, or nil.
func (f *reloadableConfig) LoadError() error {
	err := f.loadErr.Load()
	if err == nil || *err == nil {
		return nil
	}
	return fmt.Errorf("TLS of %s: %w", f.what, *err)
}
