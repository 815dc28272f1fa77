package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
)

const (
	wideMost  = 60 // the greatest width of a wrapped column
	wideLeast = 24 // its least width; if that doesn't fit, rows are printed as blocks
)

// tableText draws rows for w, and wraps the columns in wide, which count from 1. To fit a terminal, it drops the borders
// and empty columns, and wraps the headings. If that is not enough, it draws each row as a block of lines. Below the rows it lists
// those of the commands that they name.
func tableText(w io.Writer, commands suggested, header table.Row, rows []table.Row, wide ...int) string {
	rows = asText(rows, wide)
	var below string
	if h, ok := w.(hintWriter); ok {
		below = h.inFull(commands, rows)
		names := sittingOf(h.cmd.Context()).way.Wording() // the user's flags would only widen the cells
		for _, row := range rows {
			for _, i := range wide {
				if i <= len(row) {
					cell := fmt.Sprint(row[i-1])
					row[i-1] = names.Text(cell, commands.In(cell)...)
				}
			}
		}
	}
	return renderTable(terminalWidth(w), header, rows, wide...) + "\n" + below
}

// asText makes each cell one printable line. Only the wide columns hold sentences, which may suggest commands.
func asText(rows []table.Row, wide []int) []table.Row {
	out := make([]table.Row, len(rows))
	for n, row := range rows {
		out[n] = slices.Clone(row)
		for i, cell := range row {
			switch s := fmt.Sprint(cell); {
			case slices.Contains(wide, i+1):
				out[n][i] = plain.Cause(printable(s))
			case printableName(s) != s:
				out[n][i] = printableName(s)
			}
		}
	}
	return out
}

var trailingSpace = regexp.MustCompile(`(?m) +$`)

func renderTable(width int, header table.Row, rows []table.Row, wide ...int) string {
	widths := make([]int, len(header))
	for _, i := range wide {
		widths[i-1] = wideMost
	}
	s := drawTable(table.StyleLight, header, rows, widths)
	if width == 0 || text.LongestLineLen(s) <= width {
		return s
	}
	var keep, wideHere []int
	for i := range header {
		if slices.ContainsFunc(rows, func(r table.Row) bool { return fmt.Sprint(r[i]) != "" }) {
			keep = append(keep, i)
			if slices.Contains(wide, i+1) {
				wideHere = append(wideHere, len(keep)-1)
			}
		}
	}
	header = columns(header, keep)
	rows = columnsOf(rows, keep)
	left := width - 2*(len(keep)-1)
	widths = make([]int, len(keep))
	for i := range keep {
		for _, word := range strings.Fields(fmt.Sprint(header[i])) {
			widths[i] = max(widths[i], text.StringWidth(word))
		}
		if slices.Contains(wideHere, i) {
			continue
		}
		for _, r := range rows {
			widths[i] = max(widths[i], text.StringWidth(fmt.Sprint(r[i])))
		}
		left -= widths[i]
	}
	for n, i := range wideHere {
		each := left / (len(wideHere) - n)
		longest := 0
		for _, r := range rows {
			longest = max(longest, text.StringWidth(fmt.Sprint(r[i])))
		}
		widths[i] = max(widths[i], min(longest, each))
		left -= widths[i]
		if widths[i] < min(longest, wideLeast) {
			left = -1
		}
	}
	if left < 0 {
		return drawBlocks(width, header, rows)
	}
	bare := table.StyleLight
	bare.Options = table.OptionsNoBordersAndSeparators
	bare.Box.PaddingLeft = ""
	bare.Box.PaddingRight = "  "
	return trailingSpace.ReplaceAllString(drawTable(bare, header, rows, widths), "")
}

func columns(r table.Row, keep []int) table.Row {
	out := make(table.Row, 0, len(keep))
	for _, i := range keep {
		out = append(out, r[i])
	}
	return out
}

func columnsOf(rows []table.Row, keep []int) []table.Row {
	out := make([]table.Row, 0, len(rows))
	for _, r := range rows {
		out = append(out, columns(r, keep))
	}
	return out
}

// drawTable draws a table; a column is at most as wide as widths says, 0 for
// no bound.
func drawTable(style table.Style, header table.Row, rows []table.Row, widths []int) string {
	t := table.NewWriter()
	t.SetStyle(style)
	t.AppendHeader(header)
	var cols []table.ColumnConfig
	for i, n := range widths {
		if n > 0 {
			cols = append(cols, table.ColumnConfig{Number: i + 1, WidthMax: n, WidthMaxEnforcer: text.WrapSoft})
		}
	}
	t.SetColumnConfigs(cols)
	t.AppendRows(rows)
	return t.Render()
}

// drawBlocks draws each row as lines of a heading and a value.
func drawBlocks(width int, header table.Row, rows []table.Row) string {
	key := 0
	for _, h := range header {
		key = max(key, text.StringWidth(fmt.Sprint(h)))
	}
	var blocks []string
	for _, r := range rows {
		var b strings.Builder
		for i, v := range r {
			s := fmt.Sprint(v)
			if s == "" {
				continue
			}
			lines := strings.Split(text.WrapSoft(s, max(width-key-2, wideLeast)), "\n")
			for n, l := range lines {
				h := ""
				if n == 0 {
					h = strings.ToUpper(fmt.Sprint(header[i]))
				}
				fmt.Fprintf(&b, "%s\n", strings.TrimRight(text.Pad(h, key+2, ' ')+l, " "))
			}
		}
		blocks = append(blocks, b.String())
	}
	return strings.Join(blocks, "\n")
}
