package report

import (
	"fmt"
	"slices"
	"strings"
)

// Readme returns the README's table of ratios. The rows are fixed, so a run can't choose those that flatter it. It fails
// if a ratio rests on too few rounds. A run from another machine replaces each ratio that is worse for Lockstep there.
func Readme(runs []*Run, otherMachines ...*Run) (string, error) {
	list := newest(runs)
	var b strings.Builder
	b.WriteString("| Lockstep's | median (range) | against |\n|---|---|---|\n")
	for _, h := range []struct {
		figure
		what, peer string // without a peer, the best one counts
	}{
		{figure{"catchup", "", "mb_s"}, "throughput in an uncompressed catch-up", ""},
		{figure{"catchup", "", "mb_s"}, "the same", TunedMirrorMaker},
		{figure{"catchup", "", "cpu_s_gb"}, "CPU per GB in that catch-up", ""},
		{figure{"catchup", "", "cpu_s_gb"}, "the same", TunedMirrorMaker},
		{figure{"catchup-lz4", "", "mb_s"}, "throughput in a catch-up with lz4", ""},
		{figure{"usual", "12 partitions", "mb_s"}, "throughput with TLS, lz4 and three replicas", ""},
		{figure{"wan-stock", "1 partition", "mb_s"}, "throughput of one partition from a stock source 100 ms away", ""},
		{figure{"wan-stock", "100 partitions", "mb_s"}, "the same with 100 partitions", ""},
		{figure{"consume", "", "mb_s"}, "throughput as a proxy for consumers", ""},
	} {
		r, ok := h.ratio(list, h.peer)
		if !ok {
			return "", fmt.Errorf("scenario %s has no ratio of %s in %d rounds for the README: run make bench",
				h.scenario, h.metric, PublishedRounds)
		}
		for _, other := range otherMachines {
			there, measured := h.ratio(newest([]*Run{other}), h.peer)
			if measured && h.worse(there, r) {
				r = there
			}
		}
		peer := strings.Replace(r.Peer, "kgo copier", "a copier in Go", 1)
		fmt.Fprintf(&b, "| %s | **%s ×** (%s–%s) | %s |\n", h.what, number(r.Median, 2), number(r.Min, 2), number(r.Max, 2), peer)
	}
	return b.String(), nil
}

// ratio compares Lockstep with a peer, or with the best one if peer is empty.
func (f figure) ratio(list []shown, peer string) (Ratio, bool) {
	i := slices.IndexFunc(list, func(s shown) bool { return s.Name == f.scenario })
	switch {
	case i < 0:
		return Ratio{}, false
	case peer == "":
		return list[i].againstBest(f.kase, f.metric)
	}
	return list[i].againstPeer(peer, f.kase, f.metric)
}

// worse reports whether a speaks less for Lockstep than b. The README has throughputs and costs.
func (f figure) worse(a, b Ratio) bool {
	if f.metric == "mb_s" {
		return a.Median < b.Median
	}
	return a.Median > b.Median
}
