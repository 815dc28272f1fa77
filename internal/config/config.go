// Package config reads Lockstep's configuration from one YAML file, and rejects unknown keys. config.go has the types, their defaults, and
// the field tags from which `make docs` generates docs/reference/config.md. load.go reads and validates a file.
package config

import "time"

// Config is the content of Lockstep's YAML configuration file. [Default] returns the defaults.
//
// The fields of Config and of its nested types have up to three tags. "yaml" gives the field's key, "also" lists other names for that key,
// and "doc" describes the key for docs/reference/config.md.
type Config struct {
	Listeners   []Listener  `yaml:"listeners" doc:"Where clients connect; [listeners.md](../how-to/listeners.md) has examples."`
	Clusters    []Cluster   `yaml:"clusters" doc:"The two clusters, first the one that has the clients at the beginning. At the end of a migration, one is left and no mirror."`
	Destination Destination `yaml:"destination" doc:"In place of clusters, the one that mirrors write into."`
	Mirrors     []Mirror    `yaml:"mirrors" doc:"What is copied from the cluster with the clients (the source) to the other one. With clusters, it has one entry."`
	UsersFile   string      `yaml:"users_file" doc:"The [file with the users](#the-users-file) whose logins are swapped, or a pattern for several, such as users/*.yaml."`
	Admin       Admin       `yaml:"admin" doc:"Health, metrics and status over HTTP."`
	Instance    Instance    `yaml:"instance" doc:"This process."`
	Limits      Limits      `yaml:"limits" doc:"Bounds on memory, connections and time."`
	Log         Log         `yaml:"log" doc:"Logging, to standard error."`

	// soleCluster is the one cluster that remains after a migration. It is set only if clients' connections depend on it: the cluster has
	// client_logins: swap, or a listener has settings for a named cluster (Listener.At).
	//
	// Load empties the field Clusters unless Lockstep can mirror in both directions. soleCluster and oneWayNames keep the parts of Clusters
	// that are still needed.
	soleCluster Cluster
	oneWayNames [2]string // the names of the two clusters, if the first cluster is read_only
}

// Listener is the configuration of one address at which Kafka clients bootstrap through Lockstep. It includes the ports or host names at
// which those clients reach the individual brokers.
type Listener struct {
	Address           string            `yaml:"address" doc:"host:port at which clients bootstrap."`
	AdvertisedHost    string            `yaml:"advertised_host" doc:"Host that clients are told for every broker. Default: that of address. Not with sni."`
	BrokerPorts       PortRange         `yaml:"broker_ports" doc:"FIRST-LAST: broker id n is at port FIRST+n. Clients can't reach a broker without a port. Give this or sni."`
	AdvertisedPorts   PortRange         `yaml:"advertised_ports" doc:"As many ports that clients are told instead, behind a NAT."`
	SNI               SNI               `yaml:"sni" doc:"A name for each broker, all on the port of address. Needs tls."`
	TLS               ListenerTLS       `yaml:"tls" doc:"TLS of the clients. It ends in Lockstep."`
	ProxyProtocol     ProxyProtocol     `yaml:"proxy_protocol" doc:"off (default), allowed or required: a PROXY header, v1 or v2, tells the client's address. Anyone can claim any address by it, so let only the load balancer connect."`
	BrokerCertificate BrokerCertificate `yaml:"broker_certificate" doc:"One certificate that the brokers see [for all clients of this listener](../how-to/listeners.md#brokers-that-demand-client-certificates)."`
	ClientIdentity    ClientIdentity    `yaml:"client_identity" doc:"An authority with which Lockstep [shows the brokers each client's subject](../how-to/listeners.md#keep-each-clients-identity)."`
	FrontMirror       string            `yaml:"switch" also:"cutover" doc:"The mirror whose front this listener is. Default: it always shows the destination."`
	CloseAtSwitch     bool              `yaml:"close_at_switch" doc:"A switch closes all connections, so that clients agree on API versions anew, and wait longer. Default: only those that can't stay open, as with SASL."`

	At map[string]BrokerListener `yaml:"at" doc:"[Another listener of the brokers](../how-to/logins.md#several-kinds-of-login) for these clients, at the cluster of this name."`
}

