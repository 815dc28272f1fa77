package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// checkBody checks a file whose only function has this body, which begins in line 4.
func checkBody(t *testing.T, body string) (string, error) {
	folder := t.TempDir()
	source := "//go:build rare\npackage p\nfunc f() {\n" + body + "\n}\n"
	require.NoError(t, os.WriteFile(filepath.Join(folder, "p_test.go"), []byte(source), 0o600))

	var out strings.Builder
	err := run(&out, []string{folder})
	return out.String(), err
}

func TestPlainLinesPass(t *testing.T) {
	for _, body := range []string{
		"if err := f(); err != nil {}",
		"if v, ok := m[k]; ok {}",
		"if a, b := f(), g(); a < b {}",
		"if p := f(); p.open {}",
		"switch n := f(); { case n > 0: }",
		"switch n := f(); n {}",
		"switch v := f(); v.(type) {}",
		"x = a && b && c && d && e",
		"x = a || (b && c)",
		"x = a && f(b || c) && d && e",
	} {
		out, err := checkBody(t, body)
		require.NoError(t, err, body)
		require.Empty(t, out, body)
	}
}

func TestLinesThatDoTwoThingsAreRefused(t *testing.T) {
	const (
		hidden = "its own line"
		bare   = "put parentheses"
		long   = "in 4 terms"
	)
	for body, want := range map[string]string{
		"if err = all.Wait(); a.seats != nil {}": hidden,
		"if err = f(); err != nil {}":            hidden,
		"if a.flush(); done {}":                  hidden,
		"if n++; n > 3 {}":                       hidden,
		"if v := f(); done {}":                   hidden,
		"if open := f(); p.open {}":              hidden,
		"if a, b := f(), g(); a > 0 {}":          hidden,
		"if a {} else if f(); b {}":              hidden,
		"switch f(); { case done: }":             hidden,
		"switch f(); v.(type) {}":                hidden,
		"g(func() { if f(); done {} })":          hidden,
		"x = a || b && c":                        bare,
		"x = a && f(b || c && d)":                bare,
		"x = a || b && c || d":                   long,
		"x = (a && b) || (c && d)":               long,
		"x = a && b && !(c || d)":                long,
	} {
		out, err := checkBody(t, body)
		require.EqualError(t, err, "lines that do two things at once: 1", body)
		require.Contains(t, out, "p_test.go:4:", body)
		require.Contains(t, out, want, body)
	}
}

func TestNothingToCheckIsNoSuccess(t *testing.T) {
	var out strings.Builder
	require.ErrorContains(t, run(&out, []string{t.TempDir()}), "there is no Go file")
	require.ErrorIs(t, run(&out, []string{filepath.Join(t.TempDir(), "missing")}), os.ErrNotExist)

	_, err := checkBody(t, "if {")
	require.ErrorContains(t, err, "p_test.go:4:")
}
