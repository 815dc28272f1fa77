package topicrules

// WithoutInherited returns the plan without the values that a new topic would inherit anyway. Managed services forbid setting some keys at
// all, even to their default value.
func (p Plan) WithoutInherited(inherits Configs) Plan {
	var given []string
	for k, v := range p.Alter {
		if e, ok := inherits[k]; ok && e == (Entry{Value: v}) {
			given = append(given, k)
		}
	}
	return p.Without(given...)
}
