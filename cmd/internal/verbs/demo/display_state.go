package demo

import (
	"context"
	"slices"
	"time"

	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// frameTime is the pause between two polls of the clusters' state, and between two redraws of the screen.
const frameTime = 200 * time.Millisecond

// displayState is the state of the demo that the terminal and the web page display, such as the cluster in use and the counts of written,
// read and lost records. Unknown numbers are -1.
type displayState struct {
	Front        string `json:"front"`
	Page         string `json:"-"`
	Seconds      int    `json:"-"`
	KeepsServing bool   `json:"-"` // all stages have ended, and Lockstep keeps serving

	Paused      bool            `json:"-"`
	InUse       int             `json:"-"`
	PrimaryDead bool            `json:"-"`
	Ends        [2]int64        `json:"-"` // the high watermark of partition 0 on each cluster
	Verdict     verdict.Verdict `json:"-"`

	Stages      []stageStatus `json:"acts"`
	Written     int           `json:"written"`
	Read        int           `json:"read"`
	ReadTwice   int           `json:"again"`
	Lost        int           `json:"lost"`
	Doubled     int           `json:"doubled"`
	FinalResult string        `json:"end"` // the result of the last comparison
}

// stageStatus is the displayed entry for one stage of the demo, such as a switch. It holds the stage's title and command, whether the stage
// has begun, and its result.
type stageStatus struct {
	Title   string `json:"title"`
	Command string `json:"command"`
	Begun   bool   `json:"begun"`
	Result  string `json:"result"`
}

func (d *demo) initialState() displayState {
	s := displayState{
		Front:   address(d.o.Port + frontPort),
		Page:    "http://" + address(d.o.Port+pagePort),
		Ends:    [2]int64{-1, -1},
		Lost:    -1,
		Doubled: -1,
	}
	for _, a := range d.stages() {
		s.Stages = append(s.Stages, stageStatus{Title: a.title, Command: "lockstep " + a.command})
	}
	return s
}

func (d *demo) updateState(f func(*displayState)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f(&d.state)
}

// snapshot returns a copy of the display state, with the clients' current counts.
func (d *demo) snapshot() (s displayState) {
	d.updateState(func(own *displayState) {
		s = *own
		s.Stages = slices.Clone(own.Stages)
	})
	d.clients.mu.Lock()
	defer d.clients.mu.Unlock()
	if s.FinalResult == "" {
		s.Seconds = int(time.Since(d.began).Seconds())
	}
	s.Written = len(d.clients.acks)
	s.Read = len(d.clients.readCounts)
	s.ReadTwice = d.clients.readTwice
	return s
}

// poll calls f repeatedly until ctx ends. Each call has a timeout of one second.
func poll(ctx context.Context, f func(context.Context)) {
	for going := true; going; going = backoff.Sleep(ctx, frameTime) {
		one, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		f(one)
		cancel()
	}
}

func (d *demo) watchVerdict(ctx context.Context) {
	poll(ctx, func(ctx context.Context) {
		var v verdict.Verdict
		if d.installation.api.Get(ctx, "/v1/verdict", nil, &v) != nil {
			v = verdict.Verdict{}
		}
		d.updateState(func(s *displayState) { s.Verdict = v })
	})
}

// watchEnd keeps the displayed high watermark of cluster c up to date. It queries the cluster through a proxy, because the brokers' own
// offsets are not the offsets that clients see.
func (d *demo) watchEnd(ctx context.Context, c int) {
	cl, err := dial(d.installation.clientOpts[c])
	if err != nil {
		return // the high watermark is displayed as unknown
	}
	defer cl.Close()
	poll(ctx, func(ctx context.Context) {
		end, err := highWatermarks(ctx, cl)
		if err != nil {
			end[0] = -1
		}
		d.updateState(func(s *displayState) { s.Ends[c] = end[0] })
	})
}

// formatNumber formats a number with thousands separators. A negative number means "unknown", and becomes a question mark.
func formatNumber[N int | int64](n N) string {
	if n < 0 {
		return "?"
	}
	return message.NewPrinter(language.English).Sprint(n)
}
