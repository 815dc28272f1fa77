package clientfile

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// jaas is an entry of a JAAS configuration.
type jaas struct {
	module  string
	options map[string]string
}

// The tokens are those of the java.io.StreamTokenizer in Kafka's JaasConfig.
var (
	jaasToken  = regexp.MustCompile(`^(?:[\x00- ]+|//.*|(?s:/\*.*?\*/)|("(?:[^"\\\n\r]|\\.)*"|'(?:[^'\\\n\r]|\\.)*'|[-\w$.\x{a0}-\x{10ffff}]+|[=;{}]))`)
	jaasEscape = regexp.MustCompile(`\\(?:[0-3][0-7]{0,2}|[4-7][0-7]?|.)`)
	jaasFile   = regexp.MustCompile(`(?m)^\s*KafkaClient\s*\{`)
)

var errJAAS = errors.New(`it does not have the form MODULE required NAME="VALUE" …; with a semicolon at the end`)

// jaasTokens returns the tokens up to the end or a closing brace. Strings keep their quotes.
func jaasTokens(text string) (tokens []string, ok bool) {
	for text != "" {
		m := jaasToken.FindStringSubmatch(text)
		switch {
		case m == nil:
			return nil, false
		case m[1] == "}":
			return tokens, true
		case m[1] != "":
			tokens = append(tokens, m[1])
		}
		text = text[len(m[0]):]
	}
	return tokens, true
}

// kafkaClientSection returns the clients' entry if text is a file for java.security.auth.login.config.
func kafkaClientSection(text string) (entry string, found bool) {
	at := jaasFile.FindStringIndex(text)
	if at == nil {
		return "", false
	}
	tokens, _ := jaasTokens(text[at[1]:]) // parseJAAS refuses what is left of a broken section
	return strings.Join(tokens, " "), true
}

func parseJAAS(text string) (jaas, error) {
	t, ok := jaasTokens(text)
	if !ok || len(t) < 3 || !slices.Contains([]string{"required", "requisite", "sufficient", "optional"}, strings.ToLower(t[1])) {
		return jaas{}, errJAAS
	}
	j := jaas{module: jaasText(t[0]), options: map[string]string{}}
	for t = t[2:]; len(t) > 3 && t[1] == "=" && !strings.Contains("=;{", t[2]); t = t[3:] {
		j.options[jaasText(t[0])] = jaasText(t[2])
	}
	if !slices.Equal(t, []string{";"}) {
		return jaas{}, errJAAS
	}
	return j, nil
}

func jaasText(token string) string {
	if token[0] != '"' && token[0] != '\'' {
		return token
	}
	return jaasEscape.ReplaceAllStringFunc(token[1:len(token)-1], func(escape string) string {
		if n, err := strconv.ParseUint(escape[1:], 8, 8); err == nil {
			return string(rune(n))
		}
		if i := strings.Index("abfnrtv", escape[1:]); i >= 0 {
			return "\a\b\f\n\r\t\v"[i : i+1]
		}
		return escape[1:]
	})
}