// SNI is the configuration of a listener that serves all brokers on one port. Each broker gets a host name of its own, which clients send
// in the TLS handshake (Server Name Indication).
type SNI struct {
	BootstrapHost  string `yaml:"bootstrap_host" doc:"Name that clients use for bootstrap."`
	BrokerHost     string `yaml:"broker_host" doc:"The brokers' names, as broker-%d.kafka.example. DNS and the certificate must cover them."`
	AdvertisedPort int    `yaml:"advertised_port" doc:"Port that clients are told. 0: the port of address."`
}

// ListenerTLS holds the TLS settings for the connections that clients open to one of Lockstep's listeners.
type ListenerTLS struct {
	Enabled      bool       `yaml:"enabled" doc:"Accept TLS, and nothing else."`
	CertFile     string     `yaml:"cert_file" doc:"The certificate, followed by its chain."`
	KeyFile      string     `yaml:"key_file" doc:"Its key."`
	PasswordFile string     `yaml:"password_file" doc:"The passwords of these files, one on each line."`
	ClientCAFile string     `yaml:"client_ca_file" doc:"The authorities that sign clients' certificates."`
	ClientAuth   ClientAuth `yaml:"client_auth" doc:"none (default), optional or required: whether clients must show a certificate."`
	MinVersion   TLSVersion `yaml:"min_version" doc:"1.2 (default) or 1.3."`
	CipherSuites []string   `yaml:"cipher_suites" doc:"Those of TLS 1.2, by their standard names. Default: Go's choice."`
}

// BrokerCertificate is the configuration of one TLS client certificate, which Lockstep presents to the brokers on behalf of all clients of
// a listener.
type BrokerCertificate struct {
	CertFile string `yaml:"cert_file" doc:"The certificate."`
	KeyFile  string `yaml:"key_file" doc:"Its key."`
}

// Destination holds the addresses and the login with which Lockstep connects to the cluster that mirrors write into. A listener that is not
// a front always passes its clients to this cluster.
type Destination struct {
	Bootstrap               []string `yaml:"bootstrap" doc:"host:port of some of its brokers."`
	TLS                     TLS      `yaml:"tls" doc:"Its TLS."`
	SASL                    SASL     `yaml:"sasl" doc:"Lockstep's login."`
	LedgerReplicationFactor int      `yaml:"ledger_replication_factor" doc:"As in clusters."`
}

// Source holds the addresses and the login with which Lockstep connects to the cluster that a mirror copies from.
type Source struct {
	Bootstrap []string `yaml:"bootstrap" doc:"host:port of some of its brokers."`
	TLS       TLS      `yaml:"tls" doc:"Its TLS."`
	SASL      SASL     `yaml:"sasl" doc:"Lockstep's login."`
}

// SourceAdmin holds the settings for calling the admin API of another Lockstep installation: its address and a token file. That
// installation is the proxy through which a mirror reads its source cluster.
type SourceAdmin struct {
	Address   string `yaml:"address" doc:"Its admin address, as host:port or as an http or https URL."`
	TokenFile string `yaml:"token_file" doc:"File that holds its admin token."`
	Mirror    string `yaml:"mirror" doc:"Its name for the mirror that copies from here. Default: the name of this mirror."`
}

