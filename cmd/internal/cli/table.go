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
	maxWrappedWidth = 60 // maxWrappedWidth is the maximum width of a column whose text is wrapped.
	// minWrappedWidth is the minimum width of a column whose text is wrapped. If the terminal has no room for this width, each row is
	// printed as a block of lines.
	minWrappedWidth = 24
)

// tableText renders a table for the writer w. wrapped lists the columns whose text is wrapped, counted from 1. The command lines that the
// cells suggest are listed below the table.
//
// If the table is too wide for the terminal, tableText drops the borders and the empty columns, and wraps the headings. If that is not
// enough, it renders each row as a block of lines.
func tableText(w io.Writer, commands commandSet, header table.Row, rows []table.Row, wrapped ...int) string {
	rows = sanitiseCells(rows, wrapped)
	var below string
	if h, ok := w.(messageWriter); ok {
		below = h.listCommands(commands, rows)
		// Don't add the user's flags to the command lines inside the cells, because that would only widen the cells.
		names := invocationOf(h.cmd.Context()).direction.Wording()
		for _, row := range rows {
			for _, i := range wrapped {
				if i <= len(row) {
					cell := fmt.Sprint(row[i-1])
					row[i-1] = names.Text(cell, commands.MentionedIn(cell)...)
				}
			}
		}
	}
	return renderTable(terminalWidth(w), header, rows, wrapped...) + "\n" + below
}

// sanitiseCells returns a copy of rows in which each cell is one line without control characters. The columns listed in wrapped contain
// sentences, in which low-level errors are also reworded in plain words. The other columns contain names. A name is quoted if it has
// unprintable characters or backticks, so that it can't be mistaken for another name or for a command to run.
func sanitiseCells(rows []table.Row, wrapped []int) []table.Row {
	out := make([]table.Row, len(rows))
	for n, row := range rows {
		out[n] = slices.Clone(row)
		for i, cell := range row {
			switch s := fmt.Sprint(cell); {
			case slices.Contains(wrapped, i+1):
				out[n][i] = plain.Cause(printable(s))
			case printableName(s) != s:
				out[n][i] = printableName(s)
			}
		}
	}
	return out
}

var trailingSpace = regexp.MustCompile(`(?m) +$`)

func renderTable(width int, header table.Row, rows []table.Row, wrapped ...int) string {
	widths := make([]int, len(header))
	for _, i := range wrapped {
		widths[i-1] = maxWrappedWidth
	}
	s := drawTable(table.StyleLight, header, rows, widths)
	if width == 0 || text.LongestLineLen(s) <= width {
		return s
	}
	var keep, keptWrapped []int
	for i := range header {
		if slices.ContainsFunc(rows, func(r table.Row) bool { return fmt.Sprint(r[i]) != "" }) {
			keep = append(keep, i)
			if slices.Contains(wrapped, i+1) {
				keptWrapped = append(keptWrapped, len(keep)-1)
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
		if slices.Contains(keptWrapped, i) {
			continue
		}
		for _, r := range rows {
			widths[i] = max(widths[i], text.StringWidth(fmt.Sprint(r[i])))
		}
		left -= widths[i]
	}
	for n, i := range keptWrapped {
		each := left / (len(keptWrapped) - n)
		longest := 0
		for _, r := range rows {
			longest = max(longest, text.StringWidth(fmt.Sprint(r[i])))
		}
		widths[i] = max(widths[i], min(longest, each))
		left -= widths[i]
		if widths[i] < min(longest, minWrappedWidth) {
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

// drawTable renders a table in the given style. widths has the maximum width of each column, where 0 means no limit.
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

// drawBlocks renders each row as a block of lines, where each line has a column's heading and the row's value in that column.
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
			lines := strings.Split(text.WrapSoft(s, max(width-key-2, minWrappedWidth)), "\n")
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
