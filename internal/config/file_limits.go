package config

import (
	"fmt"
	"io"
	"os"

	"github.com/goccy/go-yaml/token"
)

// The YAML library's memory grows with the square of a file's depth, and its time with the square of the entries. So the
// limits are checked before it parses.
const (
	maxFileBytes = 1 << 20
	maxEntries   = 20_000 // keys and list entries: enough to name that many topics one by one
	maxDepth     = 32     // the deepest key has 5 levels
)

// entryLimit is the number of entries that one kind of file may have.
type entryLimit struct {
	most   int
	remedy string
}

func configEntries() entryLimit { return entryLimit{maxEntries, "select topics by expressions"} }

// usersEntries has room for 1,000 users with a login at both clusters.
func usersEntries() entryLimit {
	return entryLimit{2 * maxEntries, "split it, and give users_file a pattern such as users/*.yaml"}
}

var errTooLarge = fmt.Errorf("it is larger than %s, which no configuration needs: is it the right file?", Bytes(maxFileBytes))

// ReadFile returns a configuration file's content, and reads no more than one may have.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(b) > maxFileBytes {
		return nil, errTooLarge
	}
	return b, err
}

// checkShape counts the entries, the open brackets, and the levels that one line can open without indenting.
func checkShape(tokens token.Tokens, limit entryLimit) error {
	entries := 0
	brackets := 0
	levels := 0
	line := 0
	for _, t := range tokens {
		if t.Position.Line != line {
			levels, line = 0, t.Position.Line
		}
		switch t.Type {
		case token.SequenceStartType, token.MappingStartType:
			brackets++
		case token.SequenceEndType, token.MappingEndType:
			brackets = max(brackets-1, 0)
		case token.CollectEntryType:
			levels = 0
		case token.SequenceEntryType, token.MappingKeyType, token.MappingValueType, token.TagType, token.AnchorType:
			levels++
		}
		switch t.Type {
		case token.MappingValueType, token.MappingKeyType, token.DocumentHeaderType, token.DocumentEndType,
			token.SequenceEntryType, token.CollectEntryType:
			entries++
			if entries > limit.most {
				return fmt.Errorf("line %d: the file has more than %d keys and list entries: %s", line, limit.most, limit.remedy)
			}
		}
		if brackets > maxDepth || levels > maxDepth {
			return fmt.Errorf("line %d: values are nested more than %d deep: is it the right file?", line, maxDepth)
		}
	}
	return nil
}
