// Package brokerprobe tests what brokers allow, before Lockstep depends on it: which topic configs the brokers' policies accept, and which
// rights Lockstep's user has.
package brokerprobe

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Refused reports whether err means that the brokers have rejected a topic's configs. A CreateTopicPolicy or an AlterConfigPolicy causes
// POLICY_VIOLATION. Some hosted brokers respond with INVALID_CONFIG instead.
func Refused(err error) bool {
	return errors.Is(err, kerr.PolicyViolation) || errors.Is(err, kerr.InvalidConfig)
}

// ErrDispensable means that the destination has refused a topic config that is not needed for copying the records.
var ErrDispensable = errors.New("the copy does without a config that the destination refuses")

// Configs finds out which topic configs the brokers accept. needed holds the mandatory configs, and wanted holds the optional ones. granted
// has the mandatory configs and the accepted optional ones. refused has the sorted keys of the refused optional configs.
//
// validate tests a set of configs, and must not change anything in the cluster. It is called only once if nothing is refused. Otherwise
// Configs tests each optional config separately, because a broker's policy gives its reason only as free text.
func Configs(
	needed, wanted map[string]string,
	validate func(map[string]string) error,
) (granted map[string]string, refused []string, err error) {
	all := merged(needed, wanted)
	if err := validate(all); !Refused(err) || len(wanted) == 0 {
		return all, nil, err
	}
	granted = merged(needed, nil)
	err = validate(granted)
	if err != nil && !Refused(err) {
		return nil, nil, err
	}
	// A broker's policy may also require a config, such as min.insync.replicas. Until that config is added, every other config is refused
	// too. So those configs get a second try afterwards.
	refused = slices.Sorted(maps.Keys(wanted))
	for again := true; again; {
		unmet, keys := err != nil, refused
		refused = nil
		for _, key := range keys {
			more := merged(granted, map[string]string{key: wanted[key]})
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

func merged(a, b map[string]string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, a)
	maps.Copy(out, b)
	return out
}

// WithBrokerMessage adds the broker's error message to err. The message is quoted, because it may come from an operator's policy.
func WithBrokerMessage(err error, message string) error {
	if err == nil || message == "" {
		return err
	}
	return fmt.Errorf("%w (the broker says %s)", err, problem.Quoted(message))
}
