package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// mayHavePastedSecret reports whether a key expects the name of a file or of an environment variable. Users sometimes paste the secret
// itself as the value of such a key. If the secret then causes a YAML syntax error, the error must not quote the secret.

func mayHavePastedSecret(key string) bool {
	return strings.HasSuffix(key, "_file") || strings.HasSuffix(key, "_env")
}

// checkPasted looks for syntax errors in the values of keys that end in _file or _env. The YAML parser would reject these values too, but
// its error would quote them, and they may be pasted secrets.
func checkPasted(tokens token.Tokens) error {
	for i, key := range tokens {
		rest := tokens[i+1:]
		if !mayHavePastedSecret(key.Value) || len(rest) < 2 || rest[0].Type != token.MappingValueType {
			continue
		}
		value := rest[1]
		badHeader := strings.HasPrefix(value.Error, "invalid header option")
		secondColon := value.Position.Line == key.Position.Line && value.NextType() == token.MappingValueType
		if badHeader || secondColon {
			return fmt.Errorf("line %d: %s: it takes a name, in quotes if that has a colon or begins with | or >",
				key.Position.Line, key.Value)
		}
	}
	return nil
}

// isRestOfPastedSecret reports whether the entry e may be the rest of a secret that was pasted into the previous entry. If a secret between
// braces contains a comma, YAML parses the text after the comma as a key without a value.
func isRestOfPastedSecret(before, e entry, in reflect.Type) bool {
	if in.Kind() != reflect.Struct || !mayHavePastedSecret(before.key) || before.line != e.line {
		return false
	}
	_, known := fieldFor(in, e.key)
	return !known && (e.value == nil || e.value.Type() == ast.NullType)
}
