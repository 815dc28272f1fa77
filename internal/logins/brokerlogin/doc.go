// Package brokerlogin builds the options of Lockstep's own Kafka clients from the configuration, and the logins that it makes for its
// clients' users.
package brokerlogin
