package users

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// followed is a folder that is looked at once a second. ann is in users.yaml, and bob, with secrets of his own, in bob.yaml.
type followed struct {
	*folder
	*Files
	log bytes.Buffer
}

func bobs(key string) string {
	return entry("username: bob, password_file: bob", "new: {sasl: {mechanism: plain, username: "+key+", password_file: bobs-key}}")
}

func follow(t *testing.T, test func(*testing.T, *followed)) {
	synctest.Test(t, func(t *testing.T) {
		d := &followed{folder: newFolder(t, "")}
		d.write("bob", "hush-bob\n")
		d.write("bobs-key", "hush-key")
		d.write("bob.yaml", "users:\n"+bobs("KEY2"))
		d.Files = d.open()
		var following sync.WaitGroup
		t.Cleanup(func() {
			following.Wait()
			require.NotContains(t, d.log.String(), "hush")
		})
		following.Go(func() { d.Follow(t.Context(), time.Second, slog.New(slog.NewTextHandler(&d.log, nil))) })
		test(t, d)
	})
}

func (d *followed) after(looks int) *Table {
	time.Sleep(time.Duration(looks) * time.Second)
	synctest.Wait()
	return d.Table()
}

func (d *followed) remove(name string) { require.NoError(d.t, os.Remove(filepath.Join(d.dir, name))) }

func (d *followed) rename(from, to string) {
	require.NoError(d.t, os.Rename(filepath.Join(d.dir, from), filepath.Join(d.dir, to)))
}

func (d *followed) takes(name, password string) bool {
	return logIn(d.t, d.Files, "PLAIN", name, password) == nil
}

func (d *followed) renames(name string) string {
	renamed, _ := d.Table().Rename("User:"+name, epoch.SideDestination)
	return renamed
}

func TestAChangeIsTakenWhenTwoLooksAgree(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		first := d.Table()
		require.Same(t, first, d.after(2*retryPolls))
		d.write("more.yaml", "users:\n"+entry(named("cy"), withKey("KEY3")))
		require.Same(t, first, d.after(1), "it may be half written")
		require.Len(t, d.after(1).All(), 3)
		<-first.Replaced()
		ann := first.Find(ID{Username: "ann"})
		require.True(t, ann.Alike(d.Table().Find(ann.ID)))

		d.write("key", "hush-next")
		now := d.after(2).Find(ann.ID)
		require.Equal(t, "hush-next", now.Accounts[1].password)
		require.NoError(t, ann.KeepsAccount(now, epoch.SideDestination))
	})
}

func TestEachWayToRemoveTheLastUserOfAFile(t *testing.T) {
	holds := func(text string) func(*followed) { return func(d *followed) { d.write("bob.yaml", text) } }
	for name, remove := range map[string]func(*followed){
		"an empty list":  holds("users: []"),
		"a bare key":     holds("users:\n"),
		"a null":         holds("---\nusers: null\n"),
		"commented out":  holds("users:\n#" + bobs("KEY2")),
		"only comments":  holds("---\n# nobody\n"),
		"an empty map":   holds("{}"),
		"empty":          holds(""),
		"only a mark":    holds("\ufeff\r\n"),
		"deleted":        func(d *followed) { d.remove("bob.yaml") },
		"renamed":        func(d *followed) { d.rename("bob.yaml", "bob.yaml.off") },
		"hidden":         func(d *followed) { d.rename("bob.yaml", ".bob.yaml") },
		"a link is left": func(d *followed) { d.remove("bob.yaml"); _ = os.Symlink("..data/bob.yaml", d.dir+"/bob.yaml") },
	} {
		t.Run(name, func(t *testing.T) {
			follow(t, func(t *testing.T, d *followed) {
				remove(d)
				require.Len(t, d.after(blankPolls).All(), 1)
				require.False(t, d.takes("bob", "hush-bob"))
				require.Empty(t, d.renames("bob"))
				require.NoError(t, d.Broken())
				require.Same(t, d.Table(), d.after(10), "it has come to rest")
				require.Len(t, d.open().Table().All(), 1, "a start agrees")
			})
		})
	}
}

func TestWithoutAnyFileThereAreNoUsersAndNoStart(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		d.remove("bob.yaml")
		d.remove("users.yaml")
		require.Empty(t, d.after(2).All())
		require.ErrorContains(t, d.Broken(), "*.yaml: no such file")
		_, err := Open(&d.Config)
		require.EqualError(t, err, d.Broken().Error())
		d.write("users.yaml", "")
		d.after(blankPolls)
		require.NoError(t, d.Broken())
	})
}

