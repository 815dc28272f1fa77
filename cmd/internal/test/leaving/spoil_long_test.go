//go:build long

package leaving

import (
	"sync"
	"testing"
)

// each runs a subtest for each topic, several at a time, because they mostly wait for the brokers.
func (s *migration) each(what string, topics []string, f func(s *migration, n int, topic string)) {
	s.Helper()
	var wg sync.WaitGroup
	turns := make(chan struct{}, 10)
	for n, topic := range topics {
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			s.TB.(*testing.T).Run(what+"/"+topic, func(t *testing.T) {
				own := *s
				own.TB, own.l = t, s.l.For(t)
				f(&own, n, topic)
			})
		})
	}
	wg.Wait()
	if s.Failed() {
		s.FailNow()
	}
}
