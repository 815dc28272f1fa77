package ledger

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// facts are all that anybody has ever taken from the text of an origin.
type facts struct {
	verb, requester, rest string
	mark                  int64
	prepared, lost        bool
}

// released parses a text as the releases do. It must never change, and shares no constant with the code.
func released(by string) (f facts) {
	var who string
	f.verb, who, _ = strings.Cut(by, " ")
	f.rest = by[len(f.verb):]
	f.requester = cmp.Or(strings.TrimPrefix(who, "by "), "an operator")
	if f.verb == "switch" {
		f.requester = "a switch"
	}
	f.prepared = strings.HasPrefix(by, "switch prepared")
	f.lost = strings.HasPrefix(by, "switch prepared --lost")
	number, ok := strings.CutPrefix(by, "switch #")
	if !ok {
		_, number, ok = strings.Cut(by, " under switch #")
	}
	if ok {
		f.mark, _ = strconv.ParseInt(number, 10, 64)
	}
	return f
}

func factsOf(c *Command) facts {
	return facts{c.By.Verb, c.Requester(), c.By.Named(""), c.By.Mark, c.By.Prepared, c.By.Lost}
}

// keepsItsText stores a text in a command and in an order as the releases do. Both must be read as the releases read them, and be
// written again as they were.
func keepsItsText(t *testing.T, text string) Origin {
	by := ""
	if text != "" {
		quoted, err := json.Marshal(text)
		require.NoError(t, err)
		by = `"by":` + string(quoted) + ","
	}
	stored := `{"v":3,"mirror":"m","topic":"t","partition":0,"desired":"STOPPED","seq":9,` +
		by + `"at":"2026-05-01T08:00:00Z","catchUp":true}`
	read, err := Decode([]byte("d/t/0"), []byte(stored))
	require.NoError(t, err)
	c := read.(*Command)
	require.Equal(t, released(text), factsOf(c), "%q", text)
	again, err := c.Encode()
	require.NoError(t, err)
	require.Equal(t, stored, string(again))

	stored = `{"mirror":"m","topics":["t"],"home":4,"lookOnly":true,` + by + `"at":"2026-05-01T08:00:00Z"}`
	o, err := FailoverOrderNote.Read(&Note{Value: []byte(stored)})
	require.NoError(t, err)
	require.Equal(t, c.By, o.By)
	require.Equal(t, stored, string(FailoverOrderNote.New("o", *o).Value))
	// The releases look for a prefix, and have stored no other verb that begins with it.
	if verb := released(text).verb; verb == "fence" || !strings.HasPrefix(verb, "fence") {
		require.Equal(t, strings.HasPrefix(text, "fence"), o.AtFence(), "%q", text)
	}
	return c.By
}

func TestTheReleasesTextsAreOrigins(t *testing.T) {
	for text, want := range map[string]Origin{
		"":                                       {},
		"pause":                                  {Verb: "pause"},
		"stop ann@host":                          {Verb: "stop", Who: "ann@host"},
		"stop by topics.exclude":                 {Verb: "stop", Who: "by topics.exclude"},
		"start in a drill by ann@host":           {Verb: "start", Who: "in a drill by ann@host"},
		"start ann@host under switch #7":         {Verb: "start", Who: "ann@host", Mark: 7},
		"recover under switch #7":                {Verb: "recover", Mark: 7},
		"switch":                                 {Verb: VerbSwitch},
		"fence":                                  {Verb: VerbFence},
		"switch #3":                              SwitchOrigin(3),
		"switch prepared under switch #7":        PreparedOrigin(7, false),
		"switch prepared --lost under switch #7": PreparedOrigin(7, true),
	} {
		require.Equal(t, want, keepsItsText(t, text))
		require.Equal(t, text, want.String())
	}
}

// randomText joins the pieces of which the texts are made, and some that come close.
func randomText(r *rand.Rand) (text string) {
	pieces := []string{
		"switch", "switch #", "switch prepared", " prepared", " --lost", " under switch #",
		" under switch", "under ", "fence", "stop", "by ", "ann@host",
		" ", " ", "\t", "#", "0", "7", "07", "+", "-", "99999999999999999999", "ü", `"<`,
	}
	for range r.IntN(7) {
		text += pieces[r.IntN(len(pieces))]
	}
	return text
}

