package config

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Load reads and validates a configuration file. Its errors give the file, the line, the key and the remedy.
func Load(path string) (*Config, error) {
	b, err := ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, problem.Errorf("config file %s does not exist: name one with --config, or write one with %s", path, problem.Run("init"))
	case err != nil:
		return nil, fmt.Errorf("read config file %s: %w", path, err)
	}
	c, err := Parse(b)
	if err != nil {
		return nil, fmt.Errorf("config file %s: %w", path, err)
	}
	if c.Instance.ID == "" { // Instances that share one file, such as pods, each need an id of their own.
		c.Instance.ID = os.Getenv("LOCKSTEP_INSTANCE_ID")
	}
	if c.Instance.Site == "" && c.HasClusterNames() {
		c.Instance.Site = os.Getenv("LOCKSTEP_SITE")
		if err := c.checkSite(); err != nil {
			return nil, fmt.Errorf("LOCKSTEP_SITE: %w", err)
		}
	}
	if host, err := os.Hostname(); err == nil && c.Instance.ID == "" && c.HasClusterNames() {
		c.Instance.ID = machineID(c.Instance.Site, host)
	}
	return c, nil
}

// Parse reads and checks the content of a configuration file.
func Parse(b []byte) (*Config, error) {
	if len(b) > maxFileBytes {
		return nil, errTooLarge
	}
	c := Default()
	text, err := normaliseText(b, configEntryLimit())
	if err != nil {
		return nil, err
	}
	f, err := parser.ParseBytes([]byte(text), 0)
	if err == nil {
		err = decode(f, &c)
	}
	switch {
	case err != nil && propertyRE.MatchString(text):
		return nil, errProperties
	case err != nil:
		return nil, explainYAMLError(err)
	}
	if p := c.validate(); len(p) > 0 {
		lines := lineFinder(f)
		for i := range p {
			p[i].key = keyAsWritten(f, p[i].key)
		}
		slices.SortStableFunc(p, func(a, b mistake) int { return lines(a.key) - lines(b.key) })
		errs := make([]error, len(p))
		for i, x := range p {
			errs[i] = fmt.Errorf("line %d: %s: %s", lines(x.key), x.key, x.text)
		}
		return nil, errors.Join(errs...)
	}
	return &c, nil
}

// explainYAMLError converts an error of the YAML library into one line with the line number, the key, the message and, if known, the
// remedy.
func explainYAMLError(err error) error {
	line := func(e yaml.Error) int {
		if t := e.GetToken(); t != nil && t.Position != nil {
			return t.Position.Line
		}
		return 1
	}
	var ye yaml.Error
	if errors.As(err, &ye) {
		return fmt.Errorf("line %d: %s: %s%s", line(ye), keyOf(ye), ye.GetMessage(), syntaxRemedy(ye.GetMessage()))
	}
	return err
}

// syntaxRemedy returns the remedy for a syntax error, or "".
func syntaxRemedy(message string) string {
	switch {
	case strings.Contains(message, "escape"):
		return ": put an expression or a Windows path with backslashes in single quotes"
	case strings.Contains(message, "found character '\t'"):
		return ": that is a tab: indent with spaces"
	}
	return ""
}

// keyOf returns the nearest key before the token at which the error occurred, or "file" if there is no such key.
func keyOf(e yaml.Error) string {
	for t := e.GetToken(); t != nil; t = t.Prev {
		if t.Next != nil && t.Next.Value == ":" {
			return t.Value
		}
	}
	return "file"
}

// lineFinder returns a function that finds the line of a key path such as mirrors[1].source.bootstrap. For a key that is not in the file,
// the function returns the line of the key's nearest parent.
func lineFinder(f *ast.File) func(key string) int {
	return func(key string) int {
		for key != "" {
			if line := lineOf(f, key); line > 0 {
				return line
			}
			cut := strings.LastIndexAny(key, ".[")
			key = key[:max(cut, 0)]
		}
		return 1
	}
}