// TLS holds the TLS settings for the connections that Lockstep opens to a cluster.
type TLS struct {
	Enabled            bool       `yaml:"enabled" doc:"Use TLS."`
	CAFile             string     `yaml:"ca_file" doc:"The authorities to trust. Default: the system's."`
	CertFile           string     `yaml:"cert_file" doc:"Lockstep's client certificate."`
	KeyFile            string     `yaml:"key_file" doc:"Its key."`
	PasswordFile       string     `yaml:"password_file" doc:"The passwords of these files and of a listener's broker_certificate, one on each line."`
	ServerName         string     `yaml:"server_name" doc:"Name to ask for and to verify. Default: the host dialled."`
	SkipHostNameCheck  bool       `yaml:"skip_host_name_check" doc:"Verify only the chain, so that any certificate of those authorities can pose as a broker."`
	InsecureSkipVerify bool       `yaml:"insecure_skip_verify" doc:"Accept any certificate. For tests only."`
	MinVersion         TLSVersion `yaml:"min_version" doc:"1.2 (default) or 1.3."`
	CipherSuites       []string   `yaml:"cipher_suites" doc:"As in a listener."`
}

// SASL holds the settings with which Lockstep logs in at a cluster: the SASL mechanism, and where to find the credentials. The
// configuration itself never contains a secret.
type SASL struct {
	Mechanism    string   `yaml:"mechanism" doc:"PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI or AWS_MSK_IAM. Empty: no SASL."`
	Username     string   `yaml:"username" doc:"User name for PLAIN and SCRAM, or the principal for GSSAPI."`
	PasswordFile string   `yaml:"password_file" doc:"File with the password; white space around it is dropped."`
	PasswordEnv  string   `yaml:"password_env" doc:"Or an environment variable with it."`
	OAuth        OAuth    `yaml:"oauth" doc:"Where the token of OAUTHBEARER comes from."`
	AWS          AWS      `yaml:"aws" doc:"Where the keys of AWS_MSK_IAM come from. Default: the AWS SDK's chain."`
	Kerberos     Kerberos `yaml:"kerberos" doc:"Where the tickets of GSSAPI come from."`
}

// OAuth holds the settings for a SASL/OAUTHBEARER login. They say where Lockstep gets the token: from a file, or from a token endpoint.
type OAuth struct {
	TokenFile        string            `yaml:"token_file" doc:"File with a token that somebody else renews."`
	TokenURL         string            `yaml:"token_url" doc:"Or an endpoint for client_credentials; https, or http on this machine."`
	ClientID         string            `yaml:"client_id" doc:"Client id for the endpoint."`
	ClientSecretFile string            `yaml:"client_secret_file" doc:"File with the client secret."`
	ClientSecretEnv  string            `yaml:"client_secret_env" doc:"Or an environment variable with it."`
	Scope            string            `yaml:"scope" doc:"Scopes to ask for, separated by blanks."`
	Audience         string            `yaml:"audience" doc:"Audience to ask for."`
	CAFile           string            `yaml:"ca_file" doc:"The endpoint's authorities, in a file without a password. Default: the system's."`
	Extensions       map[string]string `yaml:"extensions" doc:"SASL extensions for the broker (KIP-342), as logicalCluster: lkc-1."`
}

// AWS holds the settings for an AWS_MSK_IAM login. They say from which credentials file or profile Lockstep gets the AWS keys.
type AWS struct {
	CredentialsFile string `yaml:"credentials_file" doc:"File in the format of AWS's shared credentials."`
	Profile         string `yaml:"profile" doc:"Its section, or a profile of the SDK's shared files, which may assume a role."`
}

