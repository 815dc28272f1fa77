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

// These are the words for the two clusters in messages.
const (
	source      = "source"
	destination = "destination"
)

// Gap is the problem that group configs or quotas that clients have on the source are, or might be, missing on the destination.
type Gap struct {
	problem.Problem
	// Denied is "source" or "destination" if Lockstep's user lacks a permission on that cluster. Remedy is then empty.
	Denied string
	// Fault is true if Lockstep is configured to copy the missing values, but is unable to. Only such a Gap becomes a warning of the
	// running mirror.
	Fault bool
}

// gapReason is the message template for one reason why group configs or quotas are not copied to the destination. Its cause has a %s in
// place of the affected configs.
type gapReason struct {
	cause, remedy, denied string
	fault                 bool
}

// gapSet collects the group configs or quotas that are not copied to the destination, grouped by the reason. Each reason becomes one
// message for the operator.
type gapSet map[gapReason][]string

func (g gapSet) add(r gapReason, about ...string) {
	if len(about) > 0 {
		g[r] = append(g[r], about...)
	}
}

// These limits keep the messages readable when thousands of entities are affected.
const (
	maxNamed = 5
	maxGaps  = 10
)

func (g gapSet) list() (out []Gap) {
	for r, about := range g {
		slices.Sort(about)
		out = append(out, Gap{
			Problem: problem.Problem{Cause: strings.Replace(r.cause, "%s", problem.ListFirst(about, maxNamed), 1), Remedy: r.remedy},
			Denied:  r.denied,
			Fault:   r.fault,
		})
	}
	slices.SortFunc(out, func(a, b Gap) int { return cmp.Or(cmp.Compare(b.Denied, a.Denied), cmp.Compare(a.Cause, b.Cause)) })
	if n := len(out) - maxGaps; n > 1 {
		out = append(out[:maxGaps], Gap{
			Problem: problem.Problem{Cause: fmt.Sprintf("there are %d more such findings", n), Remedy: "mend these first, and check again"},
			Fault:   true,
		})
	}
	return out
}

// describeValue returns the words for one config value of an entity in a message.
func (k *Kind) describeValue(entity, key, v string) string {
	return problem.Name(key+"="+v, 200) + " of " + k.describeEntity(entity)
}

// errUnsupported means that a cluster's Kafka release is too old for this kind of config.
var errUnsupported = errors.New("its Kafka is too old for that")

func isDenied(err error) bool {
	return errors.Is(err, kerr.ClusterAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}

// isPermanent reports whether a retry of the request would get the same error.
func isPermanent(err error) bool {
	kafkaErr, isKafkaErr := errors.AsType[*kerr.Error](err)
	refused := isKafkaErr && !kafkaErr.Retriable
	return refused || errors.Is(err, errUnsupported)
}

// unreadableReason returns the reason to report when a cluster's values can't be read.
func (k *Kind) unreadableReason(role string, err error) gapReason {
	r := gapReason{cause: "it is not known whether the destination has %s, because ", fault: k.copies}
	if isDenied(err) {
		r.cause = r.cause + "Lockstep's user may not read them on the " + role
		r.denied = role
	} else {
		r.cause = fmt.Sprintf("%sthe %s does not tell them (%v)", r.cause, role, err)
		r.remedy = "compare them yourself" + k.remedySuffix
	}
	return r
}

// refusalReason returns the reason to report when the destination refuses a change.
func (k *Kind) refusalReason(err error) gapReason {
	if isDenied(err) {
		return gapReason{cause: "Lockstep's user may not change %s on the destination", denied: destination, fault: true}
	}
	return gapReason{
		cause:  fmt.Sprintf("the destination refuses %%s (%v)", err),
		remedy: "make its brokers take that, or change it on the source" + k.remedySuffix,
		fault:  true,
	}
}
