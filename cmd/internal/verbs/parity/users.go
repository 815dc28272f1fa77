package parity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// mostUsers keeps a switch's report, which the ledger stores, small enough.
const mostUsers = 1000

// errNoSCRAM means that a cluster is older than Kafka 2.7, or hides the API.
var errNoSCRAM = errors.New("no API")

// Users names each SCRAM user that only the source has. Passwords can't be read, so users can't be copied. listed says
// that the source has any.
func (c Clusters) Users(ctx context.Context) (r Result, listed bool, _ error) {
	staying, err := mirror.NewACLOptions(nil, nil, c.Config.ACLs.ExcludePrincipals)
	if err != nil {
		return r, false, err
	}
	there, err := logins(ctx, c.Source)
	if err != nil {
		return r, false, c.unlisted(&r, rights.OnSource, err)
	}
	if len(there) == 0 {
		return Result{Well: "the source has no SCRAM users"}, false, nil
	}
	here, err := logins(ctx, c.Destination)
	if err != nil {
		return r, true, c.unlisted(&r, rights.OnDestination, err)
	}
	var missing []string
	for _, name := range slices.Sorted(maps.Keys(there)) {
		if name == c.Config.Source.SASL.Username || slices.ContainsFunc(staying.Users, func(re *regexp.Regexp) bool { return re.MatchString("User:" + name) }) {
			continue
		}
		for _, m := range there[name] {
			if !slices.Contains(here[name], m) {
				missing = append(missing, problem.Name(name, 200)+" with "+m.String())
			}
		}
	}
	r.Well = "the destination has the source's SCRAM users, whose passwords can't be compared"
	if len(missing) > 0 {
		what := "user " + missing[0]
		if len(missing) > 1 {
			what = plural.Of(len(missing), "user") + " (" + problem.Some(missing, mostUsers) + ")"
		}
		r.Found = []problem.Problem{{
			Blocks: true, Cause: "the destination lacks " + what,
			Remedy: "create each with the same password, or list principals that don't move in acls.exclude_principals",
		}}
	}
	return r, true, nil
}

// unlisted turns a lasting error into a warning, and returns any other.
func (c Clusters) unlisted(r *Result, role string, err error) error {
	const unknown = "it is not known whether the destination has the source's users, because "
	switch {
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		r.warn(unknown+"Lockstep's user may not list them on the "+role, c.Grant(role, rights.Users()))
	case errors.Is(err, errNoSCRAM):
		r.warn(unknown+"the "+role+" has no API for that", "compare them yourself")
	default:
		return fmt.Errorf("list the users of the %s: %w", role, err)
	}
	return nil
}

// logins returns the SCRAM mechanisms of each user.
func logins(ctx context.Context, cl *kgo.Client) (map[string][]kadm.ScramMechanism, error) {
	if v, err := trial.VersionsOf(ctx, cl); err != nil || !v.Offer(kmsg.DescribeUserSCRAMCredentials, 0) {
		return nil, cmp.Or(err, errNoSCRAM)
	}
	described, err := kadm.NewClient(cl).DescribeUserSCRAMs(ctx)
	users := map[string][]kadm.ScramMechanism{}
	for name, u := range described {
		for _, cred := range u.CredInfos {
			users[name] = append(users[name], cred.Mechanism)
		}
	}
	return users, cmp.Or(err, described.Error())
}