// Mirror is the configuration of one mirror: its name, its source cluster, which topics, groups, configs and ACLs it copies, and its
// tuning.
type Mirror struct {
	Name                   string      `yaml:"name" doc:"Unique name: letters, digits, dot, dash, underscore."`
	Source                 Source      `yaml:"source" doc:"The cluster to read."`
	SourceAdmin            SourceAdmin `yaml:"source_admin" doc:"The admin API of the peer that source.bootstrap leads to."`
	Topics                 Topics      `yaml:"topics" doc:"Which topics."`
	Configs                Configs     `yaml:"configs" doc:"Which configs of topics and groups follow the source."`
	ACLs                   ACLs        `yaml:"acls" doc:"Which of the source's ACLs are added to the destination."`
	CopyQuotas             CopyQuotas  `yaml:"copy_quotas" doc:"When [client quotas](../how-to/security.md#quotas) are copied: with_acls, always or never. With never, no check compares them."`
	Groups                 Groups      `yaml:"groups" doc:"Which groups' offsets and configs follow the source."`
	Waves                  []Wave      `yaml:"waves" doc:"Parts of the mirror that are [switched by themselves](../how-to/waves.md). The first match wins."`
	SameOffsets            SameOffsets `yaml:"same_offsets" doc:"Prepare the topics to [leave Lockstep with their offsets](../how-to/detach.md#with-the-same-offsets). Set it before they are first mirrored."`
	ZeroLoss               ZeroLoss    `yaml:"zero_loss" doc:"Topics whose clients [wait for both clusters](../how-to/zero-loss.md)."`
	ReplicationFactor      int         `yaml:"replication_factor" doc:"Of topics created on the destination. 0: the source's, as far as there are brokers, and at least the destination's default."`
	UncleanLeaderElection  bool        `yaml:"unclean_leader_election" also:"mirror.unclean.leader.election.enable mirror.support.unclean.leader.election" doc:"true: what the source loses in an unclean election is hidden here too. false: such a partition is FAILED."`
	BumpStep               int32       `yaml:"bump_step" doc:"By how much a failover at least raises the leader epoch, so that it passes the source's."`
	Acks                   Acks        `yaml:"acks" doc:"Whether all in-sync replicas or the leader must have a mirrored record. Clients see only those below the high watermark."`
	MaxBytesPerSecond      Bytes       `yaml:"max_bytes_per_second" doc:"[Most bytes](../how-to/mirroring.md#limit-the-speed) that all instances together fetch. Partitions that are caught up go first. 0: no limit."`
	FetchMaxBytes          Bytes       `yaml:"fetch_max_bytes" doc:"Most bytes of one fetch answer from a source broker."`
	FetchPartitionMaxBytes Bytes       `yaml:"fetch_partition_max_bytes" doc:"Most bytes of one partition in it. Few partitions or a distant source get more."`
	FetchWaitMax           Duration    `yaml:"fetch_wait_max" doc:"How long the source may hold a fetch without data; up to 250 ms more from 1,000 idle partitions on."`
	MetadataRefresh        Duration    `yaml:"metadata_refresh" doc:"How often all topics and their configs are compared with the source. New topics and partitions, and changes through a front, are found within seconds."`
	MinCompactionLag       Duration    `yaml:"min_compaction_lag" doc:"Floor for min.compaction.lag.ms of a copy, so that its cleaner leaves fresh records alone."`
	MergeSmallBatches      bool        `yaml:"merge_small_batches" doc:"While behind, [write small batches as one](../how-to/mirroring.md#small-batches): up to 64 KiB, 16 KiB compressed, or 256 KiB with few partitions or a slow destination."`
	RetryBackoffMin        Duration    `yaml:"retry_backoff_min" doc:"First pause before a FAILED partition is tried again; doubles, with jitter."`
	RetryBackoffMax        Duration    `yaml:"retry_backoff_max" doc:"Longest such pause."`
	RetryAttempts          int         `yaml:"retry_attempts" doc:"Tries of a FAILED partition with the backoff above. Further tries follow once an hour."`
	SpoolMaxBytes          Bytes       `yaml:"spool_max_bytes" doc:"How much of one partition may wait behind an open transaction. At least 1MiB."`
	WatchAfterFailover     Duration    `yaml:"watch_after_failover" also:"watch_after_stop" doc:"How long after a failover Lockstep counts diverged records. 0: not at all."`

	parentName string // If this Mirror represents a wave, parentName is the name of the mirror that contains the wave.
}

