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

// emptyLooks is how many looks must find a file empty or missing before that counts as meant. A shell empties a file
// before the command that fills it has begun.
const emptyLooks = 15

// file is a path with the key that names it. An empty path stands for no file.
type file struct{ key, path string }

// contents has the bytes of files by their paths.
type contents map[string][]byte

// setting puts what some files hold into TLS settings.
type setting func(*tls.Config)

// part is a group of files that belong together, such as a certificate and its key. Each part is loaded by itself, so
// that a broken key does not keep an authority's removal from taking effect.
type part struct {
	files     []file
	passwords string // a further file, which is needed only if the others are encrypted
	load      func(contents) (setting, error)
	emptied   setting // what an empty or missing file means; nil: it is only broken

	set    setting
	loaded [sha256.Size]byte // the state of the files from which set is
	seen   [sha256.Size]byte // their state at the last look
	looks  int               // how many looks in a row have found that state
	err    error             // why that state can't be loaded
}

// read returns the files' contents, and a digest of their state.
func (p *part) read() (content contents, state [sha256.Size]byte, first error) {
	content = contents{}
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
		content[p.passwords], _ = textfile.ReadSecret("password_file", p.passwords) // The certificate's part reports its error.
		digest.Write(content[p.passwords])
	}
	return content, [sha256.Size]byte(digest.Sum(nil)), first
}

func (p *part) open() error {
	content, state, err := p.read()
	if err != nil {
		return err
	}
	p.loaded = state
	p.set, err = p.load(content)
	return err
}

// look takes a change when two looks agree, because a half-written file may be valid and lack an authority. It returns
// each error once.
func (p *part) look() (changed bool, _ error) {
	content, state, err := p.read()
	if state != p.seen {
		p.seen = state
		p.looks = 0
	}
	p.looks++
	switch {
	case state == p.loaded:
		p.err = nil
	case p.looks == 2:
		p.err = cmp.Or(err, p.cutOff(content))
		if p.err == nil {
			p.err = p.take(content)
		}
		return p.err == nil, p.err
	case errors.Is(p.err, ErrOwnCertificate) && p.looks > 2: // That depends on other files too.
		p.err = p.take(content)
		return p.err == nil, nil
	case p.looks == emptyLooks && p.meansNone():
		p.set = p.emptied
		p.loaded = [sha256.Size]byte{}
		p.err = fmt.Errorf("%w; so no client's certificate is accepted any more", p.err)
		return true, p.err
	}
	return false, nil
}

func (p *part) take(content contents) error {
	set, err := p.load(content)
	if err == nil {
		p.set = set
		p.loaded = p.seen
	}
	return err
}

// cutOff is not asked at the start, where the blocks that are whole are better than none.
func (p *part) cutOff(content contents) error {
	for _, f := range p.files {
		if store.CutOff(content[f.path]) {
			return fmt.Errorf("%s: %s ends in the middle of a PEM block: write it again", f.key, f.path)
		}
	}
	return nil
}

func (p *part) meansNone() bool {
	return p.emptied != nil && (errors.Is(p.err, store.ErrNoEntry) || errors.Is(p.err, fs.ErrNotExist))
}

// files are settings made of files. The first load must succeed. Later, a part that can't be loaded stays as it was.
type files struct {
	what  string // for errors and logs
	base  *tls.Config
	parts []*part // Reload owns them

	current atomic.Pointer[tls.Config]
	broken  atomic.Pointer[error]
}

func newFiles(what string, base *tls.Config, parts ...*part) (*files, error) {
	for _, p := range parts {
		err := p.open()
		if err != nil {
			return nil, err
		}
	}
	f := &files{what: what, base: base, parts: parts}
	f.assemble()
	return f, nil
}

// assemble clones settings that have never been used, so the result has session tickets of its own.
func (f *files) assemble() {
	cfg := f.base.Clone()
	for _, p := range f.parts {
		p.set(cfg)
	}
	f.current.Store(cfg)
}

// What names the settings in logs.
func (f *files) What() string { return f.what }

// Reload looks at the files, and makes the settings anew if they have changed and the previous call has seen the same.
// What can't be loaded is an error once. Only one goroutine may call it.
func (f *files) Reload() (changed bool, news error) {
	var broken error
	for _, p := range f.parts {
		taken, err := p.look()
		changed = changed || taken
		news = errors.Join(news, err)
		broken = cmp.Or(broken, p.err)
	}
	if changed {
		f.assemble()
	}
	f.broken.Store(&broken)
	return changed, news
}

// Broken returns why the files could not be loaded at the last Reload, or nil.
func (f *files) Broken() error {
	err := f.broken.Load()
	if err == nil || *err == nil {
		return nil
	}
	return fmt.Errorf("TLS of %s: %w", f.what, *err)
}
