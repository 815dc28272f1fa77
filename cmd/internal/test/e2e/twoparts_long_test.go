//go:build long

//test:part switch

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// twoParts follows docs/how-to/two-parts.md, with an older file and the one that peer writes for it.
type twoParts struct {
	*guide
	primary, standby *firstHour
	brokers          *testkafka.Cluster // of the primary
	first, peer      *testkafka.Process
	front            string
}

// The primary is lost twice, because only a peer that has had the clients waits for consent before it truncates.
func TestTwoPartsAndTheirConversion(t *testing.T) {
	d := &twoParts{guide: newGuide(t, "how-to/two-parts.md"), primary: newFolder(t), standby: newFolder(t)}
	d.ctx, d.front = d.standby.ctx, d.standby.host+":19092"
	d.mirror()
	d.addPeer()
	d.say(d.standby, "status", "^Ready to fail over")
	d.once(d.standby, "drill --mirror dc1", "The drill passed")
	d.once(d.standby, "ledger export --output ledger.json", "^Exported the ledger")

	d.losePeer("lost first")
	require.NoError(t, d.brokers.Kill(1))
	d.failOver()
	require.NoError(t, d.brokers.StartBroker(d.ctx, 1))
	d.startPeer()
	d.comeBack("lost first")

	d.standby.await("lockstep switch --mirror dc1 --check")
	d.once(d.standby, "switch --mirror dc1", "Switched: .* on the destination")
	d.order()
	d.switchBack()

	d.losePeer("lost second")
	d.failOver()
	d.startPeer()
	d.say(d.standby, "switch --mirror dc1 --check --back", "^Ready to switch: no.*STOPPED")
	d.say(d.primary, "failback --mirror dc1 --all", "Mirroring again")
	d.comeBack("lost second")
	d.convert()
}

// line returns a command with this test's addresses.
func (d *twoParts) line(command string) string {
	d.t.Helper()
	switch strings.Fields(command)[0] {
	case "peer":
		d.tick(command)
	case "init":
		command += " --admin-address " + d.standby.host + ":9644"
	case "switch":
		command += " --max-pause 60s" // for a loaded machine
	}
	return "lockstep " +
		strings.NewReplacer("kafka.example:9092", d.front, "primary.example:9192", d.primary.host+":19192").Replace(command)
}

func (d *twoParts) once(site *firstHour, command, pattern string) string {
	d.t.Helper()
	return site.once(d.line(command), pattern)
}

func (d *twoParts) say(site *firstHour, command, pattern string) {
	d.t.Helper()
	site.say(d.line(command), pattern)
}

// olderFile has the keys that `init --standby --one-way` of release 0.5 wrote. It takes the host, the destination and the source.
const olderFile = `listeners:
  - {address: "%[1]s:19092", broker_ports: 19100-19149, switch: dc1}
  - {address: "%[1]s:19192", broker_ports: 19200-19249}
destination:
  bootstrap: ["%[2]s"]
mirrors:
  - name: dc1
    source:
      bootstrap: ["%[3]s"]
    topics: {include: [".*"], on_exclude: hold}
admin:
  address: "%[1]s:9644"
instance:
  id: lockstep-1
`

func (d *twoParts) mirror() {
	d.brokers = testkafka.Start(d.t, testkafka.Options{Name: "primary", Props: map[string]string{"broker.session.timeout.ms": "9000"}})
	d.standby.save("primary.properties", "bootstrap.servers="+d.brokers.Bootstrap())
	standby := testkafka.Start(d.t, testkafka.Options{Name: "standby", Props: steady})
	d.standby.save("standby.properties", "bootstrap.servers="+standby.Bootstrap())
	for _, topic := range []string{"orders", "audit"} {
		require.NoError(d.t, content.CreateTopic(d.ctx, d.brokers.Bootstrap(), topic, 1, kept()))
	}
	put(d.ctx, d.t, d.brokers.Bootstrap(), "audit", 0, "shared")
	d.standby.save("lockstep.yaml", fmt.Sprintf(olderFile, d.standby.host, standby.Bootstrap(), d.brokers.Bootstrap()))
	d.once(d.standby, "check", "Ready to serve")
	d.first = d.standby.serve(d.line("serve"))
	d.say(d.standby, "status", "^Ready to fail over")
	d.connect(d.front)
	d.order()
}

