package control

// Name is what people call the verb. The API and the ledger keep its value.
func (v Verb) Name() string {
	switch v {
	case Stop:
		return "failover"
	case Start:
		return "failback"
	default:
		return string(v)
	}
}
