package virtual

// runSteps runs step for 0 … n-1 in order and then calls done, all on the connection's event loop. Each step must call next once, either
// directly or after a broker's response. runSteps uses a loop instead of recursion, because a request can list enough partitions to
// overflow the stack.
func runSteps(n int, step func(i int, next func()), done func()) {
	t := &stepRunner{n: n, step: step, done: done}
	t.next = t.run
	t.run()
}

// stepRunner is the loop state of runSteps. It runs asynchronous steps one after another, without recursion.
type stepRunner struct {
	i, n       int
	inStep     bool // a step is being called
	nextCalled bool // the running step has called next

	step func(i int, next func())
	next func()
	done func()
}

func (t *stepRunner) run() {
	t.nextCalled = true
	if t.inStep {
		return
	}
	for t.inStep = true; t.nextCalled; {
		if t.i == t.n {
			t.done()
			return
		}
		i := t.i
		t.i++
		t.nextCalled = false
		t.step(i, t.next)
	}
	t.inStep = false
}
