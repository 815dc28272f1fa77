package testkafka

import (
	"encoding/base64"
	"fmt"
	"strings"
	"time"
)

// Token returns an unsecured token for OAUTHBEARER (RFC 7515, alg none), which a broker accepts by default.
func Token(subject string, life time.Duration) string {
	enc, now := base64.RawURLEncoding.EncodeToString, time.Now()
	return enc([]byte(`{"alg":"none"}`)) + "." +
		enc(fmt.Appendf(nil, `{"sub":%q,"iat":%d,"exp":%d}`, subject, now.Unix(), now.Add(life).Unix())) + "."
}

// KerberosJAAS returns the JAAS configuration with which a broker or a Java client logs in with Kerberos.
func KerberosJAAS(principal, keytab string) string {
	return fmt.Sprintf(`com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="%s" principal="%s@%s";`,
		keytab, principal, Realm)
}

// LogSessions is a JVM flag that makes a broker log the events that [Cluster.SessionsEnded] counts.
const LogSessions = "-Dorg.slf4j.simpleLogger.log.kafka.network=debug"

// SessionsEnded counts the connections that broker 1 has closed because their SASL session expired.
func (c *Cluster) SessionsEnded() int {
	return strings.Count(c.Logs(1), "Disconnecting expired channel")
}
