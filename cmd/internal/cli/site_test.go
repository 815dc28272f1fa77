package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// site is a whole Lockstep in virtual time, between two fake clusters. Its mirror dc1 selects the topics "t-…".
type site struct {
	t        *world.World
	src, dst *side
	path     string
	file     world.File
	log      string // the file that its runs append to
	end      func()
}

type side struct {
	*kfake.Cluster
	t   *world.World
	cl  *kgo.Client
	adm *kadm.Client
}

func newSide(t *world.World, id string) *side {
	// t.Cluster would respond to some requests before the tests' own controls
	c := fakekafka.Start(t, kfake.ClusterID(id), kfake.NumBrokers(1))
	cl := fakekafka.Client(t, c, kgo.MetadataMinAge(10*time.Millisecond), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return &side{c, t, cl, kadm.NewClient(cl)}
}

// create makes a topic with one partition and n records. configs are keys and values in turn.
func (c *side) create(topic string, n int, configs ...string) {
	c.t.Helper()
	set := map[string]*string{}
	for i := 0; i < len(configs); i += 2 {
		set[configs[i]] = &configs[i+1]
	}
	_, err := c.adm.CreateTopic(c.t.Context(), 1, 1, set, topic)
	require.NoError(c.t, err)
	c.write(topic, 0, n)
}

func (c *side) grow(topic string) {
	c.t.Helper()
	grown, err := c.adm.CreatePartitions(c.t.Context(), 1, topic)
	require.NoError(c.t, err)
	require.NoError(c.t, grown.Error())
	c.cl.PurgeTopicsFromProducing(topic)
}

func (c *side) write(topic string, partition int32, n int) {
	c.t.Helper()
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: topic, Partition: partition, Key: fmt.Append(nil, i), Value: []byte("x")}
	}
	require.NoError(c.t, c.cl.ProduceSync(c.t.Context(), records...).FirstErr())
}

const siteListener, siteAdmin = "127.0.0.1:9092", "127.0.0.1:9644"

// onSite calls f with a site whose Lockstep has not been started.
func onSite(t *testing.T, f func(*world.World, *site)) {
	t.Parallel()
	world.Run(t, world.Options{}, func(t *world.World) {
		dir := t.TempDir()
		s := &site{
			t:    t,
			src:  newSide(t, "S"),
			dst:  newSide(t, "D"),
			path: filepath.Join(dir, "lockstep.yaml"),
			log:  filepath.Join(dir, "log"),
		}
		s.file = world.File{
			ID:        "one",
			Admin:     siteAdmin,
			At:        1,
			Bootstrap: [2][]string{s.src.ListenAddrs(), s.dst.ListenAddrs()},
			Plain:     world.Listener{Address: siteListener, BrokerPort: 9100, Brokers: 1},
			Mirrors:   []world.Mirror{{Name: "dc1", Keys: `topics: {include: ["t-.*"]}, metadata_refresh: 200ms`}},
			Lines:     []string{"limits: {drain_timeout: 0s}"},
		}
		s.save()
		require.NoError(t, os.WriteFile(s.log, nil, 0o600))
		t.Cleanup(func() { t.Log(s.logged()) })
		f(t, s)
	})
}

func (s *site) logged() string {
	all, err := os.ReadFile(s.log)
	require.NoError(s.t, err)
	return string(all)
}

// save writes the configuration file. changes are old and new texts in turn.
func (s *site) save(changes ...string) {
	require.NoError(s.t, os.WriteFile(s.path+".new", []byte(strings.NewReplacer(changes...).Replace(s.file.String())), 0o600))
	require.NoError(s.t, os.Rename(s.path+".new", s.path))
}

// saveWithFront is like save, but the mirror gets a front.
func (s *site) saveWithFront(changes ...string) {
	s.file.Fronts = []world.Listener{{Address: "127.0.0.1:9093", BrokerPort: 9200, Brokers: 1}}
	s.save(changes...)
}

func (s *site) start() {
	s.t.Helper()
	i, err := s.t.Serve("D", s.path, s.log)
	require.NoError(s.t, err)
	require.NoError(s.t, i.AwaitReady(time.Minute))
	s.end = sync.OnceFunc(func() {
		require.NoError(s.t, i.Stop(time.Minute))
		require.NoError(s.t, i.Err())
	})
	s.t.Cleanup(s.end)
}

func (s *site) run(line string) (out string, code int) {
	if !strings.Contains(line, " --admin ") {
		line += " --config " + s.path
	}
	return runCLI(s.t, strings.Fields(line)...)
}

// says runs a command line, which must exit with code and print something that matches pattern.
func (s *site) says(line string, code int, pattern string) string {
	s.t.Helper()
	out, got := s.run(line)
	require.Regexp(s.t, "(?s)"+pattern, out, line)
	require.Equal(s.t, code, got, out)
	return out
}

// comesTo is like says, but repeats the command until it does.
func (s *site) comesTo(line string, code int, pattern string) (out string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		var got int
		out, got = s.run(line)
		assert.Regexp(t, "(?s)"+pattern, out, line)
		assert.Equal(t, code, got, out)
	}, time.Minute, 100*time.Millisecond)
	return out
}

// ready waits for a verdict without any trouble.
func (s *site) ready(topics int) {
	s.t.Helper()
	s.comesTo("status --check", 0, fmt.Sprintf(`^Ready to fail over: [^\n]*\(0 records\) of %d topics?;[^\n]*\n[^!✗]*$`, topics))
}

// advice returns the first command for Lockstep that an output suggests after a text.
func (s *site) advice(out, after string) string {
	s.t.Helper()
	found := regexp.MustCompile("(?s)" + after + ".*?[`$] ?lockstep ([^`\n]*)").FindStringSubmatch(out)
	require.NotNil(s.t, found, out)
	return found[1]
}
