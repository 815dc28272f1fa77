// Package config reads Lockstep's configuration from one strict YAML file. config.go has the types, the defaults and
// the texts of the reference. load.go reads and checks a file, and reference.go generates docs/reference/config.md from the field
// tags.
package config

import "time"

// Config is the whole file. A field's tag "yaml" is its key, "also" lists other names for that key, and "doc" is its
// text in the reference. Default returns the defaults.
type Config struct {
	Listeners   []Listener  `yaml:"listeners" doc:"Where clients connect: one or more addresses; [listeners.md](../how-to/listeners.md) has examples."`
	Clusters    []Cluster   `yaml:"clusters" doc:"The two clusters of an installation at two sites, first the one that has the clients at the beginning. Every listener is then a front, and the one mirror copies from the cluster with the clients to the other. It replaces destination and the mirror's source. At the end of a migration, one entry is left and no mirror."`
	Destination Destination `yaml:"destination" doc:"Without clusters, the cluster behind the proxy: clients are passed through to it, mirrors are written into it."`
	Mirrors     []Mirror    `yaml:"mirrors" doc:"What is mirrored into the destination. May be empty: then this instance mirrors nothing, and serves what others mirror."`
	Admin       Admin       `yaml:"admin" doc:"Health, metrics and status over HTTP."`
	Instance    Instance    `yaml:"instance" doc:"This process among the Locksteps in front of one destination."`
	Limits      Limits      `yaml:"limits" doc:"Bounds on memory, connections and time."`
	Log         Log         `yaml:"log" doc:"Logging, to standard error."`
}

// Listener is one bootstrap address and the addresses of the brokers behind it.
type Listener struct {
	Address           string            `yaml:"address" doc:"host:port that clients use as bootstrap address; with sni for the brokers too."`
	AdvertisedHost    string            `yaml:"advertised_host" doc:"Host name that clients are told for every broker. Default: the host of address; 0.0.0.0 and :: are refused. Not with sni."`
	BrokerPorts       PortRange         `yaml:"broker_ports" doc:"Ports for the brokers, FIRST-LAST: broker id n is at FIRST+n, over restarts too. A broker id without a port is an error in the log, and clients are told a name that doesn't exist, never its own address. One of broker_ports and sni."`
	AdvertisedPorts   PortRange         `yaml:"advertised_ports" doc:"Ports that clients are told instead of broker_ports, as many: where a NAT or container publishes them under other numbers."`
	SNI               SNI               `yaml:"sni" doc:"A name for each broker instead of a port: all on the port of address, told apart by the server name in the TLS hello. Needs tls."`
	TLS               ListenerTLS       `yaml:"tls" doc:"TLS of the clients. It ends in Lockstep."`
	ProxyProtocol     ProxyProtocol     `yaml:"proxy_protocol" doc:"off, allowed or required: whether a connection begins with a header of the PROXY protocol, v1 or v2, that tells the client's address. Anyone who can connect can claim any address by it: let only the load balancer connect. Default: off."`
	BrokerCertificate BrokerCertificate `yaml:"broker_certificate" doc:"A certificate for the brokers, presented on the connections of this listener's clients, for a destination that demands one. To the brokers every client of this listener is its subject then, unless it authenticates with SASL or has its client_identity: [listeners.md](../how-to/listeners.md#a-destination-that-demands-client-certificates)."`
	ClientIdentity    ClientIdentity    `yaml:"client_identity" doc:"An authority with which Lockstep shows the brokers the subject of each client's verified certificate, so that ACLs hold as without it: [listeners.md](../how-to/listeners.md#keep-each-clients-identity)."`
	Cutover           string            `yaml:"switch" also:"cutover" doc:"Name of a mirror. The listener is then its front: it shows the source until lockstep switch moves its clients to the destination. Default: it always shows the destination."`
	CloseAtSwitch     bool              `yaml:"close_at_switch" doc:"A switch closes all connections of this front, so that clients agree on the other cluster's API versions. They wait longer then. Default: it closes only those that can't stay open, such as the ones with a SASL login."`
}

