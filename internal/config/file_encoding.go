package config

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// normaliseText converts a file to UTF-8 with Unix line ends, and removes white space at the ends of lines. It rejects invisible and
// look-alike characters outside comments, because a topic expression with such a character would match nothing.
func normaliseText(b []byte, limit entryLimit) (string, error) {
	text := strings.ToValidUTF8(string(textfile.UTF8(b)), string(utf8.RuneError))
	text = strings.TrimSuffix(text, "\x1a") // `copy a+b` on Windows appends Ctrl-Z
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text), "\n")
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], " \t")
	}
	text = strings.Join(lines, "\n")
	tokens := lexer.Tokenize(text)
	if err := cmp.Or(checkFileLimits(tokens, limit), checkPasted(tokens)); err != nil {
		return "", err
	}
	for _, t := range tokens {
		if i := t.Position.Line - 1; t.Type == token.CommentType && i >= 0 && i < len(lines) {
			lines[i] = strings.TrimSuffix(lines[i], "#"+t.Value)
		}
	}
	for i, line := range lines {
		if strings.HasPrefix(strings.TrimLeft(line, " \t"), "#") {
			continue // The lexer reports no comments after a syntax error, so comment lines are skipped here.
		}
		before := ' '
		for column, r := range []rune(line) {
			if what := describeMisleading(before, r); what != "" {
				return "", fmt.Errorf("line %d, column %d: %s", i+1, column+1, what)
			}
			before = r
		}
	}
	return text, nil
}

// describeMisleading returns an error text if the character r is invisible, invalid or a typographic quotation mark. Otherwise it returns
// "".
func describeMisleading(before, r rune) string {
	switch {
	case r == utf8.RuneError:
		return "this character is not valid UTF-8: save the file as UTF-8"
	case strings.ContainsRune("“”„‘’", r) && strings.ContainsRune(" \t[{,", before):
		return fmt.Sprintf("%c (%U) is a typographic quotation mark: write \" instead", r, r)
	case r == '\t', unicode.IsPrint(r) && !unicode.In(r, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point):
		return ""
	}
	name, remedy := "character", "delete it"
	if unicode.IsSpace(r) {
		name = "space"
		remedy = "replace it with an ordinary space, or delete it"
	}
	switch {
	case r == '\u00a0', r == '\u202f':
		name = "no-break space"
	case r == '\u200b':
		name = "zero-width space"
	case r == '\u00ad':
		name = "soft hyphen"
	case r == '\ufeff':
		name = "byte order mark"
	case unicode.Is(unicode.Bidi_Control, r):
		name = "text direction mark"
	case unicode.IsControl(r):
		name = "control character"
	}
	return fmt.Sprintf("there is an invisible %s (%U): %s", name, r, remedy)
}

// lookalikeDash returns the first dash in s that is not a plain hyphen, or 0.
func lookalikeDash(s string) rune {
	for _, r := range s {
		if r != '-' && unicode.Is(unicode.Dash, r) {
			return r
		}
	}
	return 0
}
