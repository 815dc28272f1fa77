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
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// mostUsers keeps a switch's report, which the ledger stores, small enough.
const mostUsers = 1000

// errNoSCRAM means that a cluster is older than Kafka 2.7, or hides the API.
var errNoSCRAM = errors.New("no API")

// Users reads the SCRAM users into the offers, and names each that only the source has. Passwords can't be read, so users can't
// be copied. It leaves the logins that the fronts have seen to package needs, which also names their clients, and so it does
// with the entries of the users file.
func (c Clusters) Users(ctx context.Context, into *needs.Offers, known needs.Case) (r needs.Comparison, _ error) {
	staying, err := mirror.NewACLOptions(nil, nil, c.Config.ACLs.ExcludePrincipals)
	if err != nil {
		return r, err
	}
	seen := needs.Logins(known)
	entered := map[string]bool{}
	if known.Ways.Swap() {
		entered = known.Entries.Principals(known.To.Other())
	}
	there, errThere := logins(ctx, c.Source)
	moving := slices.DeleteFunc(slices.Sorted(maps.Keys(there)), func(name string) bool {
		return name == c.Config.Source.SASL.Username || entered["User:"+name] ||
			slices.ContainsFunc(staying.Users, func(re *regexp.Regexp) bool { return re.MatchString("User:" + name) })
	})
	if !known.Ways.Pass() {
		return withoutEntry(moving, seen, len(known.Seen.Proofs)), nil
	}
	into.Source.Users = there
	if errThere == nil && len(there)+len(seen) == 0 {
		return needs.Comparison{Well: "the source has no SCRAM users"}, nil
	}
	here, err := logins(ctx, c.Destination)
	into.Destination.Users = here
	switch {
	case errThere != nil:
		return r, c.unlisted(&r, rights.OnSource, errThere)
	case err != nil && len(there) > 0:
		return r, c.unlisted(&r, rights.OnDestination, err)
	}
	var missing []string
	for _, name := range moving {
		for _, m := range there[name] {
			if !slices.Contains(here[name], m) && !seen[needs.Login{Mechanism: m, User: name}] {
				missing = append(missing, problem.Name(name, 200)+" with "+m)
			}
		}
	}
	r.Well = "the destination has the source's SCRAM users, whose passwords can't be compared"
	if len(seen) > 0 {
		r.Well = "the destination has accepted the " + plural.Of(len(seen), "login") + " that the fronts have seen"
	}
	if len(missing) > 0 {
		what := "user " + missing[0]
		if len(missing) > 1 {
			what = plural.Of(len(missing), "user") + " (" + problem.ListFirst(missing, mostUsers) + ")"
		}
		r.Found = []problem.Problem{{
			Blocks: true, Cause: "the destination lacks " + what,
			Remedy: "create each with the same password, or list principals that don't move in acls.exclude_principals",
		}}
	}
	return r, nil
}

// withoutEntry is the result if every listener swaps logins. The users file then says who moves, so the source's list is only a hint.
func withoutEntry(names []string, seen map[needs.Login]bool, instances int) needs.Comparison {
	r := needs.Comparison{Well: "the logins of the users file are proven on " + plural.Of(instances, "instance") + " for the destination"}
	if instances == 0 {
		r.Well = "no instance runs, so only this machine has tried the users file"
	}
	var unseen []string
	for _, name := range names {
		if !slices.ContainsFunc(users.Mechanisms(), func(m string) bool { return seen[needs.Login{Mechanism: m, User: name}] }) {
			unseen = append(unseen, problem.Name(name, 200))
		}
	}
	if len(unseen) > 0 {
		r.Warn("the users file has no entry for "+problem.ListCounted("SCRAM user", unseen, 10)+" of the source, which no front has seen",
			"add an entry for each, or list principals that don't move in acls.exclude_principals")
	}
	return r
}

// unlisted turns a lasting error into a warning, and returns any other.
func (c Clusters) unlisted(r *needs.Comparison, role string, err error) error {
	const what = "whether the destination has the source's users"
	switch {
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		r.NotKnown(what, "Lockstep's user may not list them on the "+role, c.Grant(role, rights.Users()))
	case errors.Is(err, errNoSCRAM):
		r.NotKnown(what, "the "+role+" has no API for that", "compare them yourself")
	default:
		return fmt.Errorf("list the users of the %s: %w", role, err)
	}
	return nil
}

// logins returns the SCRAM mechanisms of each user.
func logins(ctx context.Context, cl *kgo.Client) (map[string][]string, error) {
	if v, err := trial.VersionsOf(ctx, cl); err != nil || !v.Offer(kmsg.DescribeUserSCRAMCredentials, 0) {
		return nil, cmp.Or(err, errNoSCRAM)
	}
	described, err := kadm.NewClient(cl).DescribeUserSCRAMs(ctx)
	err = cmp.Or(err, described.Error())
	if err != nil {
		return nil, err
	}
	all := map[string][]string{}
	for name, u := range described {
		for _, cred := range u.CredInfos {
			all[name] = append(all[name], cred.Mechanism.String())
		}
	}
	return all, nil
}
