package clientfile

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	secureClient = "bootstrap.servers=a:1\nsecurity.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n" +
		"sasl.jaas.config=M required username=\"u\" password=\"p\";\nssl.truststore.location=/t.jks\n"
	// alike marks a value with which Lockstep does what Kafka's clients do, without a setting.
	alike = " (alike)"
)

func clientSettings() []string {
	return []string{
		"bootstrap.servers=b:1", "bootstrap.servers=PLAINTEXT://a:1", "metadata.broker.list=b:1",
		"security.protocol=SSL", "client.dns.lookup=use_all_dns_ips",
		"sasl.mechanism=SCRAM-SHA-256", "sasl.mechanisms=SCRAM-SHA-256", "sasl.kerberos.service.name=k",
		"sasl.client.callback.handler.class=com.example.Vault",
		"sasl.login.callback.handler.class=com.example.Vault", "sasl.login.class=com.example.Login",
		"ssl.truststore.location=/u.jks", "ssl.ca.location=/u.pem", "ssl.truststore.password=x", "ssl.keystore.location=/k.jks",
		"ssl.truststore.type=PKCS12" + alike, "ssl.truststore.type=Windows-ROOT", "ssl.keystore.type=PKCS11",
		"ssl.protocol=TLSv1.3" + alike, "ssl.protocol=TLSv1.1", "ssl.enabled.protocols=TLSv1.3", "ssl.enabled.protocols=TLSv1.2",
		"ssl.enabled.protocols=TLSv1.2,TLSv1.3" + alike, "ssl.cipher.suites=TLS_AES_256_GCM_SHA384",
		"ssl.endpoint.identification.algorithm=",
		"ssl.endpoint.identification.algorithm=https" + alike, "enable.ssl.certificate.verification=false",
		"enable.ssl.certificate.verification=0",
	}
}

func flowSettings() []string {
	return []string{
		"topics=a", "topics=(?!a).*", "topics=[a-c[x-z]]", "topics.exclude=a", "topics.blacklist=a", "topics.exclude=a\ntopics.blacklist=b",
		"groups=a", "groups=", "groups.exclude=a", "groups.exclude=a\ngroups.blacklist=b",
		"config.properties.exclude=a", "topic.filter.class=com.example.F",
		"replication.factor=2", "replication.factor=many", "replication.policy.separator=_", "replication.policy.class=com.example.P",
		"sync.topic.acls.enabled=false", "sync.topic.acls.enabled=no",
		"sync.topic.configs.enabled=false", "sync.group.offsets.enabled=false",
		"sync.group.offsets.enabled=true" + alike, "groups=\nsync.group.offsets.enabled=true",
		"transforms=drop", "consumer.isolation.level=read_uncommitted",
	}
}

func prefixed(prefix, lines string) string {
	return regexp.MustCompile(`(?m)^(.)`).ReplaceAllString(lines, prefix+"$1")
}

// The last line that is added to a file changes what Lockstep gets, or a note names it. Only what is marked as alike may
// do neither.
func TestNoSettingIsDroppedInSilence(t *testing.T) {
	type form struct{ name, base, client, flow string }
	forms := []form{
		{name: "client", base: secureClient},
		{"flows", "clusters=a,b\na->b.enabled=true\nb.bootstrap.servers=b:1\n" + prefixed("a.", secureClient), "a.", "a->b."},
		{"connector", "target.cluster.bootstrap.servers=b:1\n" + prefixed("source.cluster.", secureClient), "source.cluster.", ""},
	}
	read := func(f form, text string) (result, notes string) {
		var err error
		flow := &Flow{}
		path := write(t, "file", text)
		if f.name == "client" {
			flow.Source, err = Read([]string{path})
		} else {
			flow, err = ReadMirrorMaker(path, "", "")
		}
		require.NoError(t, err, text)
		notes = strings.Join(slices.Concat(flow.Warnings, flow.Source.Warnings), "\n")
		flow.Warnings, flow.Source.Warnings = nil, nil
		b, err := json.Marshal(flow)
		require.NoError(t, err)
		return string(b), notes
	}
	for _, f := range forms {
		var added []string
		for _, lines := range clientSettings() {
			added = append(added, prefixed(f.client, lines))
		}
		for _, lines := range flowSettings() {
			added = append(added, prefixed(f.flow, lines))
		}
		for _, lines := range append(added, "aa->b.topics=a", "connector.class=org.apache.kafka.connect.mirror.MirrorCheckpointConnector") {
			lines, same := strings.CutSuffix(lines, alike)
			if same && f.name == "client" && strings.HasPrefix(lines, "sync.") {
				continue // a client has no such key
			}
			before, notesBefore := read(f, f.base+lines[:strings.LastIndex(lines, "\n")+1])
			after, notes := read(f, f.base+lines)
			require.Equal(t, same, before == after && notes == notesBefore, "%s with %s: %s", f.name, lines, notes)
		}
	}
}