func TestAUserWithoutItsPasswordFileKeepsOnlyItsPrincipals(t *testing.T) {
	for name, remove := range map[string]func(*followed){
		"deleted":       func(d *followed) { d.remove("bob") },
		"emptied":       func(d *followed) { d.write("bob", "") },
		"a comment":     func(d *followed) { d.write("bob", "# hush-bob\n") },
		"commented out": func(d *followed) { d.write("bob", "#hush-bob\n") },
	} {
		t.Run(name, func(t *testing.T) {
			follow(t, func(t *testing.T, d *followed) {
				remove(d)
				d.after(2 * retryPolls)
				for _, password := range []string{"hush-bob", "#hush-bob", "# hush-bob"} {
					require.False(t, d.takes("bob", password))
				}
				require.Equal(t, "User:KEY2", d.renames("bob"))
				require.ErrorContains(t, d.Broken(), "bob.yaml: line 2: client.password_file")
				require.Equal(t, 1, strings.Count(d.log.String(), "ERROR"))

				d.write("bob", "hush-next")
				d.after(2)
				require.True(t, d.takes("bob", "hush-next"))
				require.NoError(t, d.Broken())
			})
		})
	}
}

func TestAnAccountWithoutItsPasswordIsNotUsed(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		bob := d.Table().Find(ID{Username: "bob"})
		d.write("bobs-key", "hush-key\nhush-next")
		require.True(t, bob.Alike(d.after(2).Find(bob.ID)), "a mistake revokes nothing")
		require.ErrorContains(t, d.Broken(), "bob.yaml: line 2: at.new: sasl.password_file")

		d.remove("bobs-key")
		now := d.after(2).Find(bob.ID)
		require.Error(t, bob.KeepsAccount(now, epoch.SideDestination))
		_, err := now.Accounts[1].LogIn(t.Context(), kconn.Broker{})
		require.ErrorIs(t, err, os.ErrNotExist)
		require.Equal(t, "User:KEY2", d.renames("bob"))

		d.write("bobs-key", "hush-key")
		require.NoError(t, bob.KeepsAccount(d.after(2).Find(bob.ID), epoch.SideDestination))
		require.NoError(t, d.Broken())
	})
}

func TestAMistakeHoldsNoOtherRemovalUp(t *testing.T) {
	for name, text := range map[string]string{
		"syntax":             "users:\n- {client: [",
		"an unknown key":     "users:\n" + strings.Replace(bobs("KEY9"), "client", "clint", 1),
		"a missing cluster":  "users:\n" + entry("username: bob, password_file: bob", ""),
		"a missing password": "users:\n" + strings.Replace(bobs("KEY9"), "bobs-key", "absent", 1),
		"Lockstep's login":   "users:\n" + bobs("lockstep"),
		"too large":          strings.Repeat("#", 2<<20),
	} {
		t.Run(name, func(t *testing.T) {
			follow(t, func(t *testing.T, d *followed) {
				d.write("bob.yaml", text)
				d.write("users.yaml", "users:")
				d.after(2)
				require.ErrorContains(t, d.Broken(), "bob.yaml: ")
				require.False(t, d.takes("ann", "hush"))
				require.True(t, d.takes("bob", "hush-bob"), "a slip shuts nobody out")

				d.write("bob", "hush-next")
				d.after(2 * retryPolls)
				require.False(t, d.takes("bob", "hush-bob"), "his password file is still followed")
				require.True(t, d.takes("bob", "hush-next"))
				require.Equal(t, "User:KEY2", d.renames("bob"))

				d.remove("bob.yaml")
				require.Empty(t, d.after(2).All())
				require.NoError(t, d.Broken())
			})
		})
	}
}

func TestAnEntryWithOnlyPrincipalsOutlastsAMistake(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		audit := func(there string) string {
			return "users:\n" + entry("", "old: {principal: 'User:audit'}, new: {principal: 'User:"+there+"'}")
		}
		d.write("audit.yaml", audit("KEY7"))
		d.after(2)
		d.write("audit.yaml", audit("KEY1"))
		d.write("zed.yaml", "users: 7")
		d.after(2)
		require.Regexp(t, "audit.yaml: line 2: .*; users file .*zed.yaml: line 1", d.Broken())
		require.Equal(t, "User:KEY7", d.renames("audit"))
		require.Equal(t, "User:KEY1", d.renames("ann"))
	})
}