// Topics is the part of a mirror's configuration that selects the topics to copy, by regular expressions. It also says where their copies
// begin, and what happens to excluded and deleted topics.
type Topics struct {
	Include     []string  `yaml:"include" doc:"Expressions for the topics to mirror."`
	Exclude     []string  `yaml:"exclude" doc:"Those to leave out."`
	OnExclude   OnExclude `yaml:"on_exclude" doc:"For a mirrored topic that exclude begins to match. failover (also stop): it is opened for writes at once. hold: it stands still and stays read-only."`
	DeleteAfter Duration  `yaml:"delete_after" doc:"Without undo_for: how long the visible copy of a deleted topic is kept. 0: until you decide."`
	UndoFor     Duration  `yaml:"undo_for" doc:"Hides the copy of a [deleted topic](topics.md#deleted-topics), and keeps its records for this long. init --standby writes 7d. 0: the copy stays visible."`
	SourceIDs   SourceIDs `yaml:"source_ids" doc:"Which topics show [the source's topic id](clients.md#topic-ids): new or all."`
	BeginAt     BeginAt   `yaml:"begin_at" doc:"[Where the copies begin](../how-to/mirroring.md#begin-at-the-end-or-at-a-time): start, end, or a time such as 2026-01-31T08:00:00Z."`
	BeginFor    []string  `yaml:"begin_for" doc:"Expressions for the topics to which that applies."`
}

// Configs is the part of a mirror's configuration that selects, by regular expressions, which topic and group configs are copied to the
// destination.
type Configs struct {
	Include []string `yaml:"include" doc:"Expressions for their keys. [Those that a mirror needs](topics.md#configs) are set in any case."`
	Exclude []string `yaml:"exclude" doc:"Those to leave out."`
}

// ACLs is the part of a mirror's configuration that selects, by regular expressions, which of the source's ACLs are copied to the
// destination.
type ACLs struct {
	Enabled           bool     `yaml:"enabled" doc:"Copy them, and remove copies that the source no longer has."`
	DryRun            bool     `yaml:"dry_run" doc:"Change nothing: lockstep acls shows what would be."`
	Include           []string `yaml:"include" doc:"Expressions for a resource's type:name. Further types are cluster, delegation_token and user. A rule for one topic is copied only if that is mirrored."`
	Exclude           []string `yaml:"exclude" doc:"Those to leave out."`
	ExcludePrincipals []string `yaml:"exclude_principals" doc:"Expressions for principals whose rules and quotas are not copied, such as User:admin."`
	WritesAtOnce      bool     `yaml:"writes_at_once" doc:"Also copy rules that allow changes before their topics are failed over. Clients that bypass the proxy can then write."`
}

// Groups is the part of a mirror's configuration that selects the consumer groups whose committed offsets are copied to the destination.
type Groups struct {
	Enabled  bool     `yaml:"enabled" doc:"Carry [offsets](groups.md) and configs over."`
	Include  []string `yaml:"include" doc:"Expressions for the groups."`
	Exclude  []string `yaml:"exclude" doc:"Those to leave out."`
	Interval Duration `yaml:"interval" doc:"How often all groups and rights are compared; single commits follow sooner. At least 1s."`
}

// Admin is the configuration of an instance's HTTP server, which serves the status page, the metrics, the health checks and the admin API.
type Admin struct {
	Address       string `yaml:"address" doc:"host:port of the page, the metrics and the API. Empty: none. Anything but loopback needs token_file."`
	TokenFile     string `yaml:"token_file" doc:"File with a bearer token that every request but /livez and /readyz must carry."`
	ReadTokenFile string `yaml:"read_token_file" doc:"File with a second token, which may look (status page, metrics, every GET) and not act. Needs token_file."`
	HealthAddress string `yaml:"health_address" doc:"host:port for load balancers, which answers only /livez and /readyz and needs no token. Empty: none."`
}

