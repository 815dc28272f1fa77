//go:build long

package e2e_test

import "fmt"

// lifeStep does one ordinary thing.
type lifeStep func() lifeEvent

// lifeStory is a sequence of steps, between which anything else may happen. Its last step leaves the clusters as its first found them.
type lifeStory struct {
	name  string
	steps []lifeStep
}

// stories returns what happens in a round. Most names are new in each round, so that anything which outlives its subject piles up.
func (s *standbyLife) stories(round int) []lifeStory {
	job := fmt.Sprint("job-", round)
	partner := fmt.Sprint("partner-", round)
	groups := make([]string, 12) // so many that their deletion could be taken for a disaster
	for i := range groups {
		groups[i] = fmt.Sprint("report-", round, "-", i)
	}
	return []lifeStory{
		{"topics", []lifeStep{s.createTopic(job, 2), s.growTopic(job, 3), s.deleteTopic(job), s.createTopic(job, 1), s.deleteTopic(job)}},
		{"retention", []lifeStep{s.setConfig(expiringTopic, "retention.ms", "20000"), s.raiseRetention}},
		{"configs", []lifeStep{
			s.setConfig(workloadTopic, "max.message.bytes", fmt.Sprint(2_000_000+round)),
			s.setConfig(compactedTopic, "delete.retention.ms", fmt.Sprint(90_000_000+round)),
		}},
		{"records", []lifeStep{s.deleteRecords}},
		{"groups", []lifeStep{s.commitGroups(groups), s.deleteGroups(groups)}},
		{"acls", []lifeStep{s.grant(partner), s.revoke(partner)}},
		{"quotas", []lifeStep{s.setQuota(partner), s.removeQuota(partner)}},
		{"clients", []lifeStep{s.throwAwayClients, s.transactions}},
		{"leaders", []lifeStep{s.elect(s.primary), s.elect(s.standby), s.reassign(s.primary), s.reassign(s.standby)}},
		{"brokers", []lifeStep{s.rollBrokers(s.primary)}},
		{"brokers", []lifeStep{s.rollBrokers(s.standby)}},
		{"restarts", []lifeStep{s.restartInstance(s.primary), s.restartInstance(s.standby)}},
		{"kills", []lifeStep{s.replaceInstance(round)}},
		{"switches", []lifeStep{s.switchOver, s.switchOver, s.switchOver, s.switchOver}},
	}
}
