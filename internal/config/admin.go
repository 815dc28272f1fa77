package config

import (
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/parser"
)

// adminBlock matches the key admin at the top level, with the lines that belong to it.
var adminBlock = regexp.MustCompile(`(?m)^admin:.*(?:\n(?:[ #].*|$))*`)

// AdminOf reads only the key admin of a file, so that a mistake elsewhere doesn't keep an operator from the running instance.
// It fails if the file lacks the key, which may be the very mistake: another instance could have the default address.
func AdminOf(path string) (_ Admin, ok bool) {
	b, err := ReadFile(path)
	if err != nil {
		return Admin{}, false
	}
	text, err := plainText(b, configEntries())
	blocks := adminBlock.FindAllString(text, -1)
	if err != nil || len(blocks) != 1 {
		return Admin{}, false
	}
	c := Default()
	f, err := parser.ParseBytes([]byte(blocks[0]), 0)
	if err == nil {
		err = decode(f, &c)
	}
	named := c.Admin != Default().Admin || strings.Contains(blocks[0], c.Admin.Address) // or else its lines have lost their indentation
	return c.Admin, err == nil && named
}