func (d *twoParts) addPeer() {
	file := d.once(d.standby, "peer --mirror dc1 --address primary.example:9192", "^# The peer")
	d.primary.save("lockstep.yaml", file)
	d.once(d.primary, "check", "Ready to serve")
	d.startPeer()
	change := regexp.MustCompile(`(?m)^#   source:\n(#   .*\n)+`).FindString(file)
	d.standby.save("next.yaml", regexp.MustCompile(`(?m)^    source:\n(      .*\n)+`).
		ReplaceAllLiteralString(d.standby.read("lockstep.yaml"), strings.ReplaceAll(change, "#", " ")))
	d.standby.run("mv next.yaml lockstep.yaml")
	d.standby.await("sh -c 'lockstep list --json | grep -qF " + d.primary.host + ":19192'")
	d.order()
}

func (d *twoParts) startPeer() {
	d.peer = d.primary.serve(d.line("serve"))
	d.primary.await("lockstep list")
}

// losePeer leaves one record that only the primary has, and everything else in step.
func (d *twoParts) losePeer(value string) {
	d.say(d.standby, "status", "^Ready to fail over")
	d.standby.await("lockstep verify --mirror dc1 --caught-up")
	d.standby.await("lockstep groups sync --mirror dc1 --all")
	d.standby.await("lockstep pause --topic audit")
	put(d.ctx, d.t, d.front, "audit", end(d.ctx, d.t, d.front, "audit"), value)
	require.NoError(d.t, d.peer.Kill())
}

func (d *twoParts) failOver() {
	d.say(d.standby, "status", "^Source unreachable")
	report := d.once(d.standby, "switch --mirror dc1 --source-lost", "(?s)Switched: .* on the destination.*lockstep diverged list")
	require.NotContains(d.t, report, "late list", "the peer hides those records when it comes back")
	d.order()
}

func (d *twoParts) comeBack(lost string) {
	d.say(d.standby, "switch --mirror dc1 --check --back", "^Ready to switch: yes")
	require.NotContains(d.t, log(d.ctx, d.t, d.front, "audit"), lost)
	d.once(d.primary, "diverged export --all --output diverged.jsonl", "Exported")
	require.NoError(d.t, os.Rename(filepath.Join(d.primary.dir, "diverged.jsonl"), filepath.Join(d.standby.dir, "diverged.jsonl")))
	d.once(d.standby, "diverged import --all --input diverged.jsonl", `Imported 1 record\.`)
	d.once(d.standby, "diverged import --all --input diverged.jsonl", `Imported 0 records\.`)
	d.switchBack()
	require.Equal(d.t, 1, strings.Count(log(d.ctx, d.t, d.front, "audit"), lost))
}

func (d *twoParts) switchBack() {
	d.say(d.standby, "switch --mirror dc1 --check --back", "^Ready to switch: yes")
	d.once(d.standby, "switch --mirror dc1 --back", "Switched: .* on the source")
	d.order()
}

// convert gives both parts the one file while the clients go on, and then makes a round trip with it.
func (d *twoParts) convert() {
	d.say(d.standby, "status", "^Ready to fail over")
	d.once(d.standby, "init --standby --config next.yaml --source primary.properties --destination standby.properties --address kafka.example:9092", "^Wrote next.yaml")
	d.once(d.standby, "check --config next.yaml", "^Ready to serve")
	// On one machine, the two instances need different addresses.
	d.primary.save("lockstep.yaml", strings.NewReplacer(
		"address: \""+d.standby.host, "address: \""+d.primary.host,
		"    broker_ports:", "    advertised_host: "+d.standby.host+"\n    broker_ports:",
	).Replace(d.standby.read("next.yaml")))

	require.NoError(d.t, d.first.Stop(time.Minute))
	d.standby.run("mv next.yaml lockstep.yaml")
	d.standby.serve("env LOCKSTEP_SITE=standby LOCKSTEP_INSTANCE_ID=lockstep-1 lockstep serve")
	d.order()
	d.say(d.standby, "switch --to standby --check", "^Ready to switch: no")

	require.NoError(d.t, d.peer.Stop(time.Minute))
	d.primary.serve("env LOCKSTEP_SITE=primary lockstep serve")
	for _, to := range []string{"standby", "primary"} {
		d.order()
		d.say(d.primary, "switch --to "+to+" --check", "^Ready to switch: yes")
		d.primary.switchTo(to)
	}
	d.order()
	d.say(d.standby, "status", "^Ready to fail over")
}
