package check

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// loginTimeout is the time that is added to the timeout of checkLogins for each entry of the users file.
const loginTimeout = 30 * time.Millisecond

// checkLogins tries the logins of the users file, and connects to the broker ports to which the listeners forward clients. It does both
// from this machine, at each cluster that could be reached.
func (k *checker) checkLogins(ctx context.Context, c *config.Config, clusters [2]*checkedCluster) {
	files, broken := users.Open(c)
	k.users = files
	if broken != nil {
		k.add(Fail, "file", "users_file", "%s", broken.Error())
	}
	var seen []needs.Observations
	o := usercheck.Options{
		Config: c,
		Users:  files,
		Dial:   network.Of(ctx).DialContext,
		Seen:   func(time.Time) []needs.Observations { return seen },
	}
	for i, s := range clusters {
		if s == nil {
			continue
		}
		o.Own[i] = s.cl
		if s.view != nil && files != nil && c.TwoWay() {
			seen = append(seen, neednote.Read(s.view, "", time.Now()).Current(time.Now()))
		}
	}
	var err error
	k.loginChecker, err = usercheck.New(o)
	if err != nil {
		k.add(Fail, "file", "logins", "%v", err)
	}
	if k.loginChecker == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+loginTimeout*time.Duration(len(files.Table().All())))
	defer cancel()
	results := k.loginChecker.Once(ctx)
	for i, s := range clusters {
		if s != nil {
			k.reportLogins(results, epoch.Side(i), c.LoginClusters()[i].Name)
		}
	}
}

// reportLogins adds the findings of checkLogins for one cluster. A refused password fails the check if the login is swapped, or if a client
// has been observed to use the login. For any other login, checkLogins had to guess which SASL mechanism the client uses, so a refusal is
// only a warning.
func (k *checker) reportLogins(results *needs.LoginReport, side epoch.Side, name string) {
	report := func(fails bool, state needs.State, explain func(string) problem.Problem) {
		level := Warn
		p := explain("cluster " + name)
		if fails {
			level = Fail
		} else if state == needs.Pending {
			p.Remedy = "Check again when the brokers answer."
		}
		r := k.add(level, name, "logins", "on this machine, %s", k.withNames(p.Cause))
		r.advise("%s", p.ToDo())
		if state != needs.Failed {
			r.Unknown = "whether cluster " + name + " accepts all logins"
		}
	}
	for _, p := range results.Ports {
		switch {
		case p.Side != side:
		case p.State == needs.Accepted:
			k.add(OK, name, "logins", "the brokers answer at port %d, to which listeners[%d] leads", p.Number, p.Listener)
		default:
			report(p.State == needs.Failed, p.State, p.Explain)
		}
	}
	accepted := 0
	for _, o := range results.Outcomes {
		switch {
		case o.Side != side, o.State == needs.Missing && !o.Swap:
		case o.State == needs.Accepted:
			accepted += o.Count
		default:
			report(o.State == needs.Failed && (o.Swap || o.Seen), o.State, o.Explain)
		}
	}
	if accepted > 0 {
		k.add(OK, name, "logins", "the brokers accept %s of the users file from this machine", plural.Of(accepted, "login"))
	}
}
