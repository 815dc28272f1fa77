package docs_test

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// Advice and the manual use the names that say what happens. The older ones, stop and start, only keep working.
func TestAdviceNamesFailoverAndFailback(t *testing.T) {
	older := regexp.MustCompile("(?m)(^|[`\"])lockstep (stop|start)\\b.*")
	for name, text := range sources(t) {
		mayAdvise := outsideTests(name) || path.Ext(name) == ".md"
		if !mayAdvise || !strings.Contains(text, "lockstep st") {
			continue
		}
		if found := older.FindString(text); found != "" {
			t.Errorf("%s has %s: write failover or failback", name, found)
		}
	}
}
