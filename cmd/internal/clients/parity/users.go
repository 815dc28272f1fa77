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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// maxUsersListed limits how many missing users a finding lists, so that a switch's report stays small enough for the ledger.
const maxUsersListed = 1000

// errNoSCRAM means that a cluster is older than Kafka 2.7, or hides the API.
var errNoSCRAM = errors.New("no API")

// Users compares the SCRAM users of the two clusters, and reports each user that exists only on the source. Lockstep can't copy such a
// user, because passwords can't be read. The method also stores both clusters' lists of users in the parameter into.
//
// The comparison skips the logins that the fronts have observed, and everyone who has an entry in Lockstep's users file. [needs.Judge]
// checks those logins instead, and also reports which clients use them.
func (c Clusters) Users(ctx context.Context, into *needs.Offers, known needs.Input) (r needs.Comparison, _ error) {
	staying, err := mirror.NewACLOptions(nil, nil, c.Config.ACLs.ExcludePrincipals)
	if err != nil {
		return r, err
	}
	seen := needs.CurrentLogins(known)
	entered := map[string]bool{}
	if known.Routes.Swap() {
		entered = known.Entries.Principals(known.To.Other())
	}
	sourceUsers, sourceErr := listSCRAMUsers(ctx, c.Source)
	moving := slices.DeleteFunc(slices.Sorted(maps.Keys(sourceUsers)), func(name string) bool {
		return name == c.Config.Source.SASL.Username || entered["User:"+name] ||
			slices.ContainsFunc(staying.Users, func(re *regexp.Regexp) bool { return re.MatchString("User:" + name) })
	})
	if !known.Routes.Pass() {
		return compareWithUsersFile(moving, seen, len(known.Seen.Proofs)), nil
	}
	into.Source.Users = sourceUsers
	if sourceErr == nil && len(sourceUsers)+len(seen) == 0 {
		return needs.Comparison{OKText: "the source has no SCRAM users"}, nil
	}
	destUsers, err := listSCRAMUsers(ctx, c.Destination)
	into.Destination.Users = destUsers
	switch {
	case sourceErr != nil:
		return r, c.handleListError(&r, rights.OnSource, sourceErr)
	case err != nil && len(sourceUsers) > 0:
		return r, c.handleListError(&r, rights.OnDestination, err)
	}
	var missing []string
	for _, name := range moving {
		for _, m := range sourceUsers[name] {
			if !slices.Contains(destUsers[name], m) && !seen[needs.Login{Mechanism: m, User: name}] {
				missing = append(missing, problem.Name(name, 200)+" with "+m)
			}
		}
	}
	r.OKText = "the destination has the source's SCRAM users, whose passwords can't be compared"
	if len(seen) > 0 {
		r.OKText = "the destination has accepted the " + plural.Of(len(seen), "login") + " that the fronts have seen"
	}
	if len(missing) > 0 {
		what := "user " + missing[0]
		if len(missing) > 1 {
			what = plural.Of(len(missing), "user") + " (" + problem.ListFirst(missing, maxUsersListed) + ")"
		}
		r.Found = []problem.Problem{{
			Blocks: true, Cause: "the destination lacks " + what,
			Remedy: "create each with the same password, or list principals that don't move in acls.exclude_principals",
		}}
	}
	return r, nil
}

// compareWithUsersFile warns about the source's SCRAM users that have no entry in Lockstep's users file, and that no front has seen. It is
// for installations in which every listener swaps logins. In those, the users file defines who is meant to work on the destination, so a
// missing user doesn't forbid a switch.
func compareWithUsersFile(names []string, seen map[needs.Login]bool, instances int) needs.Comparison {
	r := needs.Comparison{OKText: "the logins of the users file are proven on " + plural.Of(instances, "instance") + " for the destination"}
	if instances == 0 {
		r.OKText = "no instance runs, so only this machine has tried the users file"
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

// handleListError handles an error from listing a cluster's users. If Lockstep lacks the right to list them, or the cluster lacks the API,
// handleListError adds a warning to r and returns nil. It returns any other error.
func (c Clusters) handleListError(r *needs.Comparison, role string, err error) error {
	const what = "whether the destination has the source's users"
	switch {
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		r.AddUnknown(what, "Lockstep's user may not list them on the "+role, c.Grant(role, rights.Users()))
	case errors.Is(err, errNoSCRAM):
		r.AddUnknown(what, "the "+role+" has no API for that", "compare them yourself")
	default:
		return fmt.Errorf("list the users of the %s: %w", role, err)
	}
	return nil
}

// listSCRAMUsers returns the SCRAM mechanisms of each user of a cluster.
func listSCRAMUsers(ctx context.Context, cl *kgo.Client) (map[string][]string, error) {
	if v, err := brokerprobe.VersionsOf(ctx, cl); err != nil || !v.Supports(kmsg.DescribeUserSCRAMCredentials, 0) {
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
