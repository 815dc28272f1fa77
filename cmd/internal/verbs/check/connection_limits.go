package check

import (
	"context"
	"math"
	"strconv"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/connlimit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// connectionLimit is a broker's limit on connections that may apply to Lockstep.
type connectionLimit struct {
	setting string // as the output names it
	most    int64
	sure    bool // the limit applies whatever Lockstep's address is
}

// checkConnectionLimits compares the brokers' lowest limit on connections with what an instance needs. It says nothing if there is no limit,
// or if the brokers' configs can't be read.
func (k *checker) checkConnectionLimits(ctx context.Context, s *checkedCluster) {
	brokers, _ := ask.BrokerConfigs(ctx, s.cl, s.meta.Brokers.NodeIDs()...) // each broker's result has its own error
	lowest := connectionLimit{most: math.MaxInt32}
	for _, id := range s.meta.Brokers.NodeIDs() {
		for _, l := range connectionLimitsOf(brokers[strconv.Itoa(int(id))]) {
			if l.most < lowest.most {
				lowest = l
			}
		}
	}
	const need = "%s is %d. An instance needs up to %d connections to a broker at rest, and about %d for a quick catch-up or switch. " +
		"Its clients' connections count too"
	further := connlimit.PerFurtherMirror * int64(max(len(k.c.Mirrors)-1, 0))
	atRest, atWork := connlimit.AtRest+further, connlimit.AtWork+further
	severity := OK
	switch {
	case lowest.setting == "":
		return
	case lowest.most <= connlimit.AtRest && lowest.sure:
		severity = Fail
	case lowest.most <= atWork:
		severity = Warn
	}
	r := k.add(severity, s.where, "connections", need, lowest.setting, lowest.most, atRest, atWork)
	if severity != OK {
		r.adviseWith(afterFullStop, "Raise that limit for the addresses of Lockstep's instances")
	}
}

// connectionLimitsOf lists one broker's limits. The check may run on another machine than the instances, so it can't tell which of the
// overrides is theirs.
func connectionLimitsOf(c ask.Configs) (all []connectionLimit) {
	overrides := strings.TrimSpace(c.Values["max.connections.per.ip.overrides"])
	if most := c.Int("max.connections"); most >= 0 {
		all = append(all, connectionLimit{"max.connections", most, true})
	}
	// With a limit of 0, only the overrides may connect, and the check has connected.
	if most := c.Int("max.connections.per.ip"); most > 0 {
		all = append(all, connectionLimit{"max.connections.per.ip", most, overrides == ""})
	}
	for entry := range strings.SplitSeq(overrides, ",") {
		host, count, _ := strings.CutLast(entry, ":")
		if most, _ := strconv.ParseInt(strings.TrimSpace(count), 10, 64); most > 0 { // 0 shuts somebody else out
			all = append(all, connectionLimit{"max.connections.per.ip.overrides for " + problem.Quoted(strings.TrimSpace(host)), most, false})
		}
	}
	return all
}
