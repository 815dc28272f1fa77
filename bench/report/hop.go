package report

import "github.com/jedib0t/go-pretty/v6/table"

// These peers are Lockstep in front of the cluster that clients write to.
const (
	Front           = "front before a switch"
	FrontAtTwoSites = "front at two sites"
)

// hops returns the summary's rows for what a front adds to a Produce. HAProxy's figure stands beside each in place of a
// ratio, because both delays are close to zero.
func (s shown) hops() (rows []table.Row) {
	cpu := func(peer string) []float64 { return s.values(row{peer, ""}, "produce_cpu_s_gb") }
	for _, peer := range []string{Front, FrontAtTwoSites} {
		for _, m := range []struct {
			title string
			of    func(peer string) []float64
		}{{"added to a Produce, p50, ms", s.addedToProduce}, {"CPU s per GB produced", cpu}} {
			own, beside := SpreadOf(m.of(peer)), ""
			if theirs := SpreadOf(m.of("HAProxy")); theirs.N > 0 {
				beside = "HAProxy: " + figureText(theirs.Median, 2)
			}
			if own.N > 0 {
				rows = append(rows, table.Row{"The " + peer, m.title, figureText(own.Median, 2), beside, own.N, s.run.commit()})
			}
		}
	}
	return rows
}

// addedToProduce returns for each round how much later a peer's producer gets its answer than a direct one.
func (s *Scenario) addedToProduce(peer string) (ms []float64) {
	for _, x := range s.Samples {
		direct, _ := s.find("direct", x.Case, x.Round)
		with, ok := x.Values["ack_p50_ms"]
		if without, both := direct.Values["ack_p50_ms"]; x.Peer == peer && ok && both {
			ms = append(ms, with-without)
		}
	}
	return ms
}
