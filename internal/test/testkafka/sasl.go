package testkafka

import (
	"encoding/base64"
	"fmt"
	"strings"
	"time"
)

// Token returns an unsecured one for OAUTHBEARER (RFC 7515, alg none), which a broker accepts by default.
func Token(subject string, life time.Duration) string {
	enc, now := base64.RawURLEncoding.EncodeToString, time.Now()
	return enc([]byte(`{"alg":"none"}`)) + "." +
		enc(fmt.Appendf(nil, `{"sub":%q,"iat":%d,"exp":%d}`, subject, now.Unix(), now.Add(life).Unix())) + "."
}

// KerberosJAAS returns the login of a broker or of a Java client.
func KerberosJAAS(principal, keytab string) string {
	return fmt.Sprintf(`com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="%s" principal="%s@%s";`,
		keytab, principal, Realm)
}

// LogSessions is the argument of a broker's JVM that [Cluster.SessionsEnded] needs.
const LogSessions = "-Dorg.slf4j.simpleLogger.log.kafka.network=debug"

// SessionsEnded counts the connections that the first broker has cut for a session that was not renewed.
func (c *Cluster) SessionsEnded() int {
	return strings.Count(c.Logs(1), "Disconnecting expired channel")
}
