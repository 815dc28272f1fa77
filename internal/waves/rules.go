package waves

import "github.com/lockstep-kafka/lockstep/epoch"

// Rules say what a front does beyond its own switch. A front without any passes everything, and notes nothing. They never
// change once a front has them.
type Rules struct {
	// Siblings says that the front's source has other mirrors.
	Siblings bool
	// Topics are closed on the source. IDs has their names, by every id that a client may know.
	Topics map[string]Closed
	IDs    map[[16]byte]string
	// Groups are closed there too, and each has moved with the mirror that it names.
	Groups map[string]string
	// Homes says what lives on the other cluster. It is nil while the front's clients and all siblings' are on one.
	Homes Homes
}

// Closed describes a topic that is closed.
type Closed struct {
	Mirror string
	Moved  bool // otherwise its switch may still be given up, or a failover is bringing it back, and it can be read
}

// Topic is a mirror topic.
type Topic struct {
	Name string
	IDs  [][16]byte
	// Follows says that it is still copied. The source may have got it after the switch.
	Follows bool
}

// Leaving reports whether a mirror's topics and groups are out of the source's hands, or about to be.
func Leaving(st epoch.Switch) bool {
	return st.Side == epoch.SideDestination || st.Step >= epoch.SwitchFenced
}

// Close adds what another mirror of the front's source has taken away, in the state that its switch has.
func (r *Rules) Close(mirror string, st epoch.Switch, topics []Topic, groups []string) {
	r.Siblings = true
	if !Leaving(st) {
		return
	}
	if r.Topics == nil {
		r.Topics = map[string]Closed{}
		r.IDs = map[[16]byte]string{}
		r.Groups = map[string]string{}
	}
	// A failover brings all waves back, each at its own pace. The clients of those that arrive first are no strays.
	moved := st.Side == epoch.SideDestination && !st.Lost
	for _, t := range topics {
		if moved && st.Settled() && t.Follows {
			continue
		}
		r.Topics[t.Name] = Closed{Mirror: mirror, Moved: moved}
		for _, id := range t.IDs {
			if id != [16]byte{} {
				r.IDs[id] = t.Name
			}
		}
	}
	for _, group := range groups {
		if moved {
			r.Groups[group] = mirror
		}
	}
}

// Topic finds a closed topic by its name or its id. r may be nil.
func (r *Rules) Topic(name string, id [16]byte) (string, Closed, bool) {
	if r == nil {
		return "", Closed{}, false
	}
	if name == "" {
		name = r.IDs[id]
	}
	c, closed := r.Topics[name]
	return name, c, closed
}
