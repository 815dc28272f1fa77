package config

import (
	"encoding/binary"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/goccy/go-yaml/parser"
	"github.com/stretchr/testify/require"
)

// Every key that takes text keeps it as it was typed.
func TestTextStaysAsTyped(t *testing.T) {
	keys := 0
	var walk func(typ reflect.Type, shape string, get func(*Config) reflect.Value)
	walk = func(typ reflect.Type, shape string, get func(*Config) reflect.Value) {
		within := func(inner string) string { return strings.Replace(shape, "@", inner, 1) }
		switch {
		case reflect.PointerTo(typ).Implements(reflect.TypeFor[textParser]()):
		case typ.Kind() == reflect.Struct:
			for f := range typ.Fields() {
				if !f.IsExported() {
					continue
				}
				walk(f.Type, within("{"+f.Tag.Get("yaml")+": @}"), func(c *Config) reflect.Value { return get(c).FieldByIndex(f.Index) })
			}
		case typ.Kind() == reflect.Slice:
			walk(typ.Elem(), within("[@]"), func(c *Config) reflect.Value { return get(c).Index(0) })
		case typ.Kind() == reflect.Map:
			walk(typ.Elem(), within("{007: @}"), func(c *Config) reflect.Value { return get(c).MapIndex(reflect.ValueOf("007")) })
		case typ.Kind() == reflect.String:
			keys++
			for _, text := range strings.Fields("007 0012 0123 2024.10 1e3 1.0e3 0x1F 0o17 1_000 +49 -0 .5 .inf .NaN TRUE no 2024-01-02 12345678901234567890123") {
				f, err := parser.ParseBytes([]byte(within(text)), 0)
				require.NoError(t, err)
				var c Config
				require.NoError(t, decode(f, &c), within(text))
				require.Equal(t, text, get(&c).String(), shape)
			}
		}
	}
	walk(reflect.TypeFor[Config](), "@", func(c *Config) reflect.Value { return reflect.ValueOf(*c) })
	require.Greater(t, keys, 50)

	c := mustParse(t, strings.Replace(good, `["orders.*"]`, `[0123, 2024.10, null, 'it''s', "a\\.b", !!str 010]`, 1)+
		"instance:\n  id: 0012 # host\n")
	require.Equal(t, []string{"0123", "2024.10", "null", "it's", `a\.b`, "010"}, c.Mirrors[0].Topics.Include)
	require.Equal(t, "0012", c.Instance.ID)
	require.Equal(t, "007", mustParse(t, good+"instance:\n  id: >-\n    007\n").Instance.ID)
}

func mustParse(t *testing.T, text string) *Config {
	t.Helper()
	c, err := Parse([]byte(text))
	require.NoError(t, err, "%q", text)
	return c
}

func TestSwitchesNumbersAndDays(t *testing.T) {
	with := func(line string) Mirror { return mustParse(t, good+"    "+line+"\n").Mirrors[0] }
	for _, on := range []string{"true", "yes", "on", `"true"`, "TRUE", "'Yes'"} {
		require.True(t, with("unclean_leader_election: "+on).UncleanLeaderElection, on)
	}
	for _, off := range []string{"false", "no", "off", `"false"`, "FALSE"} {
		require.False(t, with("merge_small_batches: "+off).MergeSmallBatches, off)
	}
	for text, want := range map[string]int{"010": 10, `"5"`: 5, "1_000": 1000, "0x10": 16, "3.0": 3, "1e+06": 1e6, "": 20, "null": 20} {
		require.Equal(t, want, with("retry_attempts: "+text).RetryAttempts, text)
	}
	for text, want := range map[string]time.Duration{"": 168 * time.Hour, "0": 0, "2d": 48 * time.Hour, "90m": 90 * time.Minute} {
		require.Equal(t, want, with("watch_after_stop: "+text).WatchAfterFailover.Std(), text)
	}
}

func TestAnchorsAndMerges(t *testing.T) {
	c := mustParse(t, strings.Replace(good, "- name:", "- &first\n    name:", 1)+`    metadata_refresh: &often 5s
  - name: 002
    <<: *first
    fetch_wait_max: *often
`)
	want := c.Mirrors[0]
	want.Name, want.FetchWaitMax = "002", Duration(5*time.Second)
	require.Equal(t, want, c.Mirrors[1])
}

