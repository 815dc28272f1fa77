package e2e

// Install replaces the executable, as a package manager does. Commands use the new executable at once, and the instance uses it from the
// next Launch on.
func (l *Lockstep) Install(b *Binary) {
	b.Path(l.t)
	l.program = b
}
