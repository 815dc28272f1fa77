package textfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"
)

// These limit a file's size, in MiB. A truststore may have every public authority, and a keytab many principals.
const (
	maxText  = 1
	maxStore = 16
)

// ReadSecret returns the bytes of the file that a key or a flag names. People paste a secret in place of its file's
// name, so an error repeats only as much of the path as exists.
func ReadSecret(key, path string) ([]byte, error) { return read(key, path, maxStore) }

func read(key, path string, mebibytes int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, Unnamed(path, err))
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, int64(mebibytes)<<20+1))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	if len(b) > mebibytes<<20 {
		return nil, fmt.Errorf("%s: %s is larger than %d MiB", key, path, mebibytes)
	}
	return b, nil
}

// Unnamed returns the error of opening a path, without the part of the path that does not exist.
func Unnamed(path string, err error) error {
	failed, ok := errors.AsType[*fs.PathError](err)
	if !ok || exists(path) {
		return err
	}
	if strings.Contains(path, "-----BEGIN") {
		return errors.New("it takes the name of a file, and has PEM text: save the text in a file, and name that")
	}
	folder, missing := split(path)
	where := "in " + folder
	similar := similarName(folder, missing)
	if similar != "" {
		where += ", which has " + similar
	}
	return fmt.Errorf("%w %s (the name is not repeated here, in case it is the secret itself)", failed.Err, where)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// split returns the longest beginning of a path that exists, and the name that follows it.
func split(path string) (folder, missing string) {
	folder, err := filepath.Abs(path)
	if err != nil {
		return ".", ""
	}
	for !exists(folder) && folder != filepath.Dir(folder) {
		missing = filepath.Base(folder)
		folder = filepath.Dir(folder)
	}
	return folder, missing
}

// similarName returns the entry of a folder that is closest to a mistyped name, or "" if none is close.
func similarName(folder, name string) string {
	entries, _ := os.ReadDir(folder) // One that can't be listed gives no hint.
	closest, least := "", 3
	for _, e := range entries {
		n := difference(strings.ToLower(e.Name()), strings.ToLower(name))
		if n < least && 2*n < len(name) {
			closest = e.Name()
			least = n
		}
	}
	return closest
}

// difference returns the length of the stretch in which two names differ. Another extension counts as one.
func difference(a, b string) int {
	if a != b && strings.TrimSuffix(a, filepath.Ext(a)) == strings.TrimSuffix(b, filepath.Ext(b)) {
		return 1
	}
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return max(len(a), len(b))
}

// ReadText is ReadSecret for text. It drops the white space around it, and refuses a file without any.
func ReadText(key, path string) (string, error) {
	b, err := read(key, path, maxText)
	if err != nil {
		return "", err
	}
	text := strings.TrimSuffix(string(UTF8(b)), "\x1a") // `copy a+b` on Windows appends Ctrl-Z.
	text = strings.TrimSpace(text)
	if text == "" {
		return "", fmt.Errorf("%s: %s is empty", key, path)
	}
	return text, nil
}

// ReadLine is ReadText for one password or token. It refuses what a broker or a server would only call wrong.
func ReadLine(key, path string) (string, error) {
	line, err := ReadText(key, path)
	switch {
	case err != nil:
		return "", err
	case strings.ContainsAny(line, "\r\n"):
		return "", fmt.Errorf("%s: %s has several lines: it must hold one secret, and no comment", key, path)
	case !utf8.ValidString(line):
		return "", fmt.Errorf("%s: %s is not valid UTF-8: save it as UTF-8", key, path)
	case strings.ContainsFunc(line, Invisible):
		return "", fmt.Errorf("%s: %s has an invisible character, such as a zero-width space or a second byte order mark: "+
			"type the secret into a new file", key, path)
	}
	return line, nil
}

// Invisible reports whether a character in a secret would not show in an editor.
func Invisible(r rune) bool {
	return r != '\t' && unicode.In(r, unicode.Cc, unicode.Cf)
}
