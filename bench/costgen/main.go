// Command costgen carries the newest results of the bench into README.md, docs/reference/cost.md, the price of zero_loss and
// the figures that `lockstep check` computes with. The Makefile runs it after each bench, in the repository's root.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/cost"
)

func main() {
	files, err := generate(".")
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(name, []byte(text), 0o644))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "costgen:", err)
		os.Exit(1)
	}
}

// generate returns the new text of each file by its path.
func generate(root string) (map[string]string, error) {
	r, err := load(filepath.Join(root, "bench/results"))
	if err != nil {
		return nil, err
	}
	f := r.figures()
	if r.missing != nil {
		return nil, fmt.Errorf("bench/results is incomplete, so run make bench: %w", r.missing)
	}
	stored, err := json.MarshalIndent(f, "", " ")
	if err != nil {
		return nil, err
	}
	files := map[string]string{filepath.Join(root, "internal/cost/figures.json"): string(stored) + "\n"}
	others, err := report.LoadAll(filepath.Join(root, "bench/results/other-machines"))
	if err != nil {
		return nil, err
	}
	ratios, err := report.Readme(r.runs, others...)
	if err != nil {
		return nil, err
	}
	tables := map[string]string{"docs/reference/cost.md": measuredTable(f), "README.md": ratios}
	if price, ok := report.ZeroLossPrice(r.runs); ok {
		tables["docs/how-to/zero-loss.md"] = price
	}
	for name, table := range tables {
		name = filepath.Join(root, name)
		files[name], err = withTable(name, table)
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

// withTable returns the text of a page with a new table between its marks.
func withTable(name, table string) (string, error) {
	const begin, end = "<!-- make bench-docs writes from here -->\n", "<!-- to here -->\n"
	page, err := os.ReadFile(name)
	if err != nil {
		return "", err
	}
	before, rest, _ := strings.Cut(string(page), begin)
	_, after, ok := strings.Cut(rest, end)
	if !ok {
		return "", fmt.Errorf("%s needs the lines %q and %q", name, begin, end)
	}
	return before + begin + "\n" + table + "\n" + end + after, nil
}

func measuredTable(f cost.Figures) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| measured on %s, %s | median |\n|---|---|\n", f.Machine, f.Date)
	fmt.Fprintf(&b, "| a steady %.0f MB/s, mirrored and read once | %.2f cores; p99 %.2f ms |\n",
		f.Steady.MBs, f.Steady.Cores, f.Steady.P99Ms)
	fmt.Fprintf(&b, "| catching up, at %.0f MB/s | %.2f CPU s per GB; %.0f MB |\n", f.CatchUpMBs, f.MirrorCPU, f.MirrorMB)
	fmt.Fprintf(&b, "| serving readers at full speed | %.2f CPU s per GB; %.0f MB |\n", f.ReadCPU, f.ReadMB)
	fmt.Fprintf(&b, "| each further partition | %s |\n", cost.Size(f.PartitionMB*1e6))
	return b.String()
}