// SNI gives each broker a host name instead of a port.
type SNI struct {
	BootstrapHost  string `yaml:"bootstrap_host" doc:"Name that clients use for bootstrap."`
	BrokerHost     string `yaml:"broker_host" doc:"Names of the brokers, with %d for the id, as broker-%d.kafka.example: needs a DNS entry (a wildcard will do) and a certificate that holds them. A client that asks for another name is refused."`
	AdvertisedPort int    `yaml:"advertised_port" doc:"Port that clients are told. 0: the port of address."`
}

// ListenerTLS configures TLS for clients' connections.
type ListenerTLS struct {
	Enabled      bool       `yaml:"enabled" doc:"Accept TLS, and nothing else."`
	CertFile     string     `yaml:"cert_file" doc:"PEM file with the certificate, followed by its chain. All files here are loaded again when they change; open connections stay."`
	KeyFile      string     `yaml:"key_file" doc:"PEM file with its key."`
	PasswordFile string     `yaml:"password_file" doc:"File with the passwords of these files, one on each line, if they are [stores or encrypted](../how-to/listeners.md#java-stores-and-encrypted-keys)."`
	ClientCAFile string     `yaml:"client_ca_file" doc:"PEM file or truststore with the authorities that sign clients' certificates."`
	ClientAuth   ClientAuth `yaml:"client_auth" doc:"none, optional or required: whether clients must show a certificate of client_ca_file. The brokers learn of it only with client_identity. Default: none."`
	MinVersion   TLSVersion `yaml:"min_version" doc:"Least TLS version, 1.2 or 1.3. Default: 1.2."`
	CipherSuites []string   `yaml:"cipher_suites" doc:"Cipher suites of TLS 1.2, by their standard names. Default: Go's choice of secure ones. Those of TLS 1.3 can't be chosen."`
}

// BrokerCertificate is the certificate that the proxy presents to brokers on behalf of clients.
type BrokerCertificate struct {
	CertFile string `yaml:"cert_file" doc:"PEM file with the certificate. Loaded again when it changes, as the key."`
	KeyFile  string `yaml:"key_file" doc:"PEM file with its key."`
}

// Destination is the cluster behind the proxy.
type Destination struct {
	Bootstrap               []string `yaml:"bootstrap" doc:"host:port of some of its brokers; all are tried."`
	TLS                     TLS      `yaml:"tls" doc:"TLS of all connections to it."`
	SASL                    SASL     `yaml:"sasl" doc:"Credentials of Lockstep's own connections. Clients' credentials pass through untouched."`
	LedgerReplicationFactor int      `yaml:"ledger_replication_factor" doc:"Replicas of the ledger's topics. 0: three, or as many as there are brokers."`
}

// Source is the cluster that a mirror reads.
type Source struct {
	Bootstrap []string `yaml:"bootstrap" doc:"host:port of some of the source's brokers; all are tried."`
	TLS       TLS      `yaml:"tls" doc:"TLS of the connections to the source."`
	SASL      SASL     `yaml:"sasl" doc:"Credentials for the source."`
}

// SourceAdmin leads to the Lockstep that stands in front of a mirror's source.
type SourceAdmin struct {
	Address   string `yaml:"address" doc:"Its admin address, as host:port or as an http or https URL."`
	TokenFile string `yaml:"token_file" doc:"File that holds its admin token."`
	Mirror    string `yaml:"mirror" doc:"Its name for the mirror that copies from here. Default: the name of this mirror."`
}

