package users

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	goleak.VerifyTestMain(m)
}

// folder holds a users file and its secrets, all of which contain the word "hush".
type folder struct {
	t   testing.TB
	dir string
	config.Config
}

func entry(client, at string) string { return fmt.Sprintf("- {client: {%s}, at: {%s}}\n", client, at) }

func named(name string) string { return fmt.Sprintf("username: %q, password_file: password", name) }

func withKey(name string) string {
	return fmt.Sprintf("new: {sasl: {mechanism: plain, username: %q, password_file: key}}", name)
}

// newFolder writes ann in line 2, and more entries below.
func newFolder(t testing.TB, more string) *folder {
	d := &folder{t: t, dir: t.TempDir()}
	d.UsersFile = filepath.Join(d.dir, "*.yaml")
	d.Clusters = []config.Cluster{
		{Name: "old", SASL: config.SASL{Mechanism: "GSSAPI", Username: "mirror/host@EXAMPLE.COM"}},
		{Name: "new", SASL: config.SASL{Mechanism: "SCRAM-SHA-512", Username: "lockstep"}, ClientLogins: config.LoginsSwap},
	}
	d.write("password", "hush\n")
	d.write("key", "hush-key")
	d.write("users.yaml", "users:\n"+entry(named("ann"), withKey("KEY1"))+more)
	return d
}

// write replaces a file as Kubernetes does.
func (d *folder) write(name, text string) {
	require.NoError(d.t, os.WriteFile(filepath.Join(d.dir, "next"), []byte(text), 0o600))
	require.NoError(d.t, os.Rename(filepath.Join(d.dir, "next"), filepath.Join(d.dir, name)))
}

func (d *folder) open() *Files {
	f, err := Open(&d.Config)
	require.NoError(d.t, err)
	return f
}

func TestRefusedEntriesW14(t *testing.T) {
	const own = "Lockstep's own user"
	bob := named("bob")
	for text, want := range map[string]string{
		entry(named("ann"), withKey("KEY2")):                         `"ann" has an entry already`,
		entry(bob, withKey("KEY1")):                                  "another user has the same login",
		entry(bob, "new: {principal: 'User:KEY1'}"):                  "another user has the principal",
		entry(bob, "new: {}, old: {principal: 'User:ann'}"):          "at.old: another user has the principal",
		entry(bob, withKey("lockstep")):                              own,
		entry(bob, withKey("LockStep")):                              own,
		entry(bob, "new: {principal: 'User:lockstep'}"):              own,
		entry(named("mirror"), withKey("KEY2")):                      "at.old: this is " + own,
		entry("subject: 'CN=mirror,O=x'", withKey("KEY2")):           own,
		entry(named("*"), withKey("KEY2")):                           "stands for all users",
		entry(bob, "new: {sasl: {mechanism: AWS_MSK_IAM}}"):          "Lockstep's own role",
		entry(bob, "new: {principal: sa-17}"):                        "is no principal",
		entry(bob, ""):                                               "at: lacks new",
		entry(bob, "new: {}, neu: {}"):                               "write old or new",
		entry(bob, "new: {}, old"+withKey("KEY2")[3:]):               "at.old.sasl: is used only",
		entry("", "new: {principal: 'User:x'}"):                      "client: is missing",
		entry("username: bob", "new: {}"):                            "needs both",
		entry(bob+", subject: CN=bob", "new: {}"):                    "write two entries",
		entry("subject: bob", "new: {}"):                             "is no subject",
		entry("username: bob, password: hush", "new: {}"):            "password_file",
		entry("username: bob, password_file: absent", "new: {}"):     "no such file",
		entry("username: bob, password_file: empty", "new: {}"):      "is empty",
		entry("username: bob, password_file: lines", "new: {}"):      "more than two lines",
		entry("username: bob, password_file: /dev/zero", "new: {}"):  "larger than 1 MiB",
		entry(bob, strings.Replace(withKey("K"), "key", "lines", 1)): "several lines",
		"- {client: [": "",
	} {
		d := newFolder(t, text)
		d.write("empty", " \n")
		d.write("lines", "hush1\nhush2\nhush3")
		_, err := Open(&d.Config)
		require.ErrorContains(t, err, "users.yaml: line 3: ", text)
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "hush")
	}
}

func TestOwnTokenAndKeysAreNotLentW14(t *testing.T) {
	for text, own := range map[string]func(dir string) config.SASL{
		"mechanism: OAUTHBEARER, oauth: {token_file: ./key}": func(dir string) config.SASL {
			return config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{TokenFile: dir + "/key"}}
		},
		"mechanism: OAUTHBEARER, oauth: {token_url: 'http://127.0.0.1:1', client_id: own, client_secret_file: key}": func(string) config.SASL {
			return config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{ClientID: "own"}}
		},
		"mechanism: AWS_MSK_IAM, aws: {credentials_file: aws, profile: default}": func(dir string) config.SASL {
			return config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{CredentialsFile: dir + "/aws"}}
		},
	} {
		d := newFolder(t, entry(named("bob"), "new: {sasl: {"+text+"}}"))
		d.write("aws", "[default]\naws_access_key_id=A\naws_secret_access_key=hush")
		d.open()
		d.Clusters[1].SASL = own(d.dir)
		_, err := Open(&d.Config)
		require.ErrorIs(t, err, errOwn, text)
	}
}

