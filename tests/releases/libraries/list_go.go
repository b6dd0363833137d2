// Prints the surface of the package in the current directory.
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"log"
	"regexp"
	"strings"
)

var (
	listed *types.Package
	// Programs cannot name such a type, so its name may change.
	unexported = regexp.MustCompile(`\bown\.[a-z_]\w*`)
)

// shown is a type without the names of parameters.
func shown(t types.Type) string {
	if signature, ok := t.(*types.Signature); ok {
		dots := map[bool]string{true: "..."}[signature.Variadic()]
		return fmt.Sprintf("func(%s%s) (%s)", each(signature.Params()), dots, each(signature.Results()))
	}
	text := types.TypeString(t, func(of *types.Package) string {
		if of == listed {
			return "own"
		}
		return of.Name()
	})
	return strings.ReplaceAll(unexported.ReplaceAllString(text, "?"), "own.", "")
}

func each(tuple *types.Tuple) string {
	var all []string
	for n := 0; n < tuple.Len(); n++ {
		all = append(all, shown(tuple.At(n).Type()))
	}
	return strings.Join(all, ", ")
}

func ofType(name string, t types.Type) {
	switch under := t.Underlying().(type) {
	case *types.Struct:
		fmt.Printf("%s: is a struct\n", name)
		isOpaque := true
		for n := 0; n < under.NumFields(); n++ {
			if field := under.Field(n); field.Exported() {
				fmt.Printf("%s.%s: is a field %s\n", name, field.Name(), shown(field.Type()))
				isOpaque = false
			}
		}
		if types.Comparable(t) && !isOpaque {
			fmt.Printf("%s: is comparable\n", name)
		}
	case *types.Interface:
		fmt.Printf("%s: is an interface\n", name)
		for n := 0; n < under.NumMethods(); n++ {
			fmt.Printf("%s: requires %s\n", name, under.Method(n).Name())
		}
	case *types.Signature:
		// These are options, which only the package can make.
		fmt.Printf("%s: is a function type\n", name)
	default:
		fmt.Printf("%s: is a %s\n", name, shown(under))
	}
	for receiver, of := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		methods := types.NewMethodSet(of)
		for n := 0; n < methods.Len(); n++ {
			if method := methods.At(n).Obj(); method.Exported() {
				fmt.Printf("%s.%s: is a method %s\n", receiver, method.Name(), shown(method.Type()))
			}
		}
	}
}

func main() {
	var err error
	listed, err = importer.ForCompiler(token.NewFileSet(), "source", nil).(types.ImporterFrom).ImportFrom(".", ".", 0)
	if err != nil {
		log.Fatal(err)
	}
	for _, name := range listed.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		switch object := listed.Scope().Lookup(name).(type) {
		case *types.TypeName:
			ofType(name, object.Type())
		case *types.Const:
			fmt.Printf("%s: is a constant %s = %s\n", name, shown(object.Type()), object.Val().ExactString())
		case *types.Var:
			fmt.Printf("%s: is a variable %s\n", name, shown(object.Type()))
		default:
			fmt.Printf("%s: is a %s\n", name, shown(object.Type()))
		}
	}
}
