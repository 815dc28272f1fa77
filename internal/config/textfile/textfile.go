// Package textfile reads text in the encodings that editors and Windows tools
// write: UTF-8 with or without a byte order mark, and UTF-16. Every file with a
// secret is read through secret.go.
package textfile

import (
	"bytes"

	"golang.org/x/text/encoding/unicode"
)

// UTF8 returns a file's text as UTF-8 without a byte order mark. It leaves bytes
// in any other encoding as they are.
func UTF8(b []byte) []byte {
	order := unicode.LittleEndian
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}), bytes.HasPrefix(b, []byte{0xfe, 0xff}):
	case len(b) >= 4 && b[1] == 0 && b[3] == 0: // ASCII characters in UTF-16 without a byte order mark
	case len(b) >= 4 && b[0] == 0 && b[2] == 0:
		order = unicode.BigEndian
	default:
		return bytes.TrimPrefix(b, []byte("\ufeff"))
	}
	text, err := unicode.UTF16(order, unicode.UseBOM).NewDecoder().Bytes(b)
	if err != nil {
		return b
	}
	return text
}