func TestSecretInPlaceOfTheUsersIsNotQuoted(t *testing.T) {
	for _, text := range []string{"hush: hush", "{hush", "@hush"} {
		d := newFolder(t, "")
		d.write("users.yaml", text)
		_, err := Open(&d.Config)
		require.ErrorContains(t, err, "this is no users file")
	}
}

func TestRename(t *testing.T) {
	table := newFolder(t, entry(named("KEY1"), withKey("ann"))+
		entry("subject: 'cn=c, O=x'", withKey("KEY3"))+entry(named("open"), "new: {}")+
		entry("", "old: {principal: 'Group:ops'}, new: {principal: 'User:sa-1'}")).open().Table()
	for old, want := range map[string]string{
		"User:ann": "User:KEY1", "User:KEY1": "User:ann", "User:CN=c,O=x": "User:KEY3", "Group:ops": "User:sa-1", Everybody: Everybody,
		"User:open": "", "User:KEY3": "", "User:Ann": "", "": "",
	} {
		got, ok := table.Rename(old, epoch.SideDestination)
		require.Equal(t, want, got)
		require.Equal(t, want != "", ok)
		back, _ := table.Rename(got, epoch.SideSource)
		if ok {
			require.Equal(t, old, back)
		}
	}
	require.Nil(t, table.Find(ID{}))
}

func TestFilesAsEditorsSaveThem(t *testing.T) {
	for _, save := range []func(string) string{
		utf16, func(s string) string { return "\ufeff" + s },
		strings.NewReplacer("\n", " \r\n\r\n").Replace, strings.NewReplacer("\n", "\r").Replace,
	} {
		d := newFolder(t, "")
		d.write("users.yaml", save("users:\n- client:\n    username: 007\n    password_file: password\n  at:\n    new:\n"))
		d.write("password", save("hush old\nhush\u00e4\n"))
		f := d.open()
		for _, password := range []string{"hush old", "hush\u00e4"} {
			require.NoError(t, logIn(t, f, "SCRAM-SHA-256", "007", password))
		}
	}
}

// thousands writes files of 1,000 users, each with its own secret and with a login at both clusters.
func thousands(t testing.TB, files int) *folder {
	d := newFolder(t, "")
	d.Clusters[0].ClientLogins = config.LoginsSwap
	d.write("users.yaml", "users: []")
	for i := range files {
		text := []byte("users:\n")
		for j := range 1000 {
			name := fmt.Sprint("user-", i, "-", j)
			d.write(name, "hush")
			at := fmt.Sprintf("{principal: 'User:%s', sasl: {mechanism: SCRAM-SHA-512, username: %[1]s, password_file: %[1]s}}", name)
			text = append(text, entry("username: "+name+", password_file: "+name, "old: "+at+", new: "+at)...)
		}
		d.write(fmt.Sprint(i, ".yaml"), string(text))
	}
	return d
}

func TestSizeOfAFile(t *testing.T) {
	d := thousands(t, 1)
	require.Len(t, d.open().Table().All(), 1000)
	for _, line := range []string{"- x\n", "# a comment that is rather long\n"} {
		d.write("0.yaml", "users:\n"+strings.Repeat(line, 50_000))
		_, err := Open(&d.Config)
		require.ErrorContains(t, err, "split it")
	}
}

func BenchmarkOpen(b *testing.B) {
	for _, files := range []int{1, 10} {
		b.Run(fmt.Sprint(files*1000, " users"), func(b *testing.B) {
			d := thousands(b, files)
			for b.Loop() {
				d.open()
			}
		})
	}
}

// The how-to says that a users file is trusted as the configuration is. These are the setups that depend on that.
func TestAnEntryMayNameSecretsOutsideItsFolder(t *testing.T) {
	elsewhere := newFolder(t, "")
	t.Setenv("CLIENT_SECRET", "hush")
	for _, secret := range []string{"client_secret_file: " + filepath.Join(elsewhere.dir, "key"), "client_secret_env: CLIENT_SECRET"} {
		at := "new: {sasl: {mechanism: OAUTHBEARER, oauth: {token_url: 'http://127.0.0.1:1', client_id: bob, " + secret + "}}}"
		require.Len(t, newFolder(t, entry(named("bob"), at)).open().Table().All(), 2)
	}
}
