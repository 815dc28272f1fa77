package control

// Name returns the verb's name for messages and the command line. The admin API and the ledger use the verb's value instead, which is
// "stop" for a failover and "start" for a failback.
func (v Verb) Name() string {
	switch v {
	case Failover:
		return "failover"
	case Failback:
		return "failback"
	default:
		return string(v)
	}
}
