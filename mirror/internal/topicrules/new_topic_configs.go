package topicrules

// Beyond returns the changes that a new topic needs, given the configs that it would inherit. Managed services forbid
// setting some keys at all, even to the value that they have anyway.
func (p Plan) Beyond(inherits Configs) Plan {
	var given []string
	for k, v := range p.Alter {
		if e, ok := inherits[k]; ok && e == (Entry{Value: v}) {
			given = append(given, k)
		}
	}
	return p.Without(given...)
}
