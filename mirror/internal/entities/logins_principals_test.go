package entities

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals/principalstest"
)

// renamedQuotas excludes the name admin.
func renamedQuotas(t *testing.T, table string) (forth, back *Kind) {
	there, home := principalstest.Names(t, strings.Fields(table)...)
	exclude := []*regexp.Regexp{regexp.MustCompile("^User:admin$")}
	return Quotas(QuotaOptions{Copy: true, SourceUser: "reader", User: "mirror", Sure: true, Exclude: exclude}, there),
		Quotas(QuotaOptions{Copy: true, SourceUser: "mirror", User: "reader", Sure: true, Exclude: exclude}, home)
}

func TestRenamedQuotasGoThereAndBack(t *testing.T) {
	forth, back := renamedQuotas(t, "a=b b=a mirror=reader admin=root")
	a := newSide(Values{
		"user=a": {rate: "1"}, "client-id=x&user=b": {rate: "2"}, "client-id=y&user=": {rate: "3"}, "client-id=z": {rate: "4"},
		"user=mirror": {rate: "5"}, "user=reader": {rate: "6"}, "user=admin": {rate: "7"}, "user=stranger": {rate: "8"},
	})
	b := newSide(nil)
	gaps := b.sync(forth, a, false).gaps.list()
	require.Equal(t, Values{
		"user=b":             {rate: "1"},
		"client-id=x&user=a": {rate: "2"},
		"client-id=y&user=":  {rate: "3"},
		"client-id=z":        {rate: "4"},
		"user=reader":        {rate: "5"},
	}, b.values)
	require.Len(t, gaps, 1)
	require.Contains(t, gaps[0].Cause, `the quotas of user "stranger" are not copied`)

	want := newSide(a.values)
	b.values.Put("user=b", rate, "10")
	want.values.Put("user=a", rate, "10")
	b.drop("client-id=x&user=a", rate)
	want.drop("client-id=x&user=b", rate)
	b.values.Put("user=root", "other", "1") // its other name is excluded
	require.Empty(t, a.sync(back, b, false).gaps)
	require.Equal(t, want.values, a.values)
}

func TestAChangedTableIsNoLossOfQuotas(t *testing.T) {
	three := func(x, y, z string) Values {
		return Values{"user=" + x: {rate: "1"}, "user=" + y: {rate: "2"}, "user=" + z: {rate: "3"}}
	}
	a, b := newSide(three("a", "b", "c")), newSide(nil)
	for _, step := range []struct {
		table string
		want  Values
	}{
		{"a=p b=q c=r", three("p", "q", "r")},
		{"a=q b=p c=r", three("q", "p", "r")},
		{"a=x b=y c=z d=p e=q f=r", three("x", "y", "z")},
		{"", Values{}},
	} {
		forth, _ := renamedQuotas(t, step.table)
		require.Empty(t, b.sync(forth, a, false).kept)
		require.Equal(t, step.want, b.values, step.table)
		require.Len(t, b.sync(forth, newSide(nil), false).kept, len(step.want), "a true loss is still one")
	}
}

func TestAnOriginalQuotaOutlivesItsUsersEntry(t *testing.T) {
	forth, back := renamedQuotas(t, "a=p b=q")
	a, b := newSide(Values{"user=a": {rate: "1"}}), newSide(Values{"user=q": {rate: "2"}})
	b.sync(forth, a, false)
	a.sync(back, b, false)
	require.Len(t, a.values, 2)
	_, back = renamedQuotas(t, "")
	a.sync(back, b, false)
	require.Equal(t, Values{"user=a": {rate: "1"}}, a.values)
}

func TestLockstepNeedsNoEntryForItsExemption(t *testing.T) {
	forth, back := renamedQuotas(t, "")
	a, b := newSide(Values{"user=": {rate: "5"}}), newSide(nil)
	b.sync(forth, a, false)
	require.Equal(t, "5", limit(b.values, "app", clientid.Main))
	require.Equal(t, unlimited, limit(b.values, "mirror", clientid.Main))
	require.Empty(t, a.sync(back, b, false).gaps)
}
