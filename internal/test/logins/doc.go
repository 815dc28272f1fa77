// Package logins contains only tests. The tests give the same stores, keys, certificates, JAAS files and krb5.conf files to Kafka's own
// classes and to Lockstep. They then compare whom each side trusts, which key it uses, and as which user it logs in.
//
// Each case states its expected result once. TestLogins checks Lockstep against that result, and needs no Java. TestLoginsOfKafka checks
// Kafka against the same result, in one JVM and without a broker. Where Lockstep differs from Kafka on purpose, the case has both results
// and the reason.
package logins
