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

// A half-written file may be valid and lack users or passwords. So a change counts only when several looks in a row have read the
// same, and a table is made from exactly what they have read.
const (
	settledLooks = 2
	// blankLooks is higher, because a command whose output is redirected leaves the file empty for as long as it runs.
	blankLooks = 4
	// patientLooks is how long settled files wait for one that is still changing. A user may be on its way from one to the other.
	patientLooks = 2
)

// kind is the key that names a file.
type kind string

const (
	usersFile       kind = "users_file"
	clientPassword  kind = "client.password_file"
	accountPassword kind = "sasl.password_file"
)

// content is what one look has read in a file.
type content struct {
	text    string
	err     error // It quotes no secret.
	missing bool
	blank   bool // It has nothing but white space.
}

// gone reports whether somebody has taken the content away. Any other error leaves open what the file holds.
func (c content) gone() bool { return c.missing || c.blank }

func (c content) equal(o content) bool {
	if c.missing || o.missing {
		return c.missing == o.missing
	}
	return c.text == o.text && c.blank == o.blank && fmt.Sprint(c.err) == fmt.Sprint(o.err)
}

type fileKey struct {
	kind kind
	path string
}

func (k fileKey) read() (c content) {
	b, err := config.ReadFile(k.path)
	b = textfile.UTF8(b)
	c.missing = errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	c.blank = err == nil && len(bytes.TrimSpace(b)) == 0
	switch {
	case k.kind == accountPassword:
		c.text, c.err = brokerlogin.Password(config.SASL{PasswordFile: k.path})
	case k.kind == clientPassword && (c.gone() || errors.As(err, new(*fs.PathError))):
		c.err = whyNoSecret(k)
	case k.kind == clientPassword && err != nil:
		c.err = fmt.Errorf("%s: %s is larger than 1 MiB", k.kind, k.path)
	case err != nil:
		c.err = config.UsersError(err)
	default:
		c.text = string(b)
	}
	return c
}

// whyNoSecret leaves the words to package brokerlogin, which knows how much of a file's name may be repeated.
func whyNoSecret(k fileKey) error {
	_, err := brokerlogin.ReadSecret(string(k.kind), k.path)
	if err == nil {
		return fmt.Errorf("%s: %s is being written", k.kind, k.path)
	}
	return err
}

// watched is one file.
type watched struct {
	stamp fs.FileInfo // from before seen was read; nil if there is none
	seen  content     // at the last look
	looks int         // how many in a row have seen it
	taken content     // what tables are made from
	used  bool        // since the last sweep
}

func (w *watched) look(k fileKey) {
	stamp, _ := os.Stat(k.path) // Reading it says what is wrong.
	// The stamps spare reading thousands of files. They miss a second write within one tick of the disk's clock.
	if w.looks >= settledLooks && w.seen.err == nil && sameStamp(stamp, w.stamp) {
		w.looks++
		return
	}
	now := k.read()
	if !now.equal(w.seen) {
		w.seen = now
		w.looks = 0
	}
	w.stamp = stamp
	w.looks++
}

func sameStamp(a, b fs.FileInfo) bool {
	return a != nil && b != nil && os.SameFile(a, b) && a.Mode() == b.Mode() && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

func (w *watched) settled() bool {
	if w.seen.blank {
		return w.looks >= blankLooks
	}
	return w.looks >= settledLooks
}

// watch knows the content of each file that the table needs. One goroutine at a time may use it.
type watch struct {
	files  map[fileKey]*watched
	waited int // looks for which settled changes have been held back
}

// content reads a file at once if it is not watched yet.
func (w *watch) content(k fileKey) content {
	f := w.files[k]
	if f == nil {
		f = &watched{}
		f.look(k)
		f.taken = f.seen
		w.files[k] = f
	}
	f.used = true
	return f.taken
}

// expect watches a file that has just appeared. It counts as missing until it has settled.
func (w *watch) expect(k fileKey) {
	if w.files[k] == nil {
		w.files[k] = &watched{taken: k.missing()}
	}
}

func (k fileKey) missing() content {
	return content{missing: true, err: &fs.PathError{Op: "open", Path: k.path, Err: syscall.ENOENT}}
}

// sweep forgets the files that nobody has asked for since the last sweep, and the users files that are deleted.
func (w *watch) sweep() {
	maps.DeleteFunc(w.files, func(k fileKey, f *watched) bool {
		// A users file that has just appeared is missing only in taken. It must stay watched until its content has settled.
		deleted := k.kind == usersFile && f.taken.missing && f.seen.missing
		return !f.used || deleted
	})
	for _, f := range w.files {
		f.used = false
	}
}

// look reads the files that may have changed, and reports whether it has taken a change.
func (w *watch) look() bool {
	var settled []*watched
	changing := false
	for k, f := range w.files {
		f.look(k)
		switch {
		case f.seen.equal(f.taken):
		case f.settled():
			settled = append(settled, f)
		default:
			changing = true
		}
	}
	if len(settled) > 0 && changing && w.waited < patientLooks {
		w.waited++
		return false
	}
	w.waited = 0
	for _, f := range settled {
		f.taken = f.seen
	}
	return len(settled) > 0
}
