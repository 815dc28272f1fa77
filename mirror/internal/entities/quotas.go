package entities

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// QuotaOptions are a mirror's settings for client quotas.
type QuotaOptions struct {
	Copy    bool             // otherwise they are only compared
	Exclude []*regexp.Regexp // matches the principals whose quotas are left out
	// SourceUser and User are the names of Lockstep's users on the source and the destination. Sure says that the
	// destination's brokers can't map the latter to another.
	SourceUser, User string
	Sure             bool
}

// These are the parts of a quota's entity.
const (
	user     = "user"
	clientID = "client-id"
	address  = "ip"
)

// anonymous is the user of all clients without a login, so it is not Lockstep's alone.
const anonymous = "ANONYMOUS"

// whom is a quota's entity. An empty name stands for the default, because brokers accept no such name.
type whom map[string]string

func (w whom) String() string {
	v := url.Values{}
	for part, name := range w {
		v.Set(part, name)
	}
	return v.Encode()
}

func parse(entity string) whom {
	v, _ := url.ParseQuery(entity) // String has written it
	w := whom{}
	for part := range v {
		w[part] = v.Get(part)
	}
	return w
}

func showQuota(entity string) string {
	w := parse(entity)
	var parts []string
	for _, part := range slices.Backward(slices.Sorted(maps.Keys(w))) {
		name := w[part]
		if !slices.Contains([]string{user, clientID, address}, part) {
			part = problem.Name(part, 50)
		}
		if name == "" {
			parts = append(parts, "the default "+part)
		} else {
			parts = append(parts, part+" "+problem.Name(name, 200))
		}
	}
	return strings.Join(parts, " with ")
}

// Quotas returns the kind for client quotas.
func Quotas(o QuotaOptions, n principals.Names) *Kind {
	q := quotas{o, n}
	k := &Kind{
		Name: lossnote.Quotas, cluster: q, copies: o.Copy, selects: q.selects, leaves: q.leaves, modest: true, adapt: q.exempt,
		show: showQuota, orElse: ", or set copy_quotas to never",
	}
	if n.Differ() {
		k.rename = q.rename
	}
	return k
}

type quotas struct {
	QuotaOptions
	names principals.Names
}

// selects leaves out the quotas of excluded principals, and those that are meant for Lockstep. It takes the destination's names.
func (q quotas) selects(entity string) bool {
	w := parse(entity)
	name := w[user]
	switch {
	case slices.Contains(clientid.Own(), w[clientID]):
		return false
	case name == "":
		return true
	case q.names.Differ(): // no entry has one of Lockstep's users
		principal, ok := q.names.AtSource(principals.User + name)
		return ok && !q.names.Excluded(q.Exclude, principal)
	}

	// A quota for Lockstep's user alone is meant for Lockstep, and a copy could throttle the mirror. One that also names a client id may be
	// an application's, and the anonymous user is that of all clients without a login. So those two are selected.
	lockstepsUser := name == q.User || name == q.SourceUser
	if lockstepsUser && name != anonymous && w[clientID] == "" {
		return false
	}
	return !topicrules.Matches(q.Exclude, principals.User+name)
}

func (q quotas) leaves(entity, _ string) *reason {
	w := parse(entity)
	_, byAddress := w[address]
	switch {
	case byAddress:
		return &reason{
			cause:  "%s is not copied, because all clients have Lockstep's address",
			remedy: "set it on the destination when clients connect there directly",
		}
	case q.reachesLockstep(w) && (!q.Sure || w[user] != ""):
		return &reason{
			cause:  "%s is not copied, because it could throttle Lockstep",
			remedy: "give Lockstep's user a high quota of its own on the destination, and then set it there (docs/how-to/security.md)",
		}
	}
	return nil
}

func (q quotas) source(ctx context.Context, cl *kgo.Client, _ Values, _ int) (reading, error) {
	return q.destination(ctx, cl)
}

