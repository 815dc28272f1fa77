package clientfile

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// clientSection is the name of the section of a JAAS file that Kafka's clients read. This package stores the section's text as a property
// with the same name.
const clientSection = "KafkaClient"

// jaas is one entry of a JAAS configuration, from which Kafka's Java clients get their SASL credentials. It consists of the name of a login
// module and the module's options.
type jaas struct {
	module  string
	options map[string]string
}

// These expressions split JAAS text into tokens. The tokens are the same as those of java.io.StreamTokenizer in Kafka's JaasConfig and
// Java's ConfigFile. A character outside a word, a string or a comment is a token of its own.
//
// There is one difference: Java rejects a comment that begins with #. Lockstep accepts such a comment, because its meaning is obvious.
var (
	jaasToken = regexp.MustCompile(`^(?:[\x00- ]+|(?://|#)[^\n\r]*|(?s:/\*.*?(?:\*/|$))|("(?:[^"\\\n\r]|\\.)*"|'(?:[^'\\\n\r]|\\.)*'|` +
		jaasWord + `|.))`)
	jaasValue  = regexp.MustCompile(`^(?:["'].|` + jaasWord + `)`)
	jaasEscape = regexp.MustCompile(`\\(?:[0-3][0-7]{0,2}|[4-7][0-7]?|.)`)
	// jaasProperty matches a reference to a Java system property. A reference with a colon would be a config provider's variable.
	jaasProperty = regexp.MustCompile(`\$\{([^{}:]+)\}`)
)

const jaasWord = `[-\w$.*\x{a0}-\x{10ffff}]+`

var errJAAS = errors.New(`it does not have the form MODULE required NAME="VALUE" …; with a semicolon at the end`)

// jaasTokens splits JAAS text into tokens, without white space and comments. Strings keep their quotes.
func jaasTokens(text string) (tokens []string) {
	for text != "" {
		m := jaasToken.FindStringSubmatch(text)
		if m[1] != "" {
			tokens = append(tokens, m[1])
		}
		text = text[len(m[0]):]
	}
	return tokens
}

// kafkaClientSection reports whether text is a JAAS file, as used for java.security.auth.login.config. If so, it returns the entries of the
// file's section KafkaClient.
func kafkaClientSection(text string) (entries string, isJAAS bool, err error) {
	t := jaasTokens(text)
	if len(t) < 2 || t[1] != "{" {
		return "", false, nil
	}
	var found []string
	for i := 1; i < len(t); i++ {
		if t[i] == "{" && jaasValue.MatchString(t[i-1]) && unquoteJAAS(t[i-1]) == clientSection {
			end := slices.Index(append(t[i:len(t):len(t)], "}"), "}")
			found = append(found, strings.Join(t[i+1:i+end], " "))
			i += end
		}
	}
	if len(found) != 1 {
		return "", true, fmt.Errorf("a JAAS file must have one section %s outside of comments, and this has %d", clientSection, len(found))
	}
	return found[0], true, nil
}

// parseJAAS reads the value of sasl.jaas.config, which has one entry.
func parseJAAS(text string) (jaas, error) {
	entries, err := jaasEntries(text)
	if err != nil || len(entries) != 1 {
		return jaas{}, errJAAS
	}
	return entries[0], nil
}

func jaasEntries(text string) (entries []jaas, _ error) {
	for t := jaasTokens(text); len(t) > 0 || entries == nil; t = t[1:] {
		// An entry consists of the login module's name, a control flag, any number of options, and a semicolon.
		if len(t) < 3 || !jaasValue.MatchString(t[0]) || !isControlFlag(t[1]) {
			return nil, errJAAS
		}
		j := jaas{module: unquoteJAAS(t[0]), options: map[string]string{}}
		for t = t[2:]; beginsWithOption(t); t = t[3:] {
			j.options[unquoteJAAS(t[0])] = unquoteJAAS(t[2])
		}
		if t[0] != ";" {
			return nil, errJAAS
		}
		entries = append(entries, j)
	}
	return entries, nil
}

// isControlFlag reports whether a token is one of the four words that JAAS allows after a login module's name.
func isControlFlag(token string) bool {
	return slices.Contains([]string{"required", "requisite", "sufficient", "optional"}, strings.ToLower(token))
}

// beginsWithOption reports whether the tokens begin with name=value, followed by at least one more token.
func beginsWithOption(t []string) bool {
	if len(t) <= 3 {
		// An option takes three tokens, and at least the entry's semicolon must follow it.
		return false
	}
	return jaasValue.MatchString(t[0]) && t[1] == "=" && jaasValue.MatchString(t[2])
}

// parseSection parses a section of a JAAS file, and returns the entry that a Kafka client would use for a SASL mechanism. A section may
// have several entries, each with a login module. The client uses the first entry whose credentials fit the mechanism, such as the first
// with a user name for PLAIN. An empty mechanism means GSSAPI.
func parseSection(text, mechanism string) (jaas, error) {
	entries, err := jaasEntries(text)
	if err != nil {
		return jaas{}, err
	}
	j := entries[max(0, slices.IndexFunc(entries, func(j jaas) bool {
		_, hasUser := j.options["username"]
		switch mechanism {
		case "", "GSSAPI":
			return strings.HasSuffix(j.module, "Krb5LoginModule")
		case "OAUTHBEARER":
			return strings.HasSuffix(j.module, "OAuthBearerLoginModule")
		case "AWS_MSK_IAM":
			return strings.HasSuffix(j.module, "IAMLoginModule")
		default:
			return hasUser
		}
	}))]
	for name, value := range j.options {
		j.options[name] = jaasProperty.ReplaceAllStringFunc(value, func(reference string) string {
			value := systemProperty(reference[2 : len(reference)-1])
			if value == "" {
				err = fmt.Errorf("its option %s refers to a system property with ${…}, which only the client's JVM knows: "+
					"give a copy of the file with the value in it", name)
			}
			return value
		})
	}
	return j, err
}

// systemProperty returns the value that a Java system property would have in a JVM with Lockstep's user and working directory. It returns
// "" for an unknown property.
func systemProperty(name string) string {
	me, err := user.Current()
	if err != nil {
		me = new(user.User)
	}
	dir, _ := os.Getwd()
	return map[string]string{"/": "/", "file.separator": "/", "user.home": me.HomeDir, "user.name": me.Username, "user.dir": dir}[name]
}

func unquoteJAAS(token string) string {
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