// lineOf returns the line of a key path, or 0 if the file doesn't contain the key.
func lineOf(f *ast.File, key string) int {
	p, err := yaml.PathString("$." + key)
	if err != nil {
		return 0
	}
	n, err := p.FilterFile(f)
	if err != nil || n == nil {
		return 0
	}
	return nodeLine(n)
}

// keyAsWritten returns the key path with its last key spelt as in the file. The file may use one of the key's other names, from the tag
// "also".
func keyAsWritten(f *ast.File, key string) string {
	field := reflect.StructField{Type: reflect.TypeFor[Config]()}
	for part := range strings.SplitSeq(key, ".") {
		t, found := field.Type, false
		if t.Kind() == reflect.Slice {
			t = t.Elem()
		}
		name, _, _ := strings.Cut(part, "[")
		if t.Kind() == reflect.Struct {
			field, found = fieldFor(t, name)
		}
		if !found {
			return key
		}
	}
	for name := range strings.FieldsSeq(field.Tag.Get("also")) {
		if other := key[:strings.LastIndexByte(key, '.')+1] + name; lineOf(f, other) > 0 {
			return other
		}
	}
	return key
}

func nodeLine(n ast.Node) int {
	if t := n.GetToken(); t != nil && t.Position != nil {
		return t.Position.Line
	}
	return 0
}

// mistake is one validation error in a configuration file: the path of the key, and a text that says what is wrong.
type mistake struct{ key, text string }

// validate returns the mistakes that decoding can't detect. It also normalises values, and sets the fields that are derived from other
// fields.
func (c *Config) validate() (ps []mistake) {
	bad := func(key, format string, args ...any) { ps = append(ps, mistake{key, fmt.Sprintf(format, args...)}) }
	if len(c.Clusters) == 0 {
		c.checkEndpoints(bad)
	} else if !c.checkClusters(bad) {
		return ps
	}
	if err := c.checkSite(); err != nil {
		bad("instance.site", "%v", err)
	}
	c.checkListeners(bad)
	c.checkLogins(bad)
	c.checkWaves(bad)
	seen := map[string]bool{}
	for i := range c.Mirrors {
		m := &c.Mirrors[i]
		key := fmt.Sprintf("mirrors[%d]", i)
		if seen[m.Name] {
			bad(key+".name", "mirror %q stands twice: names must differ", m.Name)
		}
		seen[m.Name] = true
		m.check(key, bad)
		c.checkZeroLoss(m, key, bad)
	}
	if a := c.Admin.Address; a != "" {
		host, _, err := net.SplitHostPort(a)
		switch {
		case err != nil:
			bad("admin.address", "%q is not host:port", a)
		case !isLoopback(host) && c.Admin.TokenFile == "":
			bad("admin.address", "%q can be reached from other machines: set admin.token_file, or use 127.0.0.1", a)
		}
	}
	if a := c.Admin.HealthAddress; a != "" {
		switch _, _, err := net.SplitHostPort(a); {
		case err != nil:
			bad("admin.health_address", "%q is not host:port", a)
		case c.Admin.Address == "" || c.Admin.Address == a:
			bad("admin.health_address", "needs an admin.address with another port")
		}
	}
	if c.Admin.ReadTokenFile != "" && c.Admin.TokenFile == "" {
		bad("admin.read_token_file", "needs admin.token_file, because everybody may act without one")
	}
	if s := c.Instance.SessionTimeout; s < Duration(1e9) {
		bad("instance.session_timeout", "%s is below 1s", s)
	}
	c.Limits.check(bad)
	c.Log.Level = strings.Replace(strings.ToLower(c.Log.Level), "warning", "warn", 1)
	c.Log.Format = strings.ToLower(c.Log.Format)
	if !oneOf(c.Log.Level, "debug", "info", "warn", "error") {
		bad("log.level", "%q: write debug, info, warn or error", c.Log.Level)
	}
	if !oneOf(c.Log.Format, "text", "json") {
		bad("log.format", "%q: write text or json", c.Log.Format)
	}
	return ps
}

// reportFunc is the callback through which the checks of a configuration file report a mistake. It takes the path of the key, and a message
// in the style of Printf.
type reportFunc func(key, format string, args ...any)