// TLS configures the connections that Lockstep opens.
type TLS struct {
	Enabled            bool       `yaml:"enabled" doc:"Use TLS."`
	CAFile             string     `yaml:"ca_file" doc:"PEM file or truststore with the authorities to trust. Default: the system's. This and the next two are loaded again when they change; open connections stay."`
	CertFile           string     `yaml:"cert_file" doc:"PEM file with the client certificate; needs key_file."`
	KeyFile            string     `yaml:"key_file" doc:"PEM file with the client key; needs cert_file."`
	PasswordFile       string     `yaml:"password_file" doc:"File with the passwords of these files and of a listener's broker_certificate, one on each line, if they are [stores or encrypted](../how-to/listeners.md#java-stores-and-encrypted-keys)."`
	ServerName         string     `yaml:"server_name" doc:"Name to ask for (SNI), and to verify in the broker's certificate. Default: the host dialled."`
	SkipHostNameCheck  bool       `yaml:"skip_host_name_check" doc:"Accept a broker's certificate whatever names it holds, like an empty ssl.endpoint.identification.algorithm. Its chain is still verified, but anybody with a certificate of those authorities can pose as a broker."`
	InsecureSkipVerify bool       `yaml:"insecure_skip_verify" doc:"Accept any certificate. For tests only."`
	MinVersion         TLSVersion `yaml:"min_version" doc:"Least TLS version, 1.2 or 1.3. Default: 1.2."`
	CipherSuites       []string   `yaml:"cipher_suites" doc:"Cipher suites of TLS 1.2, by their standard names. Default: Go's choice of secure ones. Those of TLS 1.3 can't be chosen."`
}

// SASL says where to find credentials. The configuration itself never holds a secret.
type SASL struct {
	Mechanism    string   `yaml:"mechanism" doc:"PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI or AWS_MSK_IAM; examples: [security.md](../how-to/security.md#locksteps-login). Empty: no SASL."`
	Username     string   `yaml:"username" doc:"User name for PLAIN and SCRAM, or the principal for GSSAPI."`
	PasswordFile string   `yaml:"password_file" doc:"File that holds the password; surrounding white space is dropped. It is read again at each login. One of password_file and password_env."`
	PasswordEnv  string   `yaml:"password_env" doc:"Environment variable that holds the password."`
	OAuth        OAuth    `yaml:"oauth" doc:"Where the token of OAUTHBEARER comes from: a file, or a token endpoint (client credentials)."`
	AWS          AWS      `yaml:"aws" doc:"Where the keys of AWS_MSK_IAM come from. Without a file: the AWS SDK's chain, which has the environment, the shared files, and the roles of pods, containers and instances."`
	Kerberos     Kerberos `yaml:"kerberos" doc:"Where the tickets of GSSAPI come from."`
}

// OAuth is where a token comes from.
type OAuth struct {
	TokenFile        string            `yaml:"token_file" doc:"File that holds a token, which somebody else renews. It is read again at each login. One of token_file and token_url."`
	TokenURL         string            `yaml:"token_url" doc:"Token endpoint that is asked with grant_type=client_credentials; https, or http on this machine."`
	ClientID         string            `yaml:"client_id" doc:"Client id for the endpoint."`
	ClientSecretFile string            `yaml:"client_secret_file" doc:"File that holds the client secret; read again whenever the endpoint is asked. One of client_secret_file and client_secret_env."`
	ClientSecretEnv  string            `yaml:"client_secret_env" doc:"Environment variable that holds the client secret."`
	Scope            string            `yaml:"scope" doc:"Scopes to ask for, separated by blanks."`
	Audience         string            `yaml:"audience" doc:"Audience to ask for, where the endpoint wants one."`
	CAFile           string            `yaml:"ca_file" doc:"PEM file, or truststore that needs no password, with the authorities to trust at the endpoint. Default: the system's."`
	Extensions       map[string]string `yaml:"extensions" doc:"SASL extensions for the broker (KIP-342), as logicalCluster: lkc-1."`
}

