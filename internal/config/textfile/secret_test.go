package textfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnErrorRepeatsOnlyWhatExists(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "kafka"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kafka", "password.txt"), []byte("x"), 0o600))
	require.NoError(t, os.Symlink("nowhere", filepath.Join(dir, "link")))
	t.Chdir(dir)
	const why = " (the name is not repeated here, in case it is the secret itself)"
	const missing = "no such file or directory in "
	for path, want := range map[string]string{
		"hunter2":                       missing + dir + why,
		"kafka.":                        missing + dir + ", which has kafka" + why,
		"/9j+4AAQ/SkZJRg==":             missing + "/" + why,
		dir + "/kafka/hun/ter2":         missing + dir + "/kafka" + why,
		dir + "/kafka/pasword.txt":      missing + dir + "/kafka, which has password.txt" + why,
		dir + "/kafka/Password":         missing + dir + "/kafka, which has password.txt" + why,
		dir + "/kafak/password.txt":     missing + dir + ", which has kafka" + why,
		dir + "/kafk/password.txt":      missing + dir + ", which has kafka" + why,
		dir + "/kafkas/password.txt":    missing + dir + ", which has kafka" + why,
		dir + "/link":                   "open " + dir + "/link: no such file or directory",
		dir + "/kafka":                  "read " + dir + "/kafka: is a directory",
		"-----BEGIN PRIVATE KEY-----\n": "it takes the name of a file, and has PEM text: save the text in a file, and name that",
	} {
		_, err := ReadSecret("key", path)
		require.EqualError(t, err, "key: "+want, path)
	}
	_, err := ReadSecret("key", "hunter2")
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestASecretAsPeopleSaveIt(t *testing.T) {
	read := func(content string) (string, error) {
		path := filepath.Join(t.TempDir(), "secret")
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		return ReadLine("key", path)
	}
	for _, content := range []string{
		"#pä 1", "#pä 1\n", "#pä 1\r\n", "#pä 1\r", "\ufeff#pä 1\r\n", "#pä 1 \r\n", "\n\t#pä 1\u00a0\n\n", "#pä 1\r\n\x1a",
		"\xff\xfe#\x00p\x00\xe4\x00 \x001\x00\r\x00\n\x00", "\x00#\x00p\x00\xe4\x00 \x001",
	} {
		got, err := read(content)
		require.NoError(t, err, "%q", content)
		require.Equal(t, "#pä 1", got, "%q", content)
	}
	for content, want := range map[string]string{
		"":                        "is empty",
		"\ufeff \r\n":             "is empty",
		"# since May\nhunter2\n":  "has several lines: it must hold one secret, and no comment",
		"hunter2\rhunter3\r":      "has several lines",
		"hunter2\xe4\r\n":         "is not valid UTF-8",
		"\ufeff\ufeffhunter2":     "has an invisible character",
		"hunter2\u200b\n":         "has an invisible character",
		"\x1b[200~hunter2\x1b[0m": "has an invisible character",
	} {
		_, err := read(content)
		require.ErrorContains(t, err, want, "%q", content)
		require.NotContains(t, err.Error(), "hunter")
	}
}
