package users

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// password is a password with which a user's clients may log in at Lockstep, together with the SCRAM keys derived from it. A reload reuses
// the password and its keys, as long as the password file still contains the password.
type password struct {
	text     string
	line     string   // the trimmed line of the file; text may differ from it in white space or an escape
	keys     sync.Map // scram.StoredCredentials by mechanism, derived at the first login that needs them
	accounts sync.Map // *Account by mechanism; see [Client.OwnAccount]
}

func (p *password) same(o *password) bool { return p.text == o.text }

// maxFormerPasswords is how many removed passwords of a user are remembered.
const maxFormerPasswords = 4

// setPasswords sets a user's passwords from the text of its client.password_file. If the text has a mistake, no new password is added. The
// user then keeps only the previous passwords that are still in the text.
func (u *User) setPasswords(text string, was *User) error {
	found, err := parsePasswords(text, slices.Concat(was.passwords, was.former))
	for _, p := range found {
		i := slices.IndexFunc(was.passwords, p.same)
		switch {
		case i >= 0 && was.passwords[i].line == p.line:
			u.passwords = append(u.passwords, was.passwords[i])
		case i >= 0, err == nil:
			u.passwords = append(u.passwords, p)
		}
	}
	for _, p := range slices.Concat(was.passwords, was.former) {
		if len(u.former) < maxFormerPasswords && !slices.ContainsFunc(u.passwords, p.same) {
			u.former = append(u.former, p)
		}
	}
	return err
}

// parsePasswords returns the passwords in a password file's text, even if it also returns an error. One line can yield several passwords,
// such as with and without surrounding white space. `known` has the user's earlier passwords, and is used to recognise one that was
// commented out with #.
//
// The error quotes nothing from the file. Its text, such as "has only comments", lacks a subject, so the caller must put the file's name
// before it.
func parsePasswords(text string, known []*password) (all []*password, mistake error) {
	setMistake := func(err error) {
		if mistake == nil {
			mistake = err
		}
	}
	text = strings.TrimSuffix(text, "\x1a") // `copy a+b` on Windows appends Ctrl-Z.
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	// A line such as "#abc" could be a comment or a password. hashed is the number of the last such line, or 0 if there is none.
	hashed := 0
	for i, joined := range strings.Split(text, "\n") {
		// If two files were concatenated, a byte order mark shows where the second file began, even if the first file lacked a final line
		// break.
		for written := range strings.SplitSeq(joined, "\ufeff") {
			line := strings.TrimSpace(written)
			switch {
			case line == "", isComment(line):
				continue
			case !utf8.ValidString(line), strings.ContainsAny(line, "\x00\ufffd"):
				setMistake(fmt.Errorf("is not UTF-8 in line %d: save it as UTF-8", i+1))
			case strings.ContainsFunc(line, textfile.IsInvisible):
				setMistake(fmt.Errorf("has an invisible character in line %d, such as a zero-width space: type the password again", i+1))
			case line[0] == '#':
				hashed = i + 1
			}
			for _, text := range spellings(written) {
				p := &password{text: text, line: line}
				if !slices.ContainsFunc(all, p.same) {
					all = append(all, p)
				}
			}
			if len(byLine(all)) > maxLines {
				return nil, errTooMany
			}
		}
	}
	lines := len(byLine(all))
	switch {
	case lines == 0:
		setMistake(errors.New("has only comments, and no password"))
	case hashed > 0 && (lines > 1 || commentedOut(all[0], known)):
		setMistake(fmt.Errorf(`has a # at the start of line %d: put a blank behind it if that is a comment, or write \# if it is a password`,
			hashed))
	case lines > 2:
		setMistake(errTooMany)
	}
	return all, mistake
}

// maxLines limits the work spent on a file that is not really a password file.
const maxLines = 100

var errTooMany = errors.New("has more than two lines: it holds a password, or the old and the new one")

// isComment reports whether a line of a password file is a comment. A single word is never a comment, because a generated password may
// begin with any character.
func isComment(line string) bool {
	marked := strings.HasPrefix(line, "#") || strings.HasPrefix(line, "//") || strings.HasPrefix(line, ";")
	return marked && (strings.ContainsAny(line, " \t") || strings.Trim(line, "#/;") == "")
}

func commentedOut(p *password, known []*password) bool {
	return slices.ContainsFunc(known, func(k *password) bool { return k.line == strings.TrimLeft(p.line, "#") })
}

// spellings returns the passwords that a line may mean, such as the line with and without surrounding white space. All are accepted,
// because it is unknown whether the white space is part of the password. Anyone who knows one spelling could guess the others anyway.
func spellings(written string) []string {
	line := strings.TrimSpace(written)
	if strings.HasPrefix(line, `\#`) {
		return []string{line[1:], line, written}
	}
	return []string{line, written}
}

// byLine groups the passwords by the line of the file that they come from.
func byLine(all []*password) (lines [][]*password) {
	for i, p := range all {
		if i == 0 || p.line != all[i-1].line {
			lines = append(lines, nil)
		}
		lines[len(lines)-1] = append(lines[len(lines)-1], p)
	}
	return lines
}