// AWS is where AWS keys come from.
type AWS struct {
	CredentialsFile string `yaml:"credentials_file" doc:"File in the format of AWS's shared credentials (aws_access_key_id, aws_secret_access_key, aws_session_token). It is read again at each login."`
	Profile         string `yaml:"profile" doc:"Its section. Without the file, a profile of the SDK's shared files, which may assume a role. Empty: the default one."`
}

// Mirror is a named source with its filters.
type Mirror struct {
	Name                   string      `yaml:"name" doc:"Unique name: letters, digits, dot, dash, underscore."`
	Source                 Source      `yaml:"source" doc:"The cluster to read."`
	SourceAdmin            SourceAdmin `yaml:"source_admin" doc:"The admin API of the Lockstep that source.bootstrap leads to. lockstep switch --back needs it once clients have written here."`
	Topics                 Topics      `yaml:"topics" doc:"Which topics."`
	Configs                Configs     `yaml:"configs" doc:"Which configs of topics and groups follow the source."`
	ACLs                   ACLs        `yaml:"acls" doc:"Which of the source's ACLs are added to the destination."`
	CopyQuotas             CopyQuotas  `yaml:"copy_quotas" doc:"Whether the source's client quotas are added to the destination: with_acls (while acls.enabled copies ACLs), always or never. acls.exclude_principals leaves out a user's. With never, the checks don't compare them either. See docs/how-to/security.md."`
	Groups                 Groups      `yaml:"groups" doc:"Which groups' offsets and configs follow the source."`
	Waves                  []Wave      `yaml:"waves" doc:"Parts of the mirror that are switched by themselves, behind its front. The first one that matches has a topic, a group or a client, and the mirror keeps the rest. See docs/how-to/waves.md."`
	SameOffsets            SameOffsets `yaml:"same_offsets" doc:"Prepare the topics to leave Lockstep with their offsets, and without stopping any client. Set it before they are first mirrored."`
	ZeroLoss               ZeroLoss    `yaml:"zero_loss" doc:"Topics of which a lost cluster takes no acknowledged record along, because clients wait until the other one has it too. It needs clusters, and takes effect when all instances have it: [zero-loss.md](../how-to/zero-loss.md)."`
	ReplicationFactor      int         `yaml:"replication_factor" doc:"Of topics created on the destination. 0: the source's, as far as there are brokers, and at least the destination's default."`
	UncleanLeaderElection  bool        `yaml:"unclean_leader_election" also:"mirror.unclean.leader.election.enable mirror.support.unclean.leader.election" doc:"Support for unclean leader elections on the source. true: what the source lost is cut here too, then mirroring goes on. false: such a partition is FAILED. Takes effect without a restart."`
	BumpStep               int32       `yaml:"bump_step" doc:"By how much the leader epoch shown rises at least when a partition is STOPPED, so that writers here never reach the source's epochs (hazard M1)."`
	Acks                   Acks        `yaml:"acks" doc:"all: a record counts as mirrored when every in-sync replica has it. leader: when the leader has it; offsets shown still come only from below the high watermark."`
	MaxBytesPerSecond      Bytes       `yaml:"max_bytes_per_second" doc:"Most bytes that all instances together fetch from the source in a second. Partitions that are caught up go first, and a failover or switch catches up without the limit. Takes effect without a restart; lockstep set overrides it. 0: no limit."`
	FetchMaxBytes          Bytes       `yaml:"fetch_max_bytes" doc:"Most bytes of one fetch answer from a source broker."`
	FetchPartitionMaxBytes Bytes       `yaml:"fetch_partition_max_bytes" doc:"Most bytes of one partition in it; a larger batch comes alone. Where few partitions share an answer, each gets up to four times as much, and more from a distant source."`
	FetchWaitMax           Duration    `yaml:"fetch_wait_max" doc:"How long a source broker may hold a fetch that has no data. One for 1,000 or more idle partitions may wait half as long again, but at most 250 ms more."`
	MetadataRefresh        Duration    `yaml:"metadata_refresh" doc:"How often topics, partitions, configs and leaders are looked at without a reason."`
	MinCompactionLag       Duration    `yaml:"min_compaction_lag" doc:"Floor for min.compaction.lag.ms of compacted topics on the destination while they are mirrored (hazard H1)."`
	MergeSmallBatches      bool        `yaml:"merge_small_batches" doc:"While behind, write neighbouring batches of up to 64 KiB (16 KiB compressed; 256 KiB, except with gzip, while the destination answers slowly) as one. Records, offsets, epochs and timestamps stay as they are; where one batch ends and the next begins doesn't. false: every batch stays one."`
	RetryBackoffMin        Duration    `yaml:"retry_backoff_min" doc:"First pause before a FAILED partition is tried again; doubles, with jitter."`
	RetryBackoffMax        Duration    `yaml:"retry_backoff_max" doc:"Longest such pause."`
	RetryAttempts          int         `yaml:"retry_attempts" doc:"Tries before a FAILED partition waits for the operator."`
	SpoolMaxBytes          Bytes       `yaml:"spool_max_bytes" doc:"How much of one partition may wait in the spool topic behind a transaction that is open on the source. At least 1MiB."`
	WatchAfterStop         Duration    `yaml:"watch_after_failover" also:"watch_after_stop" doc:"How long after a failover Lockstep goes on watching the source's ends, and counts the records that are still written there. 0: it does not watch."`

	of string // see Whole
}

