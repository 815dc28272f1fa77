package virtual

// inTurn runs step for 0 … n-1 and then done, all on the connection's loop. Each step calls next once, either directly
// or after a broker's answer. A direct call does not grow the stack, because a request can name enough partitions to
// overflow it.
func inTurn(n int, step func(i int, next func()), done func()) {
	t := &turns{n: n, step: step, done: done}
	t.next = t.run
	t.run()
}

type turns struct {
	i, n   int
	inside bool // a step is being called
	again  bool // it has called next meanwhile

	step func(i int, next func())
	next func()
	done func()
}

func (t *turns) run() {
	t.again = true
	if t.inside {
		return
	}
	for t.inside = true; t.again; {
		if t.i == t.n {
			t.done()
			return
		}
		i := t.i
		t.i++
		t.again = false
		t.step(i, t.next)
	}
	t.inside = false
}