// destination returns all quotas, because one request does that.
func (quotas) destination(ctx context.Context, cl *kgo.Client, _ ...Values) (reading, error) {
	resp, err := kmsg.NewPtrDescribeClientQuotasRequest().RequestWith(ctx, cl)
	if err != nil {
		if v, failed := trial.VersionsOf(ctx, cl); failed == nil && !v.Offer(kmsg.DescribeClientQuotas, 0) { // before Kafka 2.6
			err = errUnsupported
		}
		return reading{}, err
	}
	r := reading{values: Values{}}
	for _, e := range resp.Entries {
		w := whom{}
		for _, part := range e.Entity {
			w[part.Type] = text(part.Name)
		}
		for _, v := range e.Values {
			r.values.Put(w.String(), v.Key, strconv.FormatFloat(v.Value, 'f', -1, 64))
		}
	}
	return r, trial.Explained(kerr.ErrorForCode(resp.ErrorCode), text(resp.ErrorMessage))
}

func text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// errExposed is why a default is not set.
var errExposed = errors.New("it would throttle Lockstep, whose exemption was refused")

// alter sets Lockstep's exemptions first, and sets no default without them.
func (q quotas) alter(ctx context.Context, cl *kgo.Client, changes map[string]topicrules.Plan, validateOnly bool) (refusals, error) {
	first := map[string]topicrules.Plan{}
	rest := map[string]topicrules.Plan{}
	for entity, c := range changes {
		if q.selects(entity) || len(c.Alter) == 0 {
			rest[entity] = c
		} else {
			first[entity] = c
		}
	}
	refused, err := alterQuotas(ctx, cl, first, validateOnly)
	if err != nil {
		return nil, err
	}
	if len(refused) > 0 && !anyDenied(refused) { // a missing right stops the others too, and is the better reason
		exposing := maps.Clone(rest)
		maps.DeleteFunc(exposing, func(entity string, _ topicrules.Plan) bool { return !q.reachesLockstep(parse(entity)) })
		maps.DeleteFunc(rest, func(entity string, _ topicrules.Plan) bool { return q.reachesLockstep(parse(entity)) })
		maps.Copy(refused, refuseAll(exposing, errExposed))
	}
	more, err := alterQuotas(ctx, cl, rest, validateOnly)
	maps.Copy(refused, more)
	return refused, err
}

func anyDenied(refused refusals) bool {
	for _, keys := range refused {
		if slices.ContainsFunc(slices.Collect(maps.Values(keys)), denied) {
			return true
		}
	}
	return false
}

// quotaChunk keeps a request below the 10,000 changes that a controller takes.
const quotaChunk = 500

// alterQuotas reports all keys of an entity as refused, because brokers judge them together.
func alterQuotas(ctx context.Context, cl *kgo.Client, changes map[string]topicrules.Plan, validateOnly bool) (refusals, error) {
	refused := refusals{}
	for part := range slices.Chunk(slices.Sorted(maps.Keys(changes)), quotaChunk) {
		req := kmsg.NewPtrAlterClientQuotasRequest()
		req.ValidateOnly = validateOnly
		for _, entity := range part {
			e, err := quotaEntry(entity, changes[entity])
			if err != nil {
				return nil, err
			}
			req.Entries = append(req.Entries, e)
		}
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return nil, fmt.Errorf("alter quotas on the destination: %w", err)
		}
		for _, e := range resp.Entries {
			w := whom{}
			for _, part := range e.Entity {
				w[part.Type] = text(part.Name)
			}
			switch err := trial.Explained(kerr.ErrorForCode(e.ErrorCode), text(e.ErrorMessage)); {
			case lasting(err):
				maps.Copy(refused, refuseAll(map[string]topicrules.Plan{w.String(): changes[w.String()]}, err))
			case err != nil:
				return nil, fmt.Errorf("alter the quotas of %s on the destination: %w", showQuota(w.String()), err)
			}
		}
	}
	return refused, nil
}

func quotaEntry(entity string, c topicrules.Plan) (e kmsg.AlterClientQuotasRequestEntry, _ error) {
	for part, name := range parse(entity) {
		x := kmsg.AlterClientQuotasRequestEntryEntity{Type: part}
		if name != "" {
			x.Name = &name
		}
		e.Entity = append(e.Entity, x)
	}
	for key, v := range c.Alter {
		n, err := strconv.ParseFloat(v, 64)
		if err != nil {
			return e, fmt.Errorf("a quota of %s: %w", showQuota(entity), err)
		}
		e.Ops = append(e.Ops, kmsg.AlterClientQuotasRequestEntryOp{Key: key, Value: n})
	}
	for _, key := range c.Drop {
		e.Ops = append(e.Ops, kmsg.AlterClientQuotasRequestEntryOp{Key: key, Remove: true})
	}
	return e, nil
}
