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

// frameTime is the pause between two looks, and between two screens.
const frameTime = 200 * time.Millisecond

// scene is what screen and page show. Unknown numbers are -1.
type scene struct {
	Front   string `json:"front"`
	Page    string `json:"-"`
	Seconds int    `json:"-"`
	Stays   bool   `json:"-"` // the story is over, and Lockstep serves on

	Paused      bool            `json:"-"`
	InUse       int             `json:"-"`
	PrimaryDead bool            `json:"-"`
	Ends        [2]int64        `json:"-"` // of partition 0, on each cluster
	Verdict     verdict.Verdict `json:"-"`

	Acts    []line `json:"acts"`
	Written int    `json:"written"`
	Read    int    `json:"read"`
	Again   int    `json:"again"`
	Lost    int    `json:"lost"`
	Doubled int    `json:"doubled"`
	End     string `json:"end"` // the result of the last comparison
}

// line is what is known of an act.
type line struct {
	Title   string `json:"title"`
	Command string `json:"command"`
	Begun   bool   `json:"begun"`
	Result  string `json:"result"`
}

func (d *demo) firstScene() scene {
	s := scene{
		Front:   address(d.o.Port + frontPort),
		Page:    "http://" + address(d.o.Port+pagePort),
		Ends:    [2]int64{-1, -1},
		Lost:    -1,
		Doubled: -1,
	}
	for _, a := range d.acts() {
		s.Acts = append(s.Acts, line{Title: a.title, Command: "lockstep " + a.command})
	}
	return s
}

func (d *demo) change(f func(*scene)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f(&d.scene)
}

// now returns the scene with the clients' present figures.
func (d *demo) now() (s scene) {
	d.change(func(own *scene) {
		s = *own
		s.Acts = slices.Clone(own.Acts)
	})
	d.clients.mu.Lock()
	defer d.clients.mu.Unlock()
	if s.End == "" {
		s.Seconds = int(time.Since(d.began).Seconds())
	}
	s.Written = len(d.clients.receipts)
	s.Read = len(d.clients.readings)
	s.Again = d.clients.again
	return s
}

// often calls look until ctx ends, and gives each call a second.
func often(ctx context.Context, look func(context.Context)) {
	for going := true; going; going = backoff.Sleep(ctx, frameTime) {
		one, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		look(one)
		cancel()
	}
}

func (d *demo) watchVerdict(ctx context.Context) {
	often(ctx, func(ctx context.Context) {
		var v verdict.Verdict
		if d.site.api.Get(ctx, "/v1/verdict", nil, &v) != nil {
			v = verdict.Verdict{}
		}
		d.change(func(s *scene) { s.Verdict = v })
	})
}

// watchEnd asks through a proxy, because the brokers themselves don't show the clients' offsets.
func (d *demo) watchEnd(ctx context.Context, c int) {
	cl, err := dial(d.site.looks[c])
	if err != nil {
		return // the end stays unknown
	}
	defer cl.Close()
	often(ctx, func(ctx context.Context) {
		end, err := ends(ctx, cl)
		if err != nil {
			end[0] = -1
		}
		d.change(func(s *scene) { s.Ends[c] = end[0] })
	})
}

// digits groups a number's digits, and shows an unknown one as a question mark.
func digits[N int | int64](n N) string {
	if n < 0 {
		return "?"
	}
	return message.NewPrinter(language.English).Sprint(n)
}
