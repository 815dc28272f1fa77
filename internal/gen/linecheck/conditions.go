package main

import (
	"fmt"
	"go/ast"
	"go/token"
)

// maxMixedTerms is how many terms a condition may have if it uses both && and ||. A condition with only one of these operators has no
// limit.
const maxMixedTerms = 3

// condition summarises one boolean expression in Go source code: which of && and || it uses, and how many terms it has. The linter uses it
// to find conditions that are hard to read.
type condition struct {
	operators map[token.Token]bool
	terms     int
	// needsParens is set if && and || meet without parentheses, so that only Go's precedence groups the terms.
	needsParens bool
}

// tangledConditions finds the conditions that mix && and ||, and either lack parentheses or have too many terms.
func tangledConditions(file *ast.File) []finding {
	var found []finding
	parts := map[ast.Expr]bool{} // the subexpressions of conditions that have already been checked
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
		case c.needsParens:
			found = append(found, finding{whole.Pos(), "this condition mixes && and ||: put parentheses around what belongs together"})
		}
	}
	return found
}

// add counts the terms and operators of an operand, recursively. It adds each && and || expression that it visits to parts.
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
			c.needsParens = true
		}
		c.add(side, parts)
	}
}

// logical returns the node as a binary expression, and reports whether it is an && or || expression. It doesn't look inside parentheses.
func logical(node ast.Node) (*ast.BinaryExpr, bool) {
	both, ok := node.(*ast.BinaryExpr)
	if !ok {
		return nil, false
	}
	return both, both.Op == token.LAND || both.Op == token.LOR
}