// Instance holds the settings of this Lockstep process: its id, its site, and the session timeout after which another instance takes over
// its work.
type Instance struct {
	ID             string   `yaml:"id" doc:"A name that outlives a restart. Default: LOCKSTEP_INSTANCE_ID, or the site and the host name; without clusters, a random one."`
	Site           string   `yaml:"site" doc:"The cluster next to this instance, which writes the copy only into that one. Default: LOCKSTEP_SITE. Without either it writes into both."`
	SessionTimeout Duration `yaml:"session_timeout" doc:"After this time without a heartbeat another instance takes over. Within the destination's group.min/max.session.timeout.ms."`
}

// Limits holds the configured limits on an instance's memory, client connections and timeouts.
type Limits struct {
	MaxFrameBytes         Bytes    `yaml:"max_frame_bytes" doc:"Largest request or rewritten answer; a larger frame closes its connection."`
	MaxConnections        int      `yaml:"max_connections" doc:"Client connections at once."`
	MaxConnectionsPerIP   int      `yaml:"max_connections_per_ip" doc:"The same from one address, which may be a balancer's. 0: no limit."`
	MaxInFlight           int      `yaml:"max_in_flight" doc:"Unanswered requests of one connection."`
	ProxyMemory           Bytes    `yaml:"proxy_memory" doc:"Bytes held for all clients together. Beyond it, Lockstep reads more slowly."`
	ClientOutboundMax     Bytes    `yaml:"client_outbound_max" doc:"Bytes waiting for a slow reader before its broker is no longer read."`
	FetchUpstreamMaxBytes Bytes    `yaml:"fetch_upstream_max_bytes" doc:"Most bytes asked of a broker for one client fetch that touches mirror topics."`
	MirrorMemory          Bytes    `yaml:"mirror_memory" doc:"Bytes that are fetched and not yet written, and as much again behind open transactions. With zero_loss, protected topics and those that catch up each have their own."`
	IdleTimeout           Duration `yaml:"idle_timeout" doc:"A client connection without traffic is closed after this time."`
	StalledFrameTimeout   Duration `yaml:"stalled_frame_timeout" doc:"A client must send the rest of a request, or 64 KiB, within this time."`
	HandshakeTimeout      Duration `yaml:"handshake_timeout" doc:"Time for a new connection's first request, and for reaching its broker."`
	MaxConnectionAge      Duration `yaml:"max_connection_age" doc:"Connections are closed in order at 80 to 100 % of this age, so that clients spread over new instances. 0: never."`
	DrainTimeout          Duration `yaml:"drain_timeout" doc:"On SIGTERM, connections are closed over at most this time, once their requests are answered."`
	DrainDelay            Duration `yaml:"drain_delay" doc:"On SIGTERM, clients are accepted for this long while /readyz says no."`
}

// Log holds the level and the format of the process's log messages.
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

// DefaultMirror returns the defaults for one entry of the key mirrors.
func DefaultMirror() Mirror {
	return Mirror{
		Topics: Topics{
			Exclude:   []string{"__.*"},
			OnExclude: OnExcludeFailover,
			SourceIDs: SourceIDsNew,
			BeginAt:   BeginAtStart,
			BeginFor:  []string{".*"},
		},
		Configs:                Configs{Include: []string{".*"}},
		ACLs:                   ACLs{Include: []string{"topic:.*", "group:.*", "transactional_id:.*"}, Exclude: []string{"topic:__.*"}},
		CopyQuotas:             CopyQuotasWithACLs,
		Groups:                 Groups{Enabled: true, Include: []string{".*"}, Interval: Duration(time.Minute)},
		SameOffsets:            SameOffsets{Room: 50_000_000},
		ZeroLoss:               ZeroLoss{WithoutStandby: WithoutStandbyHold},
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
		WatchAfterFailover:     Duration(7 * 24 * time.Hour),
	}
}
