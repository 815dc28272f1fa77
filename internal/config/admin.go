package config

import (
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/parser"
)

// adminBlock matches the top-level key admin of a YAML file, together with the indented lines below the key.
var adminBlock = regexp.MustCompile(`(?m)^admin:.*(?:\n(?:[ #].*|$))*`)

// ReadAdmin reads only the key admin of a configuration file, so that an operator can reach the running instance even if the rest of the
// file has a mistake. ReadAdmin fails if the file has no key admin. The missing key may be the mistake, and the default address could
// belong to another instance.
func ReadAdmin(path string) (_ Admin, ok bool) {
	b, err := ReadFile(path)
	if err != nil {
		return Admin{}, false
	}
	text, err := normaliseText(b, configEntryLimit())
	blocks := adminBlock.FindAllString(text, -1)
	if err != nil || len(blocks) != 1 {
		return Admin{}, false
	}
	c := Default()
	f, err := parser.ParseBytes([]byte(blocks[0]), 0)
	if err == nil {
		err = decode(f, &c)
	}
	// named is true if anything is set below the key admin. Writing out the default address counts too. If nothing is set, the lines below
	// the key have probably lost their indentation.
	named := c.Admin != Default().Admin || strings.Contains(blocks[0], c.Admin.Address)
	return c.Admin, err == nil && named
}
