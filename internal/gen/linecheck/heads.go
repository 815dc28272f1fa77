package main

import (
	"go/ast"
	"go/token"
)

// hiddenStatements finds each if and switch whose init statement does anything other than declare the variables that its condition tests.
// Such code misleads: `if err = all.Wait(); a.seats != nil` looks like a check of the error, and the call in `if a.flush(); done` is easy
// to overlook.
func hiddenStatements(file *ast.File) []finding {
	var found []finding
	for node := range ast.Preorder(file) {
		head, tests := headOf(node)
		if head != nil && !declaresWhatIsTested(head, tests) {
			found = append(found, finding{head.Pos(), "a head may only declare what its condition tests: give this statement its own line"})
		}
	}
	return found
}

// headOf returns the init statement of an if or a switch, or nil if there is none. It also returns the expressions that choose the branch.
func headOf(node ast.Node) (head ast.Stmt, tests []ast.Node) {
	switch node := node.(type) {
	case *ast.IfStmt:
		return node.Init, []ast.Node{node.Cond}
	case *ast.TypeSwitchStmt:
		return node.Init, []ast.Node{node.Assign}
	case *ast.SwitchStmt:
		if node.Tag != nil {
			tests = append(tests, node.Tag)
		}
		for _, clause := range node.Body.List {
			for _, value := range clause.(*ast.CaseClause).List {
				tests = append(tests, value)
			}
		}
		return node.Init, tests
	}
	return nil, nil
}

func declaresWhatIsTested(head ast.Stmt, tests []ast.Node) bool {
	declaration, ok := head.(*ast.AssignStmt)
	if !ok || declaration.Tok != token.DEFINE {
		return false
	}

	names := map[string]bool{}
	for _, test := range tests {
		addVariables(names, test)
	}
	tested := 0
	for _, variable := range declaration.Lhs {
		if names[variable.(*ast.Ident).Name] {
			tested++
		}
	}
	// If a call has several results, it is enough that the condition tests one of them, as in `v, ok := m[k]; ok`.
	return tested >= len(declaration.Rhs)
}

// addVariables adds the identifiers in node to names, except the names of fields and methods.
func addVariables(names map[string]bool, node ast.Node) {
	ast.Inspect(node, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			addVariables(names, node.X)
			return false
		case *ast.Ident:
			names[node.Name] = true
		}
		return true
	})
}