// Topics selects topics by regular expressions.
type Topics struct {
	Include     []string  `yaml:"include" doc:"RE2 expressions; a topic is mirrored when one matches its whole name."`
	Exclude     []string  `yaml:"exclude" doc:"RE2 expressions; exclude wins over include."`
	OnExclude   OnExclude `yaml:"on_exclude" doc:"What happens to a mirrored topic when exclude begins to match it. failover (also stop): it is failed over and opened for writes as soon as the file is read. hold: it stands still and stays read-only, like a topic that include no longer matches."`
	DeleteAfter Duration  `yaml:"delete_after" doc:"How long the copy of a topic that the source has deleted is kept. A switch deletes it sooner if a client has deleted the topic through a front. Nothing follows when the source has lost much at once. Lockstep's user then needs Delete on the topics. 0: the copy stays until you decide."`
	SourceIDs   SourceIDs `yaml:"source_ids" doc:"Which topics clients see under the source's topic id. new: a topic that existed here before (mirrored by an earlier version, or taken over) keeps the id that its clients know. all: it changes to the source's id while it is mirrored, which franz-go producers need in order to move here without a restart. See docs/reference/clients.md."`
	BeginAt     BeginAt   `yaml:"begin_at" doc:"Where the copies begin: start, end, or a time such as 2026-01-31T08:00:00Z. Offsets stay the source's. It applies once, to the topics that exist when the mirror first selects them, and never to compacted ones. See docs/how-to/mirroring.md."`
	BeginFor    []string  `yaml:"begin_for" doc:"RE2 expressions; begin_at applies to a topic when one matches its whole name."`
}

// Configs selects topic configs by regular expressions.
type Configs struct {
	Include []string `yaml:"include" doc:"RE2 expressions; a config follows the source when one matches its whole key. This covers the configs set on the source's topics and groups, and the retention and segment settings that a topic inherits from its broker. The configs that a mirror needs in order to work (docs/reference/topics.md) are set in any case."`
	Exclude []string `yaml:"exclude" doc:"RE2 expressions; exclude wins over include."`
}

