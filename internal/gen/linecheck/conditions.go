package main

import (
	"fmt"
	"go/ast"
	"go/token"
)

// maxMixedTerms is how many terms a condition may have if it uses both && and ||. A plain list has no limit.
const maxMixedTerms = 3

// condition is an expression of && and ||, taken apart.
type condition struct {
	operators map[token.Token]bool
	terms     int
	// bare says that only Go's precedence decides what belongs together.
	bare bool
}

// tangledConditions finds the conditions that mix && and || without parentheses, or in too many terms.
func tangledConditions(file *ast.File) []finding {
	var found []finding
	parts := map[ast.Expr]bool{} // of conditions that were judged as a whole
	for node := range ast.Preorder(file) {
		whole, ok := logical(node)
		if !ok || parts[whole] {
			continue
		}
		c := condition{operators: map[token.Token]bool{}}
		c.add(whole, parts)

		switch {
		case len(c.operators) > 1 && c.terms > maxMixedTerms:
			message := fmt.Sprintf("this condition mixes && and || in %d terms: give each reason its own branch or name", c.terms)
			found = append(found, finding{whole.Pos(), message})
		case c.bare:
			found = append(found, finding{whole.Pos(), "this condition mixes && and ||: put parentheses around what belongs together"})
		}
	}
	return found
}

// add counts an operand and all that it consists of, and enters its && and || in parts.
func (c *condition) add(operand ast.Expr, parts map[ast.Expr]bool) {
	inner := ast.Unparen(operand)
	if negation, ok := inner.(*ast.UnaryExpr); ok && negation.Op == token.NOT {
		inner = ast.Unparen(negation.X)
	}
	both, ok := logical(inner)
	if !ok {
		c.terms++
		return
	}

	parts[both] = true
	c.operators[both.Op] = true
	for _, side := range []ast.Expr{both.X, both.Y} {
		if next, ok := logical(side); ok && next.Op != both.Op {
			c.bare = true
		}
		c.add(side, parts)
	}
}

// logical returns the node if it is an && or an || without parentheses around it.
func logical(node ast.Node) (*ast.BinaryExpr, bool) {
	both, ok := node.(*ast.BinaryExpr)
	if !ok {
		return nil, false
	}
	return both, both.Op == token.LAND || both.Op == token.LOR
}
