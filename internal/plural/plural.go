// Package plural formats a number together with an English noun in the singular or the plural.
package plural

import "fmt"

// Of returns a number followed by a noun, as in "1 partition" or "2 partitions". The caller passes the noun in the singular.
func Of[N int | int32 | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
