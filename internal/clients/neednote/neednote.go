// Package neednote stores what the clients of each instance's fronts rely on.
package neednote

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

var (
	// note holds what the clients of an instance's fronts rely on, and what each cluster has answered. It has no secret.
	note = ledger.Declare[stored]("needs", ledger.PerInstance, "5932dfae").Loose()
	// TrialNote holds an operator's last request to try the clients' logins.
	TrialNote = ledger.Declare[Trial]("try-logins", ledger.PerCluster, "5932dfae").Loose()
)

// TrialID is the id of the only TrialNote.
const TrialID = "last"

// Trial asks each instance to try the logins of one mirror's or wave's clients.
type Trial struct {
	At     time.Time `json:"at"`
	Mirror string    `json:"mirror"`
	// FileOnly asks for the trials of the users file alone, which disturb no client.
	FileOnly bool `json:"file_only,omitempty"`
}

type stored struct {
	At time.Time `json:"at"`
	needs.Seen
	Proof *needs.Proof `json:"proof,omitempty"`
}

// Note returns an instance's note. It leaves rows out until the rest fits. proof may be nil.
func Note(instance string, s needs.Seen, proof *needs.Proof, now time.Time) *ledger.Note {
	for {
		if n := note.New(instance, stored{now.UTC(), s, proof}); len(n.Value) <= ledger.MaxNoteBytes || len(s.Rows) == 0 {
			return n
		}
		s = s.Thinned()
	}
}

// Told is one instance's note.
type Told struct {
	*ledger.Note
	Running bool      // the process that has written it still runs
	Ended   time.Time // otherwise about then
	stored  *stored
}

// All returns the notes that can be read.
func All(v *ledger.View, now time.Time) (all []Told) {
	instances := v.Instances()
	for _, n := range note.All(v) {
		s, _ := note.Shared(v, n.ID) // [Read] names its instance as silent
		if s == nil {
			continue
		}
		t := Told{Note: n, Ended: s.At, stored: s}

		// A note from before the instance's last start is that of an earlier process.
		i := slices.IndexFunc(instances, func(i *ledger.Instance) bool { return i.ID == n.ID })
		if i >= 0 && !s.At.Before(instances[i].Started) {
			t.Running = now.Before(instances[i].Lease)
			t.Ended = instances[i].Lease
		}
		all = append(all, t)
	}
	return all
}

// Seen returns the note's rows. Its connections are open, and its proof holds, for as long as its process runs.
func (t Told) Seen(now time.Time) needs.Seen {
	s := t.stored.Seen
	s.Rows = slices.Clone(s.Rows)
	if t.Running {
		s.Proofs = []needs.Proof{t.stored.Proof.Of(t.ID)}
	}
	for i := range s.Rows {
		if r := &s.Rows[i]; r.Open && t.Running {
			r.Last = now
		} else if r.Open {
			r.Open = false
			r.Last = t.Ended
		}
	}
	return s
}

// Logins is [Told.Seen] without the rows of other kinds, which are many.
func (t Told) Logins(now time.Time) needs.Seen {
	t.stored = &stored{Seen: t.stored.Logins()}
	return t.Seen(now)
}

// firstNote is how long an instance may take for its first note.
const firstNote = 15 * time.Second

// Read joins the notes of all processes except the running one of the instance self, which may be empty.
func Read(v *ledger.View, self string, now time.Time) needs.Seen {
	parts := []needs.Seen{{}}
	told := map[string]bool{self: true}
	for _, t := range All(v, now) {
		told[t.ID] = told[t.ID] || t.Running
		if t.ID != self || !t.Running {
			parts = append(parts, t.Seen(now))
		}
	}
	for _, i := range v.Instances() {
		hasFront := func(mirror string) bool { return v.SwitchAcks(mirror)[i.ID].Front }
		if told[i.ID] || !now.Before(i.Lease) || !slices.ContainsFunc(v.SwitchedMirrors(), hasFront) {
			continue
		}
		parts[0].Proofs = append(parts[0].Proofs, needs.Proof{Instance: i.ID, Untold: true})
		if now.Sub(i.Started) > firstNote {
			parts[0].Silent = append(parts[0].Silent, i.ID)
		}
	}
	return needs.Merge(parts...)
}

// Has reports whether the ledger has a note of an instance's newest process.
func Has(v *ledger.View, instance string) bool {
	s, _ := note.Shared(v, instance) // one that can't be read is replaced
	return s != nil && !slices.ContainsFunc(v.Instances(), func(i *ledger.Instance) bool {
		return i.ID == instance && s.At.Before(i.Started)
	})
}