// ACLs selects the source's ACLs by regular expressions.
type ACLs struct {
	Enabled           bool     `yaml:"enabled" doc:"Copy the source's ACLs, and take away again what was copied when the source has it no more. What is the destination's own stays."`
	DryRun            bool     `yaml:"dry_run" doc:"Change nothing: lockstep acls shows what would be."`
	Include           []string `yaml:"include" doc:"RE2 expressions for type:name of a rule's resource; types are topic, group, transactional_id, cluster, delegation_token, user. A rule for one topic is copied only where that topic is mirrored."`
	Exclude           []string `yaml:"exclude" doc:"RE2 expressions; exclude wins over include."`
	ExcludePrincipals []string `yaml:"exclude_principals" doc:"RE2 expressions for principals whose rules and quotas are not copied, such as User:admin."`
	WritesAtOnce      bool     `yaml:"writes_at_once" doc:"false: rules that allow to change a topic (WRITE, CREATE, DELETE, ALTER, ALTER_CONFIGS, ALL) are held back until every mirror topic that they cover is STOPPED; of ALL, reading is given at once. true: they are added like all others; the proxy refuses writes to mirror topics all the same, but clients that bypass it can write."`
}

// Groups selects consumer groups whose committed offsets are carried over.
type Groups struct {
	Enabled  bool     `yaml:"enabled" doc:"Carry committed offsets of the mirrored topics over, while a group has no members on the destination, and once more at a failover. The configs that are set on the groups follow too."`
	Include  []string `yaml:"include" doc:"RE2 expressions; a group is carried over when one matches its whole name."`
	Exclude  []string `yaml:"exclude" doc:"RE2 expressions; exclude wins over include."`
	Interval Duration `yaml:"interval" doc:"How often all groups are compared and the rights on them checked. Single commits follow within about a second, whatever this is. At least 1s."`
}

// Admin is the HTTP endpoint.
type Admin struct {
	Address       string `yaml:"address" doc:"host:port of /livez, /readyz, /metrics and the status API. Empty: none. Anything but loopback needs token_file."`
	TokenFile     string `yaml:"token_file" doc:"File with a bearer token that every request but /livez and /readyz must carry."`
	ReadTokenFile string `yaml:"read_token_file" doc:"File with a second token, which may look (status page, metrics, every GET) and not act. Needs token_file."`
	HealthAddress string `yaml:"health_address" doc:"host:port for load balancers, which answers only /livez and /readyz and needs no token. Empty: none."`
}

// Instance names this process.
type Instance struct {
	ID             string   `yaml:"id" doc:"Stable name of this instance; set, a restart takes its partitions back at once. Default: the environment variable LOCKSTEP_INSTANCE_ID, or else, with two clusters, the site and the machine's host name. Otherwise the name is random, and a restart waits for session_timeout after a crash."`
	Site           string   `yaml:"site" doc:"With clusters, the name of the one next to which this instance runs. It then writes the copy only into that one. Default: the environment variable LOCKSTEP_SITE. Without either it writes into both, which suits clusters at one site."`
	SessionTimeout Duration `yaml:"session_timeout" doc:"After this time without a heartbeat another instance takes over. Within the destination's group.min/max.session.timeout.ms."`
}

