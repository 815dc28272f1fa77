package users

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"
)

func utf16(s string) string {
	s, _ = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(s)
	return s
}

func TestPasswordFilesAsPeopleSaveThem(t *testing.T) {
	both := []string{"hush1", "hush2"}
	synctest.Test(t, func(t *testing.T) {
		for text, want := range map[string][]string{
			"# rotated in May\nhush1\n":             {"hush1"},
			"# old\nhush1\n#\n  # new\nhush2\n":     both,
			"// old\nhush1\n; new\nhush2\n###":      both,
			"#hush1":                                {"#hush1"},
			"\\#hush1\nhush2":                       {"#hush1", "\\#hush1", "hush2"},
			"//hush1\n;hush2":                       {"//hush1", ";hush2"},
			"hush1 \n":                              {"hush1", "hush1 "},
			" hush1\t\r\nhush2 \r\n":                {"hush1", " hush1\t", "hush2", "hush2 "},
			"hush1\nhush1\nhush2":                   both,
			"\ufeffhush1\r\n\ufeffhush2\r\n":        both,
			"\ufeffhush1\ufeffhush2\x1a":            both,
			utf16("hush1\r\n") + utf16("hush2\r\n"): both,
		} {
			d := newFolder(t, "")
			d.write("password", text)
			f := d.open()
			var got []string
			for _, p := range f.Table().Find(ID{Username: "ann"}).passwords {
				got = append(got, p.text)
				for _, m := range Mechanisms() {
					require.NoError(t, logIn(t, f, m, "ann", p.text))
				}
			}
			require.Equal(t, want, got, "%q", text)
		}
	})
}

func TestPasswordFilesThatNameTheirMistake(t *testing.T) {
	for text, want := range map[string]string{
		"hush\xe4\n":                  "is not UTF-8 in line 1",
		"hush1\n" + utf16("hush2"):    "is not UTF-8 in line 2",
		"hush\u200b":                  "invisible character in line 1",
		"# fill in hush":              "only comments",
		"hush1\n#hush2":               "# at the start of line 2",
		"hush1\nhush2\nhush3":         "more than two lines",
		strings.Repeat("hush", 1<<19): "larger than 1 MiB",
	} {
		d := newFolder(t, "")
		d.write("password", text)
		_, err := Open(&d.Config)
		require.ErrorContains(t, err, "users.yaml: line 2: client.password_file: "+d.dir)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hush")
	}
}

func TestAMistakeInAPasswordFileAddsNoPasswordAndKeepsNoRemovedOne(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		d.write("bob", "hush-bob\nhush-2")
		d.after(2)
		d.write("bob", "hush-2\nhush-3\nhush-4")
		d.after(2)
		require.ErrorContains(t, d.Broken(), "more than two lines")
		require.False(t, d.takes("bob", "hush-bob"))
		require.True(t, d.takes("bob", "hush-2"))
		require.False(t, d.takes("bob", "hush-3"))
	})
}
