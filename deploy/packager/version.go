package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// version is a version that dpkg, rpm, apk, Helm and image registries all accept and sort alike.
type version struct {
	described string // what `lockstep --version` says
	core      string // 1.2.3
	pre       string // rc.1, pre.20260102030405, or empty
}

// parseVersion reads the output of `git describe`. A commit without a tag becomes a pre-release of the next version,
// so that later commits and the next release are upgrades.
func parseVersion(described string, commit time.Time) version {
	v := version{described, "0.0.0", "pre." + commit.Format("20060102150405")}
	m := regexp.MustCompile(`^v?(\d+\.\d+)\.(\d{1,9})(?:-((?:alpha|beta|rc)\.\d+))?(.*)$`).FindStringSubmatch(described)
	if m == nil {
		return v
	}
	patch, _ := strconv.Atoi(m[2]) // nine digits always fit
	switch pre, rest := m[3], m[4]; {
	case rest == "":
		v.pre = pre
	case pre == "":
		patch++
	default:
		v.pre = pre + ".p." + commit.Format("20060102150405")
	}
	v.core = fmt.Sprintf("%s.%d", m[1], patch)
	return v
}

func (v version) String() string {
	if v.pre == "" {
		return v.core
	}
	return v.core + "-" + v.pre
}

// apkPre spells the pre-release as apk demands: rc1, or rc1_p2.
func (v version) apkPre() string { return strings.NewReplacer(".p.", "_p", ".", "").Replace(v.pre) }