// Limits bounds the process's memory, connections and waits.
type Limits struct {
	MaxFrameBytes         Bytes    `yaml:"max_frame_bytes" doc:"Largest request or rewritten answer; a larger frame closes its connection."`
	MaxConnections        int      `yaml:"max_connections" doc:"Client connections at once. A change counts for new ones."`
	MaxConnectionsPerIP   int      `yaml:"max_connections_per_ip" doc:"Client connections at once from one address. 0: no limit; clients behind one NAT or load balancer share an address."`
	MaxInFlight           int      `yaml:"max_in_flight" doc:"Unanswered requests of one connection; while there are so many, the client is not read."`
	ProxyMemory           Bytes    `yaml:"proxy_memory" doc:"Bytes held for all clients together: what waits for slow ones, and requests and answers that have to be whole. Kept below it by reading less of brokers and clients."`
	ClientOutboundMax     Bytes    `yaml:"client_outbound_max" doc:"Bytes waiting for a slow reader before its broker is no longer read."`
	FetchUpstreamMaxBytes Bytes    `yaml:"fetch_upstream_max_bytes" doc:"Most bytes asked of a broker for one client fetch that touches mirror topics."`
	MirrorMemory          Bytes    `yaml:"mirror_memory" doc:"Bytes of memory for what is fetched from sources and not yet written, over all mirrors. As much again may hold records behind open transactions."`
	IdleTimeout           Duration `yaml:"idle_timeout" doc:"A client connection without traffic is closed after this time."`
	StalledFrameTimeout   Duration `yaml:"stalled_frame_timeout" doc:"A client that has begun a request must send the rest of it, or 64 KiB, within each such time."`
	HandshakeTimeout      Duration `yaml:"handshake_timeout" doc:"Time for a new connection's first request, and for reaching the broker while Lockstep knows none yet or addresses do not answer."`
	MaxConnectionAge      Duration `yaml:"max_connection_age" doc:"A client connection is closed in order, between its requests, when it is 80 to 100 % of this old (each one's share is random), so that clients spread over instances that came later. 0: never."`
	DrainTimeout          Duration `yaml:"drain_timeout" doc:"On SIGTERM: time over which client connections are closed once their requests are answered; fewer than some hundred are closed sooner, 50 ms for each."`
	DrainDelay            Duration `yaml:"drain_delay" doc:"On SIGTERM: time during which clients are still accepted while /readyz says no already, so that a load balancer notices first. 0: none."`
}

// Log sets up logging.
type Log struct {
	Level  string `yaml:"level" doc:"debug, info, warn or error."`
	Format string `yaml:"format" doc:"text or json."`
}

// Default returns the configuration that applies where a file sets nothing.
func Default() Config {
	return Config{
		Admin:    Admin{Address: "127.0.0.1:9644"},
		Instance: Instance{SessionTimeout: Duration(10 * time.Second)},
		Limits: Limits{
			MaxFrameBytes:         100 << 20,
			MaxConnections:        10000,
			MaxInFlight:           1000,
			ProxyMemory:           512 << 20,
			ClientOutboundMax:     4 << 20,
			FetchUpstreamMaxBytes: 8 << 20,
			MirrorMemory:          32 << 20,
			IdleTimeout:           Duration(10 * time.Minute),
			StalledFrameTimeout:   Duration(30 * time.Second),
			HandshakeTimeout:      Duration(10 * time.Second),
			DrainTimeout:          Duration(30 * time.Second),
		},
		Log: Log{Level: "info", Format: "text"},
	}
}

// DefaultMirror has the defaults of one entry of mirrors.
func DefaultMirror() Mirror {
	return Mirror{
		Topics:                 Topics{Exclude: []string{"__.*"}, OnExclude: OnExcludeFailover, SourceIDs: SourceIDsNew, BeginAt: BeginAtStart, BeginFor: []string{".*"}},
		Configs:                Configs{Include: []string{".*"}},
		ACLs:                   ACLs{Include: []string{"topic:.*", "group:.*", "transactional_id:.*"}, Exclude: []string{"topic:__.*"}},
		CopyQuotas:             CopyQuotasWithACLs,
		Groups:                 Groups{Enabled: true, Include: []string{".*"}, Interval: Duration(time.Minute)},
		SameOffsets:            SameOffsets{Room: 50_000_000},
		ZeroLoss:               ZeroLoss{WithoutStandby: Hold},
		BumpStep:               1000,
		Acks:                   AcksAll,
		FetchMaxBytes:          16 << 20,
		FetchPartitionMaxBytes: 1 << 20,
		FetchWaitMax:           Duration(500 * time.Millisecond),
		MetadataRefresh:        Duration(time.Minute),
		MinCompactionLag:       Duration(time.Hour),
		MergeSmallBatches:      true,
		RetryBackoffMin:        Duration(100 * time.Millisecond),
		RetryBackoffMax:        Duration(300 * time.Second),
		RetryAttempts:          20,
		SpoolMaxBytes:          64 << 30,
		WatchAfterStop:         Duration(7 * 24 * time.Hour),
	}
}
