// Package logins holds tests only. They give the same stores, keys, certificates, JAAS files and krb5.conf files to Kafka's
// own classes and to Lockstep, and compare who is trusted, with which key, as which user.
//
// Each case states its result once. TestLogins holds Lockstep to that, and needs no Java. TestLoginsOfKafka holds Kafka to
// it, in one JVM and without a broker. Where the two differ on purpose, the case has both results and the reason.
package logins