func TestAnyTextIsReadAndWrittenAsByTheReleases(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		keepsItsText(t, randomText(r))
	}
}

func FuzzOrigin(f *testing.F) {
	for _, text := range []string{
		"switch #0", "switch prepared --lost under switch #7", "stop a under switch #7 under switch #3", "fence x",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if utf8.ValidString(text) { // no other is stored
			keepsItsText(t, text)
		}
	})
}

// An operator's name neither adds a switch sequence number nor hides one, for this release or an earlier one. All other names are stored as
// they always were.
func TestAnOperatorsNameIsNoMark(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	names := []string{"ann under switch #7", "under switch #7", "switch #7", "#7", "prepared --lost", "ann under switch"}
	for range 20_000 {
		names = append(names, randomText(r))
	}
	for _, who := range names {
		for _, mark := range []int64{0, 3} {
			text := Origin{Verb: "start", Who: who, Mark: mark}.String()
			got, read := released(text), decodeOrigin(text)
			require.Equal(t, facts{verb: "start", requester: got.requester, rest: got.rest, mark: mark}, got, "%q", who)
			require.Equal(t, Origin{Verb: "start", Who: read.Who, Mark: mark}.String(), text, "%q", who)
			if was := strings.TrimSpace("start " + who); !strings.Contains(was, " under switch #") {
				if mark > 0 {
					was += fmt.Sprint(" under switch #", mark)
				}
				require.Equal(t, was, text)
			}
		}
	}
}

func TestAChangedOriginForgetsItsOddText(t *testing.T) {
	o := decodeOrigin("stop ann under switch #07")
	o.Mark = 8
	require.Equal(t, "stop ann under switch #8", o.String())
}

// The literals are what the releases have stored, and what they look for.
func TestARecordsCausesComeFromItsTexts(t *testing.T) {
	const own = "this topic holds records of its own, and nothing says that they are the source's"
	require.Equal(t, own, epoch.OwnRecords)
	require.Equal(t, "it was FAILED: x", WhyFailed("x"))
	require.Equal(t, "the source has lost many records at once: x", RecordsLost("x"))
	for _, c := range []struct {
		failure, why string
		want         FailureCauses
	}{
		{"", "", FailureCauses{}},
		{"topic_deleted: gone (topics.undo_for follows the deletion)", "", FailureCauses{DeletionFollowed: true}},
		{"source: TLS", "the source did not answer: it was FAILED: x", FailureCauses{}},
		{RecordsLost("x") + ". They are kept here", "", FailureCauses{LostRecords: true}},
		{"align: " + RecordsLost("x"), "", FailureCauses{LostRecords: true}},
		{own + ": lockstep failback --discard-local cuts them", "", FailureCauses{OwnRecords: true}},
		{"", WhyFailed(RecordsLost("x")), FailureCauses{LeftFailed: true}},
		{WhyFailed(own + recordsLostPhrase), WhyFailed(""), FailureCauses{LostRecords: true, OwnRecords: true, LeftFailed: true}},
	} {
		r := sampleRecord()
		r.Error, r.Left.Why = c.failure, c.why
		stored, err := r.Encode()
		require.NoError(t, err)
		read, err := Decode([]byte(r.Key()), stored)
		require.NoError(t, err)
		r = read.(*PartitionState)
		require.Equal(t, c.want, r.Causes, c)
		require.Zero(t, r.Next().Causes)
		again, err := r.Encode()
		require.NoError(t, err)
		require.Equal(t, stored, again)
	}
}

func TestAnInstancesTextsAreDecoded(t *testing.T) {
	now := time.Now()
	for seats, want := range map[string]bool{"": false, "classic": false, "classic consumer": true} {
		i := &Instance{
			ID:      "a",
			Version: "lockstep 0.5 (go1.26, linux/amd64)+prepared+moves",
			Lease:   now,
			Mirrors: map[string]map[string]string{"@site": {"seats": seats}},
		}
		stored, err := i.Encode()
		require.NoError(t, err)
		read, err := Decode([]byte(i.Key()), stored)
		require.NoError(t, err)
		i = read.(*Instance)
		require.Equal(t, "lockstep 0.5", i.Release())
		require.Equal(t, want, AllSupportSeats([]*Instance{i}, now))
	}
}
