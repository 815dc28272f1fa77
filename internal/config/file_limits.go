package config

import (
	"fmt"
	"io"
	"os"

	"github.com/goccy/go-yaml/token"
)

// These limits are checked before the YAML library parses a file. The library's memory grows with the square of the nesting depth, and its
// time grows with the square of the number of entries.
const (
	maxFileBytes = 1 << 20
	// maxEntries limits the number of keys and list entries. It is enough to list about that many topics by name.
	maxEntries = 20_000
	maxDepth   = 32 // The most deeply nested key of a valid file has only 5 levels.
)

// entryLimit is the maximum number of keys and list entries for one kind of YAML file, with the advice to print if a file has more.
type entryLimit struct {
	maxEntries int
	remedy     string
}

func configEntryLimit() entryLimit { return entryLimit{maxEntries, "select topics by expressions"} }

// usersEntryLimit returns the limit for a users file. It is enough for 1,000 users with a login at both clusters.
func usersEntryLimit() entryLimit {
	return entryLimit{2 * maxEntries, "split it, and give users_file a pattern such as users/*.yaml"}
}

var errTooLarge = fmt.Errorf("it is larger than %s, which no configuration needs: is it the right file?", Bytes(maxFileBytes))

// ReadFile returns the content of a configuration file. It fails, without reading the rest, if the file is larger than maxFileBytes.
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

// checkFileLimits returns an error if a YAML file has too many entries or is nested too deeply. To measure the nesting, it counts the open
// brackets, and the levels that are opened within one line.
func checkFileLimits(tokens token.Tokens, limit entryLimit) error {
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
			if entries > limit.maxEntries {
				return fmt.Errorf("line %d: the file has more than %d keys and list entries: %s", line, limit.maxEntries, limit.remedy)
			}
		}
		if brackets > maxDepth || levels > maxDepth {
			return fmt.Errorf("line %d: values are nested more than %d deep: is it the right file?", line, maxDepth)
		}
	}
	return nil
}
