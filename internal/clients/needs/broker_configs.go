package needs

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// worst returns the value of the broker that is hardest on clients.
func (o *Offer) worst(r rule) (value string, shown bool) {
	values := o.Settings[r.key].Values
	if len(values) == 0 {
		return "", false
	}
	value = values[0]
	for _, v := range values[1:] {
		if r.worse(v, value) {
			value = v
		}
	}
	if r.key == "log.retention.ms" {
		value = cmp.Or(value, o.inMillis("log.retention.minutes", time.Minute), o.inMillis("log.retention.hours", time.Hour))
	}
	return value, true
}

func (o *Offer) inMillis(key string, unit time.Duration) string {
	value, _ := o.worst(rule{key: key, worse: lower})
	if n, err := strconv.ParseInt(value, 10, 32); err == nil && n >= 0 {
		return strconv.FormatInt(n*unit.Milliseconds(), 10)
	}
	return value
}

func (o *Offer) is(key, value string) bool { return slices.Contains(o.Settings[key].Values, value) }

// Compared says how many of the settings that clients can feel both clusters show.
func (o *Offers) Compared() string {
	all := rules()
	total := len(all)
	n := len(slices.DeleteFunc(all, func(r rule) bool {
		return o.Source.Settings[r.key].Values == nil || o.Destination.Settings[r.key].Values == nil
	}))
	text := "the destination's brokers are no stricter in " + plural.Of(n, "setting") + " that clients can feel"
	if n < total {
		text += fmt.Sprintf("; %d more are not known, because the source hides or lacks them", total-n)
	}
	return text
}

var plainValue = regexp.MustCompile(`^[-\w.,]{1,100}$`)

func show(value string) string {
	if value == "" || plainValue.MatchString(value) {
		return cmp.Or(value, "not set")
	}
	return quoted(value)
}

// asked returns a need as the config would say it.
func asked(r Row) string {
	if r.Kind == Assignor || r.Kind == Creates {
		return r.Name
	}
	return strconv.FormatInt(r.Value, 10)
}

// refusedBy returns the needs that a value of a broker config does not allow, and what the most demanding of them does. A need
// is something that the fronts have seen clients rely on, such as a session timeout, and each has a row. r is the rule for the
// config, and r.worse(a, b) reports whether a is stricter than b.
func (j *judge) refusedBy(r rule, value string) (rows []Row, does, wanted string) {
	here, known := j.Source.worst(r) // the source's value of the config
	rows = where(j.needs[r.need], func(row Row) bool {
		_, exists := j.Source.Topics[row.Name]
		switch {
		case row.API != r.api.Int16() || !r.worse(value, asked(row)):
			return false // Not refused: the config is about another API, or the value allows what the clients ask for.
		case known && r.worse(here, asked(row)):
			return false // The source now refuses it too, so no working client relies on it any more.
		}

		// Creates means that a client has asked for the metadata of an absent topic. It relies on automatic creation only if
		// the source has in fact created that topic.
		return row.Kind != Creates || exists
	})
	if now := where(rows, j.current); len(now) > 0 {
		rows = now
	}
	for _, row := range rows {
		if wanted == "" || r.worse(wanted, asked(row)) {
			wanted = asked(row)
		}
	}
	does = strings.Replace(r.does, "%s", show(wanted), 1)
	if r.need == Creates || r.need == Deletes {
		wanted = "true"
	}
	return rows, does, cmp.Or(here, wanted)
}

func (j *judge) settings() {
	to := &j.Destination
	var hidden []string
	differences := map[string][]string{} // by gate
	for _, r := range rules() {
		if r.aboutLogins() && j.Ways.Swap() {
			continue // the clusters are meant to differ in these, and the trials of the logins tell whether that works
		}
		here, known := j.Source.worst(r)
		there, shown := to.worst(r)
		if !shown {
			if rows, does, _ := j.refusedBy(r, r.usual); len(rows) > 0 {
				j.notKnown(GateSettings, unknownLimits,
					"it is not known whether the destination allows "+does+", as used by "+who(rows)+", because its brokers hide "+r.key,
					"Ask whoever runs it.", nil)
			} else if known && to.Settings != nil {
				hidden = append(hidden, r.key)
			}
			continue
		}
		if rows, does, wanted := j.refusedBy(r, there); len(rows) > 0 {
			remedy := "Set " + r.key + "=" + show(wanted) + " on those brokers and restart them, or change the clients."
			command := problem.Command(nil)
			if to.Settings[r.key].Dynamic {
				remedy = "Change the clients, or the setting."
				command = to.Tool("kafka-configs.sh", "--alter", "--entity-type",
					"brokers", "--entity-default", "--add-config", r.key+"=["+wanted+"]")
			}
			j.unmet(GateSettings, "clients because of "+r.key, rows,
				"the brokers there have "+r.key+"="+show(there)+", which rules out "+does, remedy, command)
		} else if known && r.worse(there, here) {
			differences[r.gate] = append(differences[r.gate], r.key+" is "+show(there)+" in place of "+show(here))
		}
	}
	if d := differences[""]; len(d) > 0 {
		j.warn(GateSettings, "no client was seen to depend on these settings of the destination: "+listed(d),
			"Give its brokers the source's values if you are not sure.", nil)
	}
	if d := differences[GateSafety]; len(d) > 0 {
		j.warn(GateSafety, "the destination's brokers keep data less safely, because "+listed(d), "Give them the source's values.", nil)
	}
	if len(hidden) > 0 {
		j.warn(GateSettings, "it is not known how the destination compares in "+some("setting", hidden)+", which it hides or lacks",
			"Ask whoever runs it.", nil)
	}
}

// topics finds clients whose topics can't be there.
func (j *judge) topics() {
	to := &j.Destination
	wide := where(j.needs[Replicas], func(r Row) bool { return int(r.Value) > to.Brokers })
	j.unmet(GateSettings, "new topics", wide,
		"new topics are to have more replicas than the "+plural.Of(to.Brokers, "broker")+" there can hold",
		"Add brokers, or lower the clients' replication factor.", nil)
	left := where(slices.Concat(j.needs[Writes], j.needs[Reads]), func(r Row) bool {
		_, here := j.Source.Topics[r.Name]
		_, there := to.Topics[r.Name]
		return here && !there && !j.Copied(r.Name)
	})
	j.unmet(GateTopics, "clients whose topics it lacks",
		left, "the brokers there lack "+some("topic", namesOf(left))+", which no mirror selects",
		"Select each with topics.include and topics.exclude, or create it there if it may begin empty.", nil)
}
