// Package trial finds out what brokers allow, before Lockstep depends on it: which topic configs pass their policies,
// and which rights its user has.
package trial

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Refused reports whether brokers have turned down a topic's configs. A CreateTopicPolicy or an AlterConfigPolicy
// answers POLICY_VIOLATION, and some hosted brokers answer INVALID_CONFIG for the same.
func Refused(err error) bool {
	return errors.Is(err, kerr.PolicyViolation) || errors.Is(err, kerr.InvalidConfig)
}

// ErrDispensable marks the refusal of a config that the records don't need.
var ErrDispensable = errors.New("the copy does without a config that the destination refuses")

// Configs returns the needed configs together with as many of the wanted ones as the brokers accept, and the sorted
// keys of those that they refuse. validate must change nothing. It is called once if nothing is refused.
//
// A policy names its reason only in free text, so each wanted config is tried by itself.
func Configs(
	needed, wanted map[string]string,
	validate func(map[string]string) error,
) (granted map[string]string, refused []string, err error) {
	all := with(needed, wanted)
	if err := validate(all); !Refused(err) || len(wanted) == 0 {
		return all, nil, err
	}
	granted = with(needed, nil)
	err = validate(granted)
	if err != nil && !Refused(err) {
		return nil, nil, err
	}
	// A policy may also demand a config, such as min.insync.replicas. Then the others get a second try after that one.
	refused = slices.Sorted(maps.Keys(wanted))
	for again := true; again; {
		unmet, keys := err != nil, refused
		refused = nil
		for _, key := range keys {
			more := with(granted, map[string]string{key: wanted[key]})
			switch e := validate(more); {
			case e == nil:
				granted, err = more, nil
			case Refused(e):
				refused = append(refused, key)
			default:
				return nil, nil, e
			}
		}
		again = unmet && err == nil
	}
	return granted, refused, err
}

func with(a, b map[string]string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, a)
	maps.Copy(out, b)
	return out
}

// Explained adds the broker's own words to an error code. They are quoted, because an operator's policy chooses them.
func Explained(err error, message string) error {
	if err == nil || message == "" {
		return err
	}
	return fmt.Errorf("%w (the broker says %s)", err, problem.Quoted(message))
}