func TestLaterArgumentsSayWhatTheyReplace(t *testing.T) {
	first := write(t, "first.properties", secureClient)
	c, err := Read([]string{"b:1", first, write(t, "second.properties", "sasl.mechanism=SCRAM-SHA-256\nsecurity.protocol=SASL_SSL")})
	require.NoError(t, err)
	require.Equal(t, []string{fmt.Sprintf("Another argument replaces sasl.mechanism of %s, bootstrap.servers of %[1]s", first)}, c.Warnings)
}

func TestOnlyMirrorMakersHeartbeatsAreLeftOut(t *testing.T) {
	f, err := ReadMirrorMaker(write(t, "mm2.properties", mirrorMaker), "", "")
	require.NoError(t, err)
	excluded := regexp.MustCompile("^(?:" + strings.Join(f.Mirror.Topics.Exclude, "|") + ")$")
	for topic, want := range map[string]bool{
		"heartbeats":            true,
		"third.heartbeats":      true,
		"third.west.heartbeats": true,
		"devices.heartbeats":    false,
	} {
		require.Equal(t, want, excluded.MatchString(topic), topic)
	}
}

// Connectors for Amazon MSK commonly have the key clusters, values that begin with a space, and dozens of tuning keys.
func TestConnectorWithClusters(t *testing.T) {
	settings := map[string]string{
		"connector.class":                                   "org.apache.kafka.connect.mirror.MirrorSourceConnector",
		"clusters":                                          "old,new",
		"topics":                                            `^orders[\w]*`,
		"source.cluster.alias":                              "old",
		"source.cluster.bootstrap.servers":                  "o:9096",
		"source.cluster.security.protocol":                  "SASL_SSL",
		"source.cluster.sasl.mechanism":                     "SCRAM-SHA-512",
		"source.cluster.sasl.jaas.config":                   ` org.apache.kafka.common.security.scram.ScramLoginModule required username="u" password="p" ; `,
		"target.cluster.alias":                              "new",
		"target.cluster.bootstrap.servers":                  "n:9098",
		"target.cluster.security.protocol":                  "SASL_SSL",
		"target.cluster.sasl.mechanism":                     "AWS_MSK_IAM",
		"target.cluster.sasl.jaas.config":                   "software.amazon.msk.auth.iam.IAMLoginModule required;",
		"target.cluster.sasl.client.callback.handler.class": "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
	}
	for i := range 60 {
		settings[fmt.Sprint("tuning.", i)] = "1"
	}
	for _, content := range []any{
		settings, map[string]any{"config": settings}, map[string]any{"connectorName": "mm", "connectorConfiguration": settings},
	} {
		text, err := json.Marshal(content)
		require.NoError(t, err)
		path := write(t, "mm.json", string(text))
		for _, aliases := range [][2]string{{}, {"old", "new"}} {
			f, err := ReadMirrorMaker(path, aliases[0], aliases[1])
			require.NoError(t, err)
			require.Equal(t, []string{"old", `^orders[\w]*`, "u", "n:9098", "AWS_MSK_IAM"}, []string{
				f.Mirror.Name, f.Mirror.Topics.Include[0], f.Source.Login.SASL.Username,
				f.Destination.Login.Bootstrap[0], f.Destination.Login.SASL.Mechanism,
			})
			require.Regexp(t, `^These settings are not carried over: (tuning\.\d+(, |$)){60}$`, f.Warnings[len(f.Warnings)-1])
		}
		_, err = ReadMirrorMaker(path, "new", "old")
		require.ErrorContains(t, err, `a connector from "old" to "new"`)
	}
}