func TestFilesAsEditorsSaveThem(t *testing.T) {
	crlf := strings.ReplaceAll("# Zürich\n"+good, "\n", "\r\n")
	wide, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+crlf)))
	require.NoError(t, err)
	for name, text := range map[string]string{
		"byte order mark": "\ufeff" + good,
		"CRLF":            crlf,
		"CR":              strings.ReplaceAll(good, "\n", "\r"),
		"UTF-16":          string(wide),
		"Ctrl-Z":          crlf + "\x1a",
		"no last newline": strings.TrimSpace(good),
		"empty cells":     strings.ReplaceAll(good, "\n", "\t\t\n\t\t\n"),
		"Latin-1 comment": "# Z\xfcrich\n" + good,
		"pasted comment":  strings.Replace(good, "dc1", "dc1 # the “old”\u00a0site", 1),
		"document marks":  "%YAML 1.2\n---\n" + good + "...\n",
		"empty documents": "# head\n---\n" + good + "---\n",
	} {
		require.Equal(t, mustParse(t, good), mustParse(t, text), name)
	}
}

func TestMistakesAreNamedInWords(t *testing.T) {
	const last = "fetch_max_bytes: 32MiB"
	for _, x := range []struct{ from, to, want string }{
		{last, "merge_small_batches: WAHR", `line 12: merge_small_batches: "WAHR" is no boolean: write true or false`},
		{last, "retry_attempts: 1.5", `line 12: retry_attempts: "1.5" is not a whole number`},
		{last, "bump_step: 1.000", `"1.000" is not a whole number`},
		{last, "bump_step: 4294967297", "4294967297 is too large"},
		{last, "spool_max_bytes: 1KiB", "line 12: mirrors[0].spool_max_bytes: 1KiB is below 1MiB"},
		{last, "Fetch-Max-Bytes: 1", "unknown key: write fetch_max_bytes"},
		{last, "  on_exclude: keep", `line 12: on_exclude: "keep" is none of [failover hold]`},
		{last, "groups: &g {<<: *g}", "this merge includes itself"},
		{"mirrors:", "---\nmirrors:", "line 7: a second YAML document"},
		{
			"mirrors:", "  sasl: {password: hunter2}\nmirrors:",
			"line 6: password: unknown key: secrets do not belong in this file: name a file that holds it with password_file",
		},
		{"mirrors:", "  password: hunter2\nmirrors:", "password_file, below sasl"},
		{"mirrors:", "  sasl: {oauth: {client_secret: hunter2}}\nmirrors:", "client_secret_file"},
		{"mirrors:", "admin: {token: hunter2}\nmirrors:", "token_file"},
		{"orders.*", "orders\u200b", "line 11, column 24: there is an invisible zero-width space (U+200B): delete it"},
		{"orders.*", "a #\u00ad", "soft hyphen (U+00AD)"},
		{"    topics", "\u00a0   topics", "line 10, column 1: there is an invisible no-break space (U+00A0)"},
		{"mirrors:", "\ufeffmirrors:", "line 6, column 1: there is an invisible byte order mark"},
		{`"orders.*"`, "“orders.*”", "line 11, column 17: “ (U+201C) is a typographic quotation mark"},
		{`"orders.*"`, "*orders", "for an alias"},
		{"orders.*", "z\xfcrich", "save the file as UTF-8"},
		{"orders.*", "orders–eu", "mirrors[0].topics.include[0]: no topic name can contain – (U+2013)"},
	} {
		_, err := Parse([]byte(strings.Replace(good, x.from, x.to, 1)))
		require.ErrorContains(t, err, x.want)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

// Any file gives either a valid configuration or an error without Go's type names.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		good, goodTwo, "log: &a {<<: [*a], ? level : !!str x}", "mirrors:\n-\n- name: |\n   x\n", "\xff\xfea\x00",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Parse(b)
		if err != nil {
			require.NotContains(t, err.Error(), "Go struct")
			return
		}
		require.Empty(t, c.validate())
	})
}

// A running Lockstep reads half-edited files, so no mix of YAML's marks may panic.
func TestStrayMarksDoNotPanic(t *testing.T) {
	marks := []string{"", "? ", ": ", "- ", "&a ", "*a ", "!!str ", "<<: ", "|\n", "[", "]", "{", "}", ",", "\n", "&", "*"}
	for _, head := range []string{"", "mirrors:\n- ", "destination:\n bootstrap: "} {
		for _, a := range marks {
			for _, b := range marks {
				for _, c := range marks {
					text := head + a + b + c
					require.NotPanics(t, func() { _, _ = Parse([]byte(text)) }, "%q", text)
				}
			}
		}
	}
}