func TestANameStaysWithTheEntryThatHasIt(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		d.write("a.yaml", "users:\n"+entry(named("bob"), withKey("KEY3"))+
			entry(named("cy"), withKey("KEY2"))+entry(named("di"), withKey("KEY4")))
		require.Len(t, d.after(2).All(), 3)
		require.ErrorContains(t, d.Broken(), `a.yaml: line 2: client: "bob" has an entry already`)
		require.True(t, d.takes("bob", "hush-bob"))
		require.False(t, d.takes("bob", "hush"))
		require.False(t, d.takes("cy", "hush"))
		require.True(t, d.takes("di", "hush"))

		d.remove("bob.yaml")
		require.Len(t, d.after(2).All(), 4)
		require.NoError(t, d.Broken())
	})
}

func TestAHalfWrittenFileRevokesNobody(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		first := d.Table()
		for name, whole := range map[string]string{"bob.yaml": "users:\n" + bobs("KEY2"), "bob": "hush-bob\n", "bobs-key": "hush-key"} {
			for part, looks := range map[int]int{0: blankPolls - 1, 6: 1} {
				require.NoError(t, os.WriteFile(filepath.Join(d.dir, name), []byte(whole[:part]), 0o600))
				d.after(looks)
				require.NoError(t, os.WriteFile(filepath.Join(d.dir, name), []byte(whole), 0o600))
				require.Same(t, first, d.after(10))
			}
		}

		// A look falls between the two writes that move a user.
		d.write("bob.yaml", "users:")
		d.after(1)
		d.write("moved.yaml", "users:\n"+bobs("KEY2"))
		for range 5 {
			require.Len(t, d.after(1).All(), 2)
			require.NoError(t, d.Broken())
		}
	})
}

func TestAFileThatKeepsChangingHoldsNoRemovalUp(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		d.remove("bob.yaml")
		for i := range settledPolls + maxDelayPolls {
			d.write("key", strings.Repeat("hush", i+1))
			d.after(1)
		}
		require.False(t, d.takes("bob", "hush-bob"))
	})
}

func TestAFileThatCannotBeReadKeepsItsUsers(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		for _, name := range []string{"bob", "bobs-key", "bob.yaml"} { // Root may read any file, but no folder.
			d.remove(name)
			require.NoError(t, os.Mkdir(filepath.Join(d.dir, name), 0o700))
			d.after(2)
			require.ErrorContains(t, d.Broken(), "is a directory")
			require.True(t, d.takes("bob", "hush-bob"))
			require.NoError(t, d.Table().Find(ID{Username: "bob"}).Accounts[1].unusable)
		}
	})
}

func TestEditorsFilesAreSkipped(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{
		"a/users.yaml", "a/.users.yaml", "a/.users.yaml.swp", "a/#users.yaml#",
		"a/users.yaml~", "a/users.yaml.~1~", "a/users.yaml.bak", "a/users.yaml.rpmsave",
		".b/users.yaml", "..2027_01_05/users.yaml",
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	require.NoError(t, os.Symlink("me@host.1234", filepath.Join(dir, "a/.#users.yaml")))
	for pattern, want := range map[string]string{
		"a/*.yaml": "a/users.yaml", "a/*": "a/users.yaml", "*/*": "a/users.yaml", "*/users.yaml": "a/users.yaml",
		".b/*.yaml": ".b/users.yaml", "a/.users.yaml": "a/.users.yaml", "a/*.bak": "a/users.yaml.bak",
	} {
		require.Equal(t, []string{filepath.Join(dir, want)}, matches(filepath.Join(dir, pattern)), pattern)
	}
}

// A kubelet writes each version into a new folder, turns the link ..data to it, and then mends the links of the keys.
func TestAKubeletsUpdateIsFollowed(t *testing.T) {
	follow(t, func(t *testing.T, d *followed) {
		link := func(to, name string) {
			require.NoError(t, os.Symlink(to, filepath.Join(d.dir, "..new")))
			d.rename("..new", name)
		}
		for _, version := range []string{"1", "2"} {
			require.NoError(t, os.Mkdir(filepath.Join(d.dir, ".."+version), 0o700))
			d.write(".."+version+"/bob", "hush-"+version)
			d.write(".."+version+"/bob.yaml", "users:\n"+bobs("KEY-"+version))
			link(".."+version, "..data")
			if version == "1" {
				link("..data/bob", "bob")
				link("..data/bob.yaml", "bob.yaml")
			}
			d.after(2)
			require.True(t, d.takes("bob", "hush-"+version))
			require.Equal(t, "User:KEY-"+version, d.renames("bob"))
		}
		require.False(t, d.takes("bob", "hush-1"))
	})
}
