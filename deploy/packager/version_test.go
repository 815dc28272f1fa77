package main

import (
	"testing"
	"time"
)

func TestVersions(t *testing.T) {
	for described, want := range map[string][2]string{
		"v1.2.3":                 {"1.2.3", ""},
		"v1.2.3-rc.1":            {"1.2.3-rc.1", "rc1"},
		"v1.2.3-dirty":           {"1.2.4-pre.20260102030405", "pre20260102030405"},
		"v1.2.9-5-gabcdef0":      {"1.2.10-pre.20260102030405", "pre20260102030405"},
		"v1.2.3-rc.1-5-gabcdef0": {"1.2.3-rc.1.p.20260102030405", "rc1_p20260102030405"},
		"768530b":                {"0.0.0-pre.20260102030405", "pre20260102030405"},
	} {
		v := parseVersion(described, time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
		if got := [2]string{v.String(), v.apkPre()}; got != want {
			t.Errorf("%s became %q, not %q", described, got, want)
		}
	}
}
