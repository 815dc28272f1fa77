package entities

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// These are the clusters' roles.
const (
	source      = "source"
	destination = "destination"
)

// Gap is something that clients have on the source, and would or might lack on the destination.
type Gap struct {
	Cause, Remedy string
	// Denied is "source" or "destination" if Lockstep's user lacks a right there. The gap has no remedy then.
	Denied string
	// Fault says that the configuration asks for a copy.
	Fault bool
}

// reason is a gap whose cause has a %s in place of the things that it is about.
type reason struct {
	cause, remedy, denied string
	fault                 bool
}

// gaps lists what each reason is about.
type gaps map[reason][]string

func (g gaps) add(r reason, about ...string) {
	if len(about) > 0 {
		g[r] = append(g[r], about...)
	}
}

// These keep texts readable when thousands of entities have a fault.
const (
	mostNamed = 5
	mostGaps  = 10
)

func (g gaps) list() (out []Gap) {
	for r, about := range g {
		slices.Sort(about)
		out = append(out, Gap{
			Cause:  strings.Replace(r.cause, "%s", problem.Some(about, mostNamed), 1),
			Remedy: r.remedy,
			Denied: r.denied,
			Fault:  r.fault,
		})
	}
	slices.SortFunc(out, func(a, b Gap) int { return cmp.Or(cmp.Compare(b.Denied, a.Denied), cmp.Compare(a.Cause, b.Cause)) })
	if n := len(out) - mostGaps; n > 1 {
		out = append(out[:mostGaps], Gap{
			Cause:  fmt.Sprintf("there are %d more such findings", n),
			Remedy: "mend these first, and check again",
			Fault:  true,
		})
	}
	return out
}

// value names one config in a sentence.
func (k *Kind) value(entity, key, v string) string {
	return problem.Name(key+"="+v, 200) + " of " + k.show(entity)
}

// errUnsupported means that a cluster's Kafka is too old for a kind.
var errUnsupported = errors.New("its Kafka is too old for that")

func denied(err error) bool {
	return errors.Is(err, kerr.ClusterAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}

// lasting reports whether asking again would get the same error.
func lasting(err error) bool {
	answer, answered := errors.AsType[*kerr.Error](err)
	refused := answered && !answer.Retriable
	return refused || errors.Is(err, errUnsupported)
}

// unread is the reason for a cluster that won't tell its values.
func (k *Kind) unread(role string, err error) reason {
	r := reason{cause: "it is not known whether the destination has %s, because ", fault: k.copies}
	if denied(err) {
		r.cause = r.cause + "Lockstep's user may not read them on the " + role
		r.denied = role
	} else {
		r.cause = fmt.Sprintf("%sthe %s does not tell them (%v)", r.cause, role, err)
		r.remedy = "compare them yourself" + k.orElse
	}
	return r
}

// refusal is the reason for a change that the destination doesn't take.
func (k *Kind) refusal(err error) reason {
	if denied(err) {
		return reason{cause: "Lockstep's user may not change %s on the destination", denied: destination, fault: true}
	}
	return reason{
		cause:  fmt.Sprintf("the destination refuses %%s (%v)", err),
		remedy: "make its brokers take that, or change it on the source" + k.orElse,
		fault:  true,
	}
}
