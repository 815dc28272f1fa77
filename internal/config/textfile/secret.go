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

// These limit a file's size. The limit for stores is higher, because a truststore may contain every public certificate authority, and a
// keytab may contain many principals.
const (
	maxTextMiB  = 1
	maxStoreMiB = 16
)

// ReadSecret returns the content of a file with a secret. The argument key is the configuration key or the flag that gave the path. Users
// sometimes paste the secret itself instead of a path, so an error quotes only the part of the path that exists.
func ReadSecret(key, path string) ([]byte, error) { return read(key, path, maxStoreMiB) }

func read(key, path string, mebibytes int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, RedactPath(path, err))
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

// RedactPath rewrites the error from opening a path, so that the error quotes only the part of the path that exists. The rest of the path
// may be a pasted secret.
func RedactPath(path string, err error) error {
	failed, ok := errors.AsType[*fs.PathError](err)
	if !ok || exists(path) {
		return err
	}
	if strings.Contains(path, "-----BEGIN") {
		return errors.New("it takes the name of a file, and has PEM text: save the text in a file, and name that")
	}
	folder, missing := splitAtMissing(path)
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

// splitAtMissing returns the longest prefix of a path that exists, and the path's next element after that prefix.
func splitAtMissing(path string) (folder, missing string) {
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
	entries, _ := os.ReadDir(folder) // If the folder can't be listed, no name is suggested.
	closest, least := "", 3
	for _, e := range entries {
		n := nameDistance(strings.ToLower(e.Name()), strings.ToLower(name))
		if n < least && 2*n < len(name) {
			closest = e.Name()
			least = n
		}
	}
	return closest
}

// nameDistance returns the length of the part in which two file names differ, after their common prefix and suffix are removed. Names that
// differ only in their extensions have the distance 1.
func nameDistance(a, b string) int {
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

// ReadText is like ReadSecret, but for a text file. It trims the white space around the text, and fails if no text remains.
func ReadText(key, path string) (string, error) {
	b, err := read(key, path, maxTextMiB)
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

// ReadLine is like ReadText, but for a file with one password or token. It rejects several lines, invalid UTF-8 and invisible characters,
// because a broker or a server would only report that the secret is wrong.
func ReadLine(key, path string) (string, error) {
	line, err := ReadText(key, path)
	switch {
	case err != nil:
		return "", err
	case strings.ContainsAny(line, "\r\n"):
		return "", fmt.Errorf("%s: %s has several lines: it must hold one secret, and no comment", key, path)
	case !utf8.ValidString(line):
		return "", fmt.Errorf("%s: %s is not valid UTF-8: save it as UTF-8", key, path)
	case strings.ContainsFunc(line, IsInvisible):
		return "", fmt.Errorf("%s: %s has an invisible character, such as a zero-width space or a second byte order mark: "+
			"type the secret into a new file", key, path)
	}
	return line, nil
}

// IsInvisible reports whether a character in a secret would not show in an editor.
func IsInvisible(r rune) bool {
	return r != '\t' && unicode.In(r, unicode.Cc, unicode.Cf)
}
