package e2e

import "os"

// EditFile changes the text of the configuration file, as an operator would. The change is lost when the harness next writes the file.
func (l *Lockstep) EditFile(edit func(text string) string) {
	l.t.Helper()
	text, err := os.ReadFile(l.conf)
	if err == nil {
		err = os.WriteFile(l.conf, []byte(edit(string(text))), 0o644)
	}
	if err != nil {
		l.t.Fatal(err)
	}
}
