package users

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"syscall"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// A half-written file may be valid but lack users or passwords. So a change is accepted only after several consecutive polls have read the
// same content. The table of users is then built from exactly that content.
const (
	settledPolls = 2
	// blankPolls is how many polls in a row must find a file empty before the change is accepted. It is higher than settledPolls, because a
	// file stays empty while a command with redirected output is still running.
	blankPolls = 4
	// maxDelayPolls is for how many polls one file's finished change may wait while another file is still changing. Waiting lets both
	// changes take effect together. Otherwise a user that the operator moves from one file to the other could briefly be in neither.
	maxDelayPolls = 2
)

// fileKind says whether a watched file is a users file, a client's password file or a cluster account's password file. Its value is the
// configuration key that refers to the file.
type fileKind string

const (
	usersFile       fileKind = "users_file"
	clientPassword  fileKind = "client.password_file"
	accountPassword fileKind = "sasl.password_file"
)

// fileContent is the result of reading a users file or a password file once: the text or an error, and whether the file is missing or
// blank.
type fileContent struct {
	text    string
	err     error // never quotes a secret
	missing bool
	blank   bool // the file contains only white space
}

// gone reports whether the file was deleted or emptied. After any other error, the file's content is unknown.
func (c fileContent) gone() bool { return c.missing || c.blank }

func (c fileContent) equal(o fileContent) bool {
	if c.missing || o.missing {
		return c.missing == o.missing
	}
	return c.text == o.text && c.blank == o.blank && fmt.Sprint(c.err) == fmt.Sprint(o.err)
}

// fileKey identifies a users file or password file that is watched for changes, by its kind and its path.
type fileKey struct {
	kind fileKind
	path string
}

func (k fileKey) read() (c fileContent) {
	b, err := config.ReadFile(k.path)
	b = textfile.UTF8(b)
	c.missing = errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	c.blank = err == nil && len(bytes.TrimSpace(b)) == 0
	switch {
	case k.kind == accountPassword:
		c.text, c.err = brokerlogin.Password(config.SASL{PasswordFile: k.path})
	case k.kind == clientPassword && (c.gone() || errors.As(err, new(*fs.PathError))):
		c.err = secretReadError(k)
	case k.kind == clientPassword && err != nil:
		c.err = fmt.Errorf("%s: %s is larger than 1 MiB", k.kind, k.path)
	case err != nil:
		c.err = config.UsersError(err)
	default:
		c.text = string(b)
	}
	return c
}

// secretReadError returns the error for a password file that could not be read. It gets the message from package brokerlogin, which decides
// how much of the file's name is safe to show.
func secretReadError(k fileKey) error {
	_, err := brokerlogin.ReadSecret(string(k.kind), k.path)
	if err == nil {
		return fmt.Errorf("%s: %s is being written", k.kind, k.path)
	}
	return err
}

// watchedFile is the polling state of one users file or password file: the content last read, how long that content has been unchanged, and
// the content that is in force.
type watchedFile struct {
	info     fs.FileInfo // the file's metadata from just before the content in the field seen was read; nil if unavailable
	seen     fileContent // the content at the last poll
	polls    int         // how many polls in a row have read the same content
	accepted fileContent // the last content that stopped changing; the table of users is built from it
	used     bool        // the content was requested since the last sweep
}

func (w *watchedFile) poll(k fileKey) {
	info, _ := os.Stat(k.path) // If Stat fails, the read below reports the error.
	// Comparing the files' metadata avoids reading thousands of files at each poll. The comparison misses a second write within one tick of
	// the file system's clock.
	if w.polls >= settledPolls && w.seen.err == nil && sameFileInfo(info, w.info) {
		w.polls++
		return
	}
	now := k.read()
	if !now.equal(w.seen) {
		w.seen = now
		w.polls = 0
	}
	w.info = info
	w.polls++
}

func sameFileInfo(a, b fs.FileInfo) bool {
	return a != nil && b != nil && os.SameFile(a, b) && a.Mode() == b.Mode() && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

func (w *watchedFile) settled() bool {
	if w.seen.blank {
		return w.polls >= blankPolls
	}
	return w.polls >= settledPolls
}

// watcher polls the users files and password files, and keeps the content of each file. It accepts a change only when the file has stopped
// changing, so that a half-written file is not used. Only one goroutine at a time may use it.
type watcher struct {
	files map[fileKey]*watchedFile
	// waited counts the polls for which a file's finished change has been held back, because another file is still changing.
	waited int
}

// content returns a file's accepted content, which is the last content that stopped changing. If the file is not watched yet, content reads
// it at once, and begins to watch it.
func (w *watcher) content(k fileKey) fileContent {
	f := w.files[k]
	if f == nil {
		f = &watchedFile{}
		f.poll(k)
		f.accepted = f.seen
		w.files[k] = f
	}
	f.used = true
	return f.accepted
}

// expect begins to watch a file that has just appeared. The file counts as missing until its content has stopped changing.
func (w *watcher) expect(k fileKey) {
	if w.files[k] == nil {
		w.files[k] = &watchedFile{accepted: k.missing()}
	}
}

func (k fileKey) missing() fileContent {
	return fileContent{missing: true, err: &fs.PathError{Op: "open", Path: k.path, Err: syscall.ENOENT}}
}

// sweep stops watching the files whose content was not requested since the last sweep, and the users files that are deleted.
func (w *watcher) sweep() {
	maps.DeleteFunc(w.files, func(k fileKey, f *watchedFile) bool {
		// f.accepted is the content that is in force, and f.seen is what the last poll has read. A users file counts as deleted only if
		// both say that it is missing. A new file must stay watched, although f.accepted says "missing" until the file has stopped
		// changing.
		deleted := k.kind == usersFile && f.accepted.missing && f.seen.missing
		return !f.used || deleted
	})
	for _, f := range w.files {
		f.used = false
	}
}

// poll reads the files that may have changed, and reports whether it has accepted a change.
func (w *watcher) poll() bool {
	var settled []*watchedFile
	changing := false
	for k, f := range w.files {
		f.poll(k)
		switch {
		case f.seen.equal(f.accepted):
		case f.settled():
			settled = append(settled, f)
		default:
			changing = true
		}
	}
	if len(settled) > 0 && changing && w.waited < maxDelayPolls {
		w.waited++
		return false
	}
	w.waited = 0
	for _, f := range settled {
		f.accepted = f.seen
	}
	return len(settled) > 0
}
