// Package brokerlogin builds the options of Lockstep's own Kafka clients from the configuration. It also builds the SASL mechanisms with
// which Lockstep logs in at brokers on behalf of its clients.
package brokerlogin
