package twin

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// weight holds the sizes of what could grow in an installation, by what is counted.
type weight map[string]int

const (
	// tidyTime is how long Lockstep gets to remove what has ended.
	tidyTime = 3 * time.Minute
	// tidyReplaced is that time for the notes of a replaced instance, which another one must have seen unchanged for a quarter of an hour.
	tidyReplaced = 17 * time.Minute
)

// weigh brings the clusters back to what lasts, and measures the installation. It must not have grown since the first measurement.
//
// The processes are measured before the week of sleep, which restarts them. What is stored is measured after it.
func (l *life) weigh(ctx context.Context, s plot.Step) error {
	if err := l.clearClusters(ctx, s); err != nil {
		return err
	}
	tidy := tidyTime
	if !l.replacedAt.IsZero() {
		tidy = tidyReplaced
	}
	if err := l.rest(ctx, tidy); err != nil {
		return err
	}
	w := weight{}
	if err := l.weighProcesses(ctx, w); err != nil {
		return err
	}
	if err := l.sleep(ctx, s); err != nil {
		return err
	}
	if err := l.rest(ctx, tidyTime); err != nil {
		return err
	}
	// Much of the ledger describes the last switch, so both measurements follow a switch of idle clusters.
	for _, step := range []func(context.Context, plot.Step) error{l.look, l.switchOver, l.look, l.switchOver, l.look} {
		if err := step(ctx, s); err != nil {
			return err
		}
	}
	if err := l.weighClusters(ctx, w); err != nil {
		return err
	}
	maps.DeleteFunc(w, func(_ string, n int) bool { return n == 0 })
	l.Logf("it weighs %v", w)
	if l.firstWeight == nil {
		l.firstWeight = w
	}
	var grown []string
	for _, what := range slices.Sorted(maps.Keys(w)) {
		if w[what] > l.firstWeight[what]+noise(l.firstWeight[what]) {
			grown = append(grown, fmt.Sprintf("%s: from %d to %d", what, l.firstWeight[what], w[what]))
		}
	}
	if len(grown) > 0 {
		return plot.Faultf("the installation grows", "%s", strings.Join(grown, "\n"))
	}
	return nil
}

// rest lets minutes pass without an event. It reads the verdicts only every five seconds, because they are a fifth of a life's cost.
func (l *life) rest(ctx context.Context, d time.Duration) error {
	const pause = 5 * time.Second
	for range d / pause {
		time.Sleep(pause)
		if err := l.checkNoAlarm(ctx); err != nil {
			return err
		}
	}
	return nil
}

// noise returns by how much a size may differ between two measurements of an installation that has not grown. Each lasting topic may have
// gained a note or a topic of Lockstep's, and clients may have used further APIs. What grows with the events grows by far more.
func noise(first int) int { return lastingItems + first/4 }

// passingNames matches the names of the topics, groups and clients that come and go.
func passingNames() *regexp.Regexp { return regexp.MustCompile(`\b(?:t|g|visitor)\d+\b`) }

// clearClusters moves the clients to the primary, and deletes all topics and groups that don't last.
func (l *life) clearClusters(ctx context.Context, s plot.Step) error {
	if l.used.name != "primary" {
		if err := l.switchOver(ctx, s); err != nil {
			return err
		}
	}
	v, err := l.plain.takeSnapshot(ctx)
	if err != nil {
		return err
	}
	for _, k := range offsetKeys(v) {
		if err := l.deleteGroup(ctx, plot.NewStep("delete-group", k.group)); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(v.topics)) {
		if strings.HasPrefix(name, "lasting") {
			continue
		}
		if err := l.deleteTopic(ctx, plot.NewStep("delete", name)); err != nil {
			return err
		}
	}
	return l.look(ctx, s)
}

func (l *life) weighProcesses(ctx context.Context, w weight) error {
	var profile bytes.Buffer
	if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
		return err
	}
	// Other lives may run in the same process. The profile has a count and the labels in front of each stack.
	for _, m := range regexp.MustCompile(`(?m)^(\d+) @.*\n# labels: (.*)`).FindAllStringSubmatch(profile.String(), -1) {
		if strings.Contains(m[2], strconv.Quote(l.label)) {
			n, _ := strconv.Atoi(m[1]) // The pattern allows only digits.
			w["goroutines"] += n
		}
	}
	return l.weighSeries(ctx, w)
}