func (c *Config) checkEndpoints(bad reportFunc) {
	d := &c.Destination
	normaliseEndpoint("destination", &d.Bootstrap, &d.TLS, &d.SASL, bad)
	checkEndpoint("destination", d.Bootstrap, d.TLS, d.SASL, bad)
	if d.LedgerReplicationFactor < 0 {
		bad("destination.ledger_replication_factor", "may not be negative: 0 chooses by the number of brokers")
	}
	for i := range c.Mirrors {
		s := &c.Mirrors[i].Source
		key := fmt.Sprintf("mirrors[%d].source", i)
		normaliseEndpoint(key, &s.Bootstrap, &s.TLS, &s.SASL, bad)
		checkEndpoint(key, s.Bootstrap, s.TLS, s.SASL, bad)
	}
}

func checkEndpoint(key string, bootstrap []string, t TLS, s SASL, bad reportFunc) {
	if len(bootstrap) == 0 {
		bad(key+".bootstrap", "is missing: give host:port of at least one broker")
	}
	for i, a := range bootstrap {
		if host, _, err := net.SplitHostPort(a); err != nil || host == "" {
			bad(fmt.Sprintf("%s.bootstrap[%d]", key, i), "%q is not host:port", a)
		}
	}
	if (t.CertFile == "") != (t.KeyFile == "") {
		bad(key+".tls", "cert_file and key_file go together: give both or none")
	}
	checkVersions(key+".tls", t.MinVersion, t.CipherSuites, bad)
	if !t.Enabled && !reflect.ValueOf(t).IsZero() {
		bad(key+".tls", "has settings but is not enabled: set enabled: true or remove them")
	}
	s.check(key+".sasl", bad)
}

// minConnectionAge is the lowest value of limits.max_connection_age, apart from 0.
const minConnectionAge = Duration(10 * time.Second)

// maxWireSize is the largest size in bytes that Kafka's protocol can express.
const maxWireSize = math.MaxInt32

// maxBumpStep is the largest value of bump_step, by which a failover raises the leader epoch. It leaves room for two thousand failovers in
// an int32 epoch.
const maxBumpStep = 1_000_000

var mirrorName = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

