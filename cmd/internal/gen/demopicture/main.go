// Command demopicture runs the demo for its full length of one minute, and saves the demo's last screen as docs/demo.svg.
package main

import (
	"bytes"
	"context"
	"fmt"
	"html"
	"io"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/demo"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

// These are the size of a character cell and the margin, in pixels.
const cellWidth, cellHeight, margin = 9, 19, 18

func main() {
	var out bytes.Buffer
	err := demo.Run(context.Background(), demo.Options{
		Out: &out, Screen: true, Colour: true, Port: 19092, Duration: time.Minute, ClientOptions: app.EmbedProxy,
		Serve: func(ctx context.Context, c *config.Config, file string, log io.Writer, ready chan<- struct{}) error {
			return app.Run(ctx, c, app.Options{LogTo: log, Ready: ready, Reload: &app.Reload{Path: file}})
		},
	})
	if err == nil {
		text := out.String()
		err = os.WriteFile("docs/demo.svg", []byte(renderSVG(text[strings.LastIndex(text, demo.CursorHome):])), 0o644)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "demopicture:", err)
		os.Exit(1)
	}
}

// pieceRE splits a line of the screen into pieces. A piece is an escape sequence, a character that is drawn as a shape, a run of words
// separated by single spaces, or one space.
var pieceRE = regexp.MustCompile("\x1b\\[(\\d*)([A-Za-z])|[─│┌┐└┘▶◀✓]|[^ \x1b─│┌┐└┘▶◀✓]+(?: [^ \x1b─│┌┐└┘▶◀✓]+)*| ")

// renderSVG converts a terminal screen to SVG. It positions each piece of text explicitly, and draws lines and arrows as shapes, so that
// the picture looks the same with any font.
func renderSVG(screen string) string {
	colours := map[string]string{
		"":   "#d5d9e4",
		"0":  "#d5d9e4",
		"1":  "#ffffff",
		"2":  "#8f98ad",
		"31": "#ff8b92",
		"32": "#54d598",
		"33": "#f5b74f",
		"36": "#7cc7ff",
	}
	shapes := map[string]string{ // each path begins at the centre of the cell
		"─": "m-4.5 0h9",
		"│": "m0 -9.5v19",
		"┌": "m4.5 0h-4.5v9.5",
		"┐": "m-4.5 0h4.5v9.5",
		"└": "m4.5 0h-4.5v-9.5",
		"┘": "m-4.5 0h4.5v-9.5",
		"▶": "m-4.5 0h8m-4 -4l4 4l-4 4",
		"◀": "m4.5 0h-8m4 -4l-4 4l4 4",
		"✓": "m-4 0l3 3.5l5.5 -7.5",
	}
	var b strings.Builder
	rows := strings.Split(screen[:strings.LastIndex(screen, "\n")], "\n")
	w := (demo.Width-1)*cellWidth + 2*margin
	h := len(rows)*cellHeight + 2*margin
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-size="15" font-family="ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace">`+"\n", w, h)
	b.WriteString(`<rect width="100%" height="100%" rx="10" fill="#12151d"/>` + "\n")
	for row, line := range rows {
		x := margin
		y := margin + row*cellHeight
		style := ""
		paths := map[string]string{}
		var order []string
		for _, m := range pieceRE.FindAllStringSubmatch(line, -1) {
			size := len([]rune(m[0])) * cellWidth
			switch {
			case m[2] == "m":
				style, size = m[1], 0
			case m[2] != "":
				size = 0
			case shapes[m[0]] != "":
				if paths[style] == "" {
					order = append(order, style)
				}
				paths[style] += fmt.Sprintf("M%d.5 %d.5%s", x+cellWidth/2, y+cellHeight/2, shapes[m[0]])
			case m[0] != " ":
				weight := map[string]string{"1": ` font-weight="bold"`}[style]
				fmt.Fprintf(&b, `<text x="%d" y="%d" textLength="%d" fill="%s"%s>%s</text>`+"\n",
					x, y+14, size, colours[style], weight, html.EscapeString(m[0]))
			}
			x += size
		}
		for _, style := range order {
			fmt.Fprintf(&b, `<path fill="none" stroke="%s" stroke-width="1.3" d="%s"/>`+"\n", colours[style], paths[style])
		}
	}
	return b.String() + "</svg>\n"
}