// weighSeries counts the series of both instances. No series may name a topic that neither cluster has, or a group or client that is gone.
// The hidden copy of a deleted topic may have series, which don't count.
func (l *life) weighSeries(ctx context.Context, w weight) error {
	topics := map[string]kmsg.MetadataResponseTopic{}
	for _, at := range l.both() {
		some, err := at.topics(ctx)
		if err != nil {
			return err
		}
		maps.Copy(topics, some)
	}
	names := passingNames()
	for _, at := range l.both() {
		metrics, err := l.scrape(ctx, at)
		if err != nil {
			return err
		}
		for line := range strings.Lines(metrics) {
			name := names.FindString(line)
			_, exists := topics[name]
			switch {
			case strings.HasPrefix(line, "#"):
			case name == "":
				// A counter gets a series when it first counts, so the number of those depends on the age of the process.
				metric, _, _ := strings.Cut(line, "{")
				if !strings.HasSuffix(metric, "_total") && !strings.Contains(metric, "_seconds_") {
					w["series of gauges"]++
				}
			case !exists:
				return plot.Faultf("a series outlives what it names", "at %s: %s", at.name, line)
			}
		}
	}
	return nil
}

func (l *life) scrape(ctx context.Context, at *site) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, adminURL(at, "/metrics"), nil)
	if err != nil {
		return "", err
	}
	resp, err := l.web.Do(req)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	return string(text), err
}

func (l *life) weighClusters(ctx context.Context, w weight) error {
	for _, at := range l.both() {
		topics, err := at.topics(ctx)
		if err != nil {
			return err
		}
		w["topics at "+at.name] = len(topics)
		ids := map[string]bool{}
		for key, value := range ledgerEntries(at) {
			kind := entryKind(key)
			if kind == "txn-taking" {
				// A producer's outdated notes go only when it writes another one, a minute later or more. So the ids are counted.
				ids[strings.Split(key, ".")[1]] = true
				continue
			}
			w["keys of "+kind+" at "+at.name]++
			if kind == "needs" {
				// The note also fills up with the APIs that each front happens to see, and with a few examples of clients for each.
				w["needs with a name at "+at.name] += strings.Count(value, `"name":`)
			} else {
				w["bytes of the ledger at "+at.name] += len(key) + len(value)
			}
		}
		w["transactional ids at "+at.name] = len(ids)
		w["descriptions of failovers at "+at.name] = len(liveEntries(at, "__lockstep_stops"))
	}
	return nil
}

// entryKind returns the subject of a note, or the letter with which the key of another ledger entry begins.
func entryKind(key string) string {
	letter, rest, ok := strings.Cut(key, "//")
	switch {
	case !ok:
		return "partitions"
	case letter != "n":
		return letter
	}
	return rest[:strings.IndexAny(rest, "./")]
}

// ledgerEntries returns what a site's ledger has after its compaction, apart from the lists of the last events and of a log's last
// ids. Those lists have a fixed length, which a short life doesn't reach.
func ledgerEntries(at *site) map[string]string {
	pastIDs := regexp.MustCompile(`"(?:past|sourcePast)":\[[^]]*]`)
	entries := map[string]string{}
	for key, value := range liveEntries(at, "__lockstep_ledger") {
		if entryKind(key) != "status-events" {
			entries[key] = pastIDs.ReplaceAllString(value, "")
		}
	}
	return entries
}

// liveEntries returns what a compacted topic has after its compaction.
func liveEntries(at *site, topic string) map[string]string {
	entries := map[string]string{}
	for _, p := range at.cluster.PartitionInfos(topic) {
		for _, r := range at.cluster.Stored(topic, p.Partition) {
			entries[string(r.Key)] = string(r.Value)
		}
	}
	maps.DeleteFunc(entries, func(_, value string) bool { return value == "" })
	return entries
}