func (m *Mirror) check(key string, bad reportFunc) {
	if !mirrorName.MatchString(m.Name) {
		bad(key+".name", "%q: a name is letters, digits, dot, dash and underscore", m.Name)
	}
	m.checkSourceAdmin(key+".source_admin", bad)
	if len(m.Topics.Include) == 0 {
		bad(key+".topics.include", "is missing: nothing would be mirrored; write [\".*\"] for all topics")
	}
	for name, list := range map[string][]string{
		"topics.include": m.Topics.Include, "topics.exclude": m.Topics.Exclude, "topics.begin_for": m.Topics.BeginFor,
		"configs.include": m.Configs.Include, "configs.exclude": m.Configs.Exclude,
		"acls.include": m.ACLs.Include, "acls.exclude": m.ACLs.Exclude, "acls.exclude_principals": m.ACLs.ExcludePrincipals,
		"same_offsets.room_for": m.SameOffsets.RoomFor,
	} {
		for i, x := range list {
			if _, err := regexp.Compile(x); err != nil {
				bad(fmt.Sprintf("%s.%s[%d]", key, name, i), "%v", err)
			}
			if r := lookalikeDash(x); r != 0 && strings.HasPrefix(name, "topics.") {
				bad(fmt.Sprintf("%s.%s[%d]", key, name, i), "no topic name can contain %c (%U): write a plain hyphen", r, r)
			}
		}
	}
	for name, list := range map[string][]string{"include": m.Groups.Include, "exclude": m.Groups.Exclude} {
		for i, x := range list {
			if _, err := regexp.Compile(x); err != nil {
				bad(fmt.Sprintf("%s.groups.%s[%d]", key, name, i), "%v", err)
			}
		}
	}
	if room := m.SameOffsets.Room; room < 1 || room > 1e12 {
		bad(key+".same_offsets.room", "%d is not between 1 and 1000000000000", room)
	}
	if m.Groups.Enabled && len(m.Groups.Include) == 0 {
		bad(key+".groups.include", "is empty: no group would be carried over; write [\".*\"] for all groups, or enabled: false")
	}
	if m.Groups.Interval < Duration(1e9) {
		bad(key+".groups.interval", "%s is below 1s", m.Groups.Interval)
	}
	if m.ReplicationFactor < 0 {
		bad(key+".replication_factor", "may not be negative: 0 follows the source")
	}
	if m.BumpStep < 1 || m.BumpStep > maxBumpStep {
		bad(key+".bump_step", "%d is not between 1 and %d", m.BumpStep, maxBumpStep)
	}
	if m.FetchPartitionMaxBytes < 1 || m.FetchMaxBytes < m.FetchPartitionMaxBytes {
		bad(key+".fetch_max_bytes", "must be at least fetch_partition_max_bytes, and that at least 1")
	}
	if m.FetchMaxBytes > maxWireSize {
		bad(key+".fetch_max_bytes", "%s is more than Kafka's protocol can say (at most %d)", m.FetchMaxBytes, maxWireSize)
	}
	if m.Topics.UndoFor > 0 && m.Topics.DeleteAfter > 0 {
		bad(key+".topics.delete_after", "can't be combined with undo_for, which deletes the copies too: remove it")
	}
	if m.MetadataRefresh < Duration(1e8) {
		bad(key+".metadata_refresh", "%s is below 100ms", m.MetadataRefresh)
	}
	if m.RetryBackoffMin < Duration(1e6) || m.RetryBackoffMax < m.RetryBackoffMin {
		bad(key+".retry_backoff_min", "must be at least 1ms and not above retry_backoff_max")
	}
	if m.SpoolMaxBytes < 1<<20 {
		bad(key+".spool_max_bytes", "%s is below 1MiB", m.SpoolMaxBytes)
	}
	if m.RetryAttempts < 1 {
		bad(key+".retry_attempts", "must be at least 1")
	}
	if m.FetchWaitMax < Duration(1e6) {
		bad(key+".fetch_wait_max", "%s is below 1ms", m.FetchWaitMax)
	}
}

func (l *Limits) check(bad reportFunc) {
	for key, v := range map[string]struct{ have, least int64 }{
		"max_frame_bytes":          {int64(l.MaxFrameBytes), 1 << 20},
		"max_connections":          {int64(l.MaxConnections), 1},
		"max_connections_per_ip":   {int64(l.MaxConnectionsPerIP), 0},
		"max_in_flight":            {int64(l.MaxInFlight), 1},
		"stalled_frame_timeout":    {int64(l.StalledFrameTimeout), 1e8},
		"drain_delay":              {int64(l.DrainDelay), 0},
		"proxy_memory":             {int64(l.ProxyMemory), 32 << 20},
		"client_outbound_max":      {int64(l.ClientOutboundMax), 64 << 10},
		"fetch_upstream_max_bytes": {int64(l.FetchUpstreamMaxBytes), 64 << 10},
		"mirror_memory":            {int64(l.MirrorMemory), 8 << 20},
		"idle_timeout":             {int64(l.IdleTimeout), 1e9},
		"handshake_timeout":        {int64(l.HandshakeTimeout), 1e8},
	} {
		if v.have < v.least {
			bad("limits."+key, "is below the least that works (%d)", v.least)
		}
	}
	if l.MaxConnectionAge != 0 && l.MaxConnectionAge < minConnectionAge {
		bad("limits.max_connection_age", "%s is below %s: clients would do little but connect; 0 is no limit",
			l.MaxConnectionAge, minConnectionAge)
	}
	for key, v := range map[string]Bytes{
		"max_frame_bytes": l.MaxFrameBytes, "client_outbound_max": l.ClientOutboundMax, "fetch_upstream_max_bytes": l.FetchUpstreamMaxBytes,
	} {
		if v > maxWireSize {
			bad("limits."+key, "%s is more than Kafka's protocol can say (at most %d)", v, maxWireSize)
		}
	}
}

func oneOf(s string, all ...string) bool {
	for _, x := range all {
		if s == x {
			return true
		}
	}
	return false
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || (ip != nil && ip.IsLoopback())
}
