package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// People paste a secret in place of the name of its file or its environment variable. If it has characters that mean
// something in YAML, the error about the syntax must not repeat it.

func namesSecret(key string) bool {
	return strings.HasSuffix(key, "_file") || strings.HasSuffix(key, "_env")
}

// checkPasted refuses the values of those keys that the parser would refuse too, but would quote.
func checkPasted(tokens token.Tokens) error {
	for i, key := range tokens {
		rest := tokens[i+1:]
		if !namesSecret(key.Value) || len(rest) < 2 || rest[0].Type != token.MappingValueType {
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

// restOfPasted reports whether an entry may be the part of a secret that follows a comma. Between braces, YAML takes that
// for a key without a value.
func restOfPasted(before, e entry, in reflect.Type) bool {
	if in.Kind() != reflect.Struct || !namesSecret(before.key) || before.line != e.line {
		return false
	}
	_, known := fieldFor(in, e.key)
	return !known && (e.value == nil || e.value.Type() == ast.NullType)
}
